use core::net::SocketAddr;

/// A server of a service.
///
/// ```
/// use overlay_lb::Backend;
///
/// let strong = Backend::new("10.0.0.2:8080".parse()?).with_weight(3);
/// let leaving = Backend::new("10.0.0.3:8080".parse()?).draining();
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Backend {
    /// Where the server listens. Nodes choose alike if they know the same addresses, whatever ids
    /// they use.
    pub address: SocketAddr,
    /// Its share of new flows, in proportion to the other weights of the service. 0: no new flows.
    pub weight: u16,
    /// Whether it gets new flows.
    pub state: BackendState,
}

/// Whether a backend gets new flows.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum BackendState {
    /// It gets new flows while it is healthy.
    #[default]
    Active,
    /// It gets no new flows; existing ones continue. Its health does not matter: a server that
    /// shuts down fails its checks.
    ///
    /// UDP has no end of a flow, so draining ends it: the flow moves to another backend when
    /// [`Config::datagram_timeout`](crate::Config::datagram_timeout) has passed since its first
    /// datagram in this state.
    Draining,
}

impl Backend {
    /// An active backend with weight 1.
    #[must_use]
    pub const fn new(address: SocketAddr) -> Self {
        Self {
            address,
            weight: 1,
            state: BackendState::Active,
        }
    }

    /// The same backend with another weight.
    #[must_use]
    pub const fn with_weight(self, weight: u16) -> Self {
        Self { weight, ..self }
    }

    /// The same backend, without new flows.
    #[must_use]
    pub const fn draining(self) -> Self {
        Self {
            state: BackendState::Draining,
            ..self
        }
    }
}
