use core::net::SocketAddr;

/// One of the servers behind a service.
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
    /// The server's address. Hashing is based on this rather than the backend's id, so nodes agree
    /// even if they use different ids.
    pub address: SocketAddr,
    /// The backend's share of new flows relative to the others. With 0, it receives none.
    pub weight: u16,
    /// Whether the backend is active or draining.
    pub state: BackendState,
}

/// Whether a backend accepts new flows.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum BackendState {
    /// Receives new flows while it is healthy.
    #[default]
    Active,
    /// Keeps its existing flows but receives no new ones. Health is ignored, because a server that
    /// is shutting down is expected to fail its checks.
    ///
    /// UDP flows never finish on their own, so each one is moved to another backend
    /// [`Config::datagram_timeout`](crate::Config::datagram_timeout) after its first datagram in
    /// this state.
    Draining,
}

impl Backend {
    /// Creates an active backend with weight 1.
    #[must_use]
    pub const fn new(address: SocketAddr) -> Self {
        Self {
            address,
            weight: 1,
            state: BackendState::Active,
        }
    }

    /// Sets the weight.
    #[must_use]
    pub const fn with_weight(self, weight: u16) -> Self {
        Self { weight, ..self }
    }

    /// Marks the backend as draining.
    #[must_use]
    pub const fn draining(self) -> Self {
        Self {
            state: BackendState::Draining,
            ..self
        }
    }
}
