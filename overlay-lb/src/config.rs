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
    /// The capacity of the flow table, at 21 bytes per flow. Defaults to 65,536.
    ///
    /// When the table is full, flows with only one packet are evicted first, so that a SYN flood
    /// cannot push out established connections. Long-idle flows are only evicted while
    /// single-packet flows make up no more than 1/16 of the table.
    ///
    /// A proxy's connections are kept outside the table and are never evicted. It may have this many
    /// of them, after which [`open`](crate::Balancer::open) refuses new ones.
    pub max_flows: usize,
    /// The size of each service's hash table under [`Maglev`](Policy::Maglev) or
    /// [`ClientAffinity`](Policy::ClientAffinity), rounded up to a power of two. Defaults to 2,048,
    /// which is enough for 500 backends.
    pub slots: u16,
    /// The idle timeout for TCP and SCTP connections. Defaults to 2 h 4 min ([RFC 5382 REQ-5]).
    /// It does not apply to a proxy's connections.
    ///
    /// [RFC 5382 REQ-5]: https://www.rfc-editor.org/rfc/rfc5382#section-5
    pub connection_timeout: Duration,
    /// The timeout for connections of which only the first packet has been seen.
    ///
    /// The default, `None`, is for proxies, which report no packets: a connection from
    /// [`open`](crate::Balancer::open) then counts until [`close`](crate::Balancer::close). **A packet
    /// forwarder must set this**, to about a minute, or unfinished handshakes pile up until all new
    /// connections are refused.
    pub handshake_timeout: Option<Duration>,
    /// The idle timeout for UDP flows. Defaults to 2 min ([RFC 4787 REQ-5]).
    ///
    /// [RFC 4787 REQ-5]: https://www.rfc-editor.org/rfc/rfc4787#section-4.3
    pub datagram_timeout: Duration,
    /// Enables [`Balancer::poll_expired`](crate::Balancer::poll_expired), at a cost of about 150
    /// bytes per UDP flow. Off by default.
    pub reports_expired: bool,
    /// Whether a new backend must pass a check before it receives flows. Enable this if you run
    /// active health checks. Off by default, as in HAProxy.
    pub requires_check: bool,
    /// How many consecutive successes bring a failed backend back. Defaults to 2, as in HAProxy.
    pub rise: u8,
    /// How many consecutive failures mark a backend as failed. Defaults to 3, as in HAProxy. A
    /// backend that has never succeeded stops receiving new flows after just one.
    pub fall: u8,
    /// How long a failed backend must go without reports before it is tried again with real
    /// traffic. Defaults to 30 s, as in Envoy's outlier detection.
    pub retry_interval: Duration,
}

/// How a service chooses the backend of a new flow.
///
/// With the hash-based policies, nodes that have the same seed and backends make the same choice
/// for a new flow or client.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum Policy {
    /// Consistent hashing of the flow. Adding or removing a backend barely affects the others'
    /// flows.
    #[default]
    Maglev,
    /// Weighted round robin.
    RoundRobin,
    /// The backend with the fewest flows relative to its weight.
    LeastConnections,
    /// Sends all flows from a client address to the same backend, until the client has opened no
    /// new flow for `timeout`.
    ClientAffinity {
        /// How long the affinity lasts, rounded up to whole seconds.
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
