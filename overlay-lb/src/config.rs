use core::time::Duration;

/// Limits and timeouts of a [`Balancer`](crate::Balancer).
///
/// ```
/// let mut config = overlay_lb::Config::default();
/// config.max_flows = 4_000_000;
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Config {
    /// Flows that are remembered. 65,536; a flow takes 21 bytes.
    ///
    /// A full table forgets flows of which it has seen only the first packet, so a SYN flood does
    /// not evict established connections. While such flows are less than 1/16 of the table, it
    /// forgets flows that have been idle for long.
    pub max_flows: usize,
    /// Slots in the table of each service with the policy [`Maglev`](Policy::Maglev) or
    /// [`ClientAffinity`](Policy::ClientAffinity), rounded up to a power of two. 2,048, enough for
    /// 500 backends.
    pub slots: u16,
    /// Idle time after which a TCP or SCTP connection is forgotten. 2 h 4 min ([RFC 5382 REQ-5]).
    ///
    /// [RFC 5382 REQ-5]: https://www.rfc-editor.org/rfc/rfc5382#section-5
    pub connection_timeout: Duration,
    /// Time after which a connection is forgotten if only its first packet was seen. A packet
    /// forwarder should set it to a minute or so. `None`, which means `connection_timeout`: a proxy
    /// sees no packets.
    pub handshake_timeout: Option<Duration>,
    /// Idle time after which a UDP flow is forgotten. 2 min ([RFC 4787 REQ-5]).
    ///
    /// [RFC 4787 REQ-5]: https://www.rfc-editor.org/rfc/rfc4787#section-4.3
    pub datagram_timeout: Duration,
    /// Whether [`Balancer::poll_expired`](crate::Balancer::poll_expired) reports UDP flows. That
    /// takes about 150 more bytes for each of them. `false`.
    pub reports_expired: bool,
    /// Whether a new backend gets flows only after its first success. Set it if you probe your
    /// backends. `false`, as HAProxy.
    pub requires_check: bool,
    /// Consecutive successes after which a failed backend is healthy again. 2, as HAProxy.
    pub rise: u8,
    /// Consecutive failures after which a backend has failed. 3, as HAProxy. A backend that has never
    /// succeeded gets no new flows after its first failure.
    pub fall: u8,
    /// Time without reports after which a failed backend gets new flows on trial; the next failure
    /// ends the trial. 30 s, as Envoy's outlier detection.
    pub retry_interval: Duration,
}

/// How a service chooses the backend of a new flow.
///
/// With the same seed and the same backends, all nodes make the same choice, unless it depends on
/// other flows.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum Policy {
    /// By the flow's hash. Does not depend on other flows; a change of the backends moves almost no
    /// other hashes.
    #[default]
    Maglev,
    /// In turn, in proportion to the weights.
    RoundRobin,
    /// The backend with the fewest flows in relation to its weight.
    LeastConnections,
    /// All flows of a client address go to one backend until the client has opened none for
    /// `timeout`.
    ClientAffinity {
        /// In whole seconds, rounded up.
        timeout: Duration,
    },
}

impl Default for Config {
    fn default() -> Self {
        Self {
            max_flows: 65_536,
            slots: 2_048,
            connection_timeout: Duration::from_secs(7_440),
            handshake_timeout: None,
            datagram_timeout: Duration::from_secs(120),
            reports_expired: false,
            requires_check: false,
            rise: 2,
            fall: 3,
            retry_interval: Duration::from_secs(30),
        }
    }
}
