//! What the names in `allow_from` refer to.

/// A workload that opens a connection, as far as policies can tell workloads apart.
///
/// ```
/// use overlay_lb::swarm::PolicyClient;
///
/// let api = PolicyClient::Service { name: "shop_api", stack: Some("shop") };
/// assert!(api.matches("shop_api") && api.matches("shop/*") && api.matches("*"));
/// assert!(PolicyClient::Host.matches("swarm.host"));
/// ```
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PolicyClient<'a> {
    /// A member of a service.
    Service {
        /// The service's full name.
        name: &'a str,
        /// The stack that the service belongs to.
        stack: Option<&'a str>,
    },
    /// A host that the network is exposed to.
    Host,
    /// Any other workload.
    Standalone,
}

impl<'a> PolicyClient<'a> {
    /// The narrowest name that [matches](Self::matches) this client.
    #[must_use]
    pub const fn name(self) -> &'a str {
        match self {
            Self::Service { name, .. } => name,
            Self::Host => HOST,
            Self::Standalone => ANYONE,
        }
    }

    /// Whether a name in an allow list includes this client.
    #[must_use]
    pub fn matches(self, peer: &str) -> bool {
        match (self, peer.strip_suffix("/*")) {
            (Self::Service { stack, .. }, Some(listed)) => stack == Some(listed),
            _ => peer == ANYONE || peer == self.name(),
        }
    }

    /// Whether a name can include several services.
    #[must_use]
    pub fn is_group(peer: &str) -> bool {
        peer.ends_with(ANYONE)
    }
}

pub(super) const HOST: &str = "swarm.host";
pub(super) const ANYONE: &str = "*";
