//! Configuration of a member, with four sets of timers.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use crate::{Key, Metadata, NodeName, ProtocolVersions};

/// Configuration of a member. Start from [`Config::new`] and change fields.
///
/// The defaults in the descriptions are those of [`Profile::Lan`].
///
/// ```
/// use std::time::Duration;
/// use overlay_gossip::{Config, NodeName, Profile};
///
/// let mut config = Config::new(NodeName::new("a")?, Profile::Lan);
/// assert_eq!(config.probe_interval, Duration::from_secs(1));
/// config.gossip_nodes = 4;
/// # Ok::<(), overlay_gossip::NameError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Config {
    /// The member's name, unique in the cluster.
    pub name: NodeName,
    /// Address at which other members reach this one. The driver sets it.
    pub advertise: SocketAddr,
    /// Application data that all members see.
    pub metadata: Metadata,
    /// Protocol versions to announce. [`ProtocolVersions::MEMBERLIST`].
    pub versions: ProtocolVersions,
    /// Keys of the cluster: the first one encrypts, all of them decrypt. Without keys, messages are
    /// plain text, and anybody who can send a datagram can declare any member dead.
    pub keys: Vec<Key>,
    /// Reject plain text when there are keys. Set it to `false` only while keys are being rolled
    /// out.
    pub verify_incoming: bool,
    /// Encrypt when there are keys. Set it to `false` only while keys are being rolled out.
    pub verify_outgoing: bool,
    /// Label of the cluster, sent in clear text before each message; members ignore messages with
    /// other labels. At most 255 bytes; empty: none. Needs memberlist 0.3 or later.
    pub label: String,
    /// Compress messages that get smaller by it. Off: compression takes more processor time than
    /// everything else, and receivers understand both.
    pub compress: bool,
    /// Number of this run of the node. It must be greater than in all earlier runs, as milliseconds
    /// since 1970 are. 0: the driver takes the current time. Records of earlier generations are
    /// stale when a newer one is seen, and removed after
    /// [`old_generation_retention`](Self::old_generation_retention).
    pub generation: u64,

    /// Time between two probes. 1 s, as memberlist.
    pub probe_interval: Duration,
    /// Time to wait for the reply to a direct ping before other members are asked to ping. 500 ms,
    /// as memberlist.
    pub probe_timeout: Duration,
    /// Number of members that are asked to ping a member that does not reply. 3, as memberlist.
    pub indirect_checks: usize,
    /// Ping over TCP, too, if there is no reply over UDP. On, as memberlist.
    pub tcp_ping: bool,
    /// Factor for the time in which a suspect can refute. 4, as memberlist.
    pub suspicion_multiplier: u32,
    /// Additional factor for that time while no other member confirms the suspicion. 6, as
    /// memberlist.
    pub suspicion_max_multiplier: u32,
    /// Number of confirmations that reduce that time to its minimum. `suspicion_multiplier - 2`, as
    /// memberlist.
    pub expected_confirmations: u32,
    /// Number of members, on average, that ping a suspect at once when they learn of a suspicion,
    /// so that confirmations do not wait for their next probe. 8; memberlist: 0.
    pub suspicion_verifiers: u32,
    /// Time in which a suspect can refute after [`refusal_quorum`](Self::refusal_quorum) members
    /// had connections refused by its host: its process has ended. 500 ms; zero: refused
    /// connections are no evidence, as in memberlist.
    pub refusal_timeout: Duration,
    /// Number of members whose connections must have been refused, at most all other members. 3.
    pub refusal_quorum: usize,
    /// Number of members whose pings over UDP and TCP a suspect must have left without reply before
    /// [`probe_failure_timeout`](Self::probe_failure_timeout) applies, at most all other members.
    /// 4.
    pub probe_failure_quorum: usize,
    /// Time in which a suspect can refute after it did not reply to pings of
    /// [`probe_failure_quorum`](Self::probe_failure_quorum) members. 1.5 s; zero: never applies, as
    /// in memberlist.
    pub probe_failure_timeout: Duration,
    /// Declare no member dead while this node receives nothing from any member, up to the longest
    /// suspicion time: most likely its own network is down. On; memberlist does not do it.
    pub detect_isolation: bool,
    /// Compare digests of the member list with each ping, and exchange what differs. On; members
    /// without this extension ignore it.
    pub anti_entropy: bool,
    /// Number of members to keep an idle TCP connection to: it breaks at once when their process
    /// ends. 3; memberlist: 0.
    pub monitored_members: usize,
    /// Number of members that a joining node compares its member list with, soon after the first
    /// one has replied. 2; memberlist: 0.
    pub join_sync_peers: usize,
    /// Largest factor by which a bad local health score extends the probe interval. 8, as
    /// memberlist.
    pub max_health_factor: u32,

    /// Time between two rounds of gossip. 200 ms, as memberlist.
    pub gossip_interval: Duration,
    /// Number of members that each round is sent to. 3, as memberlist.
    pub gossip_nodes: usize,
    /// Factor for the number of times that each message is sent. 4, as memberlist.
    pub retransmit_multiplier: u32,
    /// Time for which a dead member still receives gossip. 30 s, as memberlist.
    pub gossip_to_the_dead_time: Duration,
    /// Time between two full exchanges over TCP, or comparisons of digests with members that
    /// support them, in clusters of up to 32 members; it grows with the logarithm of the size. 30
    /// s, as memberlist. Zero: never.
    pub push_pull_interval: Duration,
    /// Time between two attempts to reach a dead member or a seed that has not replied yet, so that
    /// partitions heal. 5 s; zero: never, as memberlist.
    pub reconnect_interval: Duration,
    /// Timeout of a TCP exchange. 10 s, as memberlist.
    pub tcp_timeout: Duration,
    /// Time for which a leaving node still gossips. 1 s.
    pub leave_timeout: Duration,
    /// Time after which another address may take over the name of a dead member. Zero: at once.
    /// memberlist never allows it by default.
    pub dead_reclaim_time: Duration,
    /// Time after which a dead member and its stale records are removed. 24 h.
    pub dead_retention: Duration,
    /// Whether messages of the application become [`Event::Message`](crate::Event::Message); not in
    /// a member that speaks serf. Off, because the application then has to read the events as fast
    /// as others send.
    pub user_messages: bool,
    /// Largest datagram to send. 1400 bytes, as memberlist.
    pub max_datagram_len: usize,
    /// Largest TCP message to accept or send. 8 MiB; memberlist: 20 MiB.
    pub max_stream_len: usize,
    /// Largest number of members to store. 1 million.
    pub max_members: usize,

    /// Time for which a changed record waits for others to share a datagram with. 5 ms.
    pub table_batch_delay: Duration,
    /// Time between two comparisons of the tables of each network with a random member. 2 s.
    pub table_sync_interval: Duration,
    /// Time for which a withdrawn record is remembered. 10 min.
    pub tombstone_retention: Duration,
    /// Time for which the records of an owner's earlier generation stay, marked as stale, after a
    /// newer generation was seen: the owner can publish again those that are still valid. 10 s.
    pub old_generation_retention: Duration,
    /// Largest number of records to store. 1 million.
    pub max_records: usize,
    /// Largest value of a record. 64 KiB.
    pub max_value_len: usize,
    /// A rule of the protocol to violate, to test the simulator's checks.
    #[cfg(feature = "sim-hooks")]
    #[doc(hidden)]
    pub broken_rule: Option<ProtocolRule>,
}

/// A rule of the protocol that tests of the simulator violate on purpose.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(
    not(feature = "sim-hooks"),
    expect(unreachable_pub, reason = "exported with the feature sim-hooks")
)]
pub enum ProtocolRule {
    /// A dead member becomes alive only by a message that is newer than its death.
    ReviveOnlyWithNewerIncarnation,
    /// A node refutes its own death.
    RefuteDeath,
    /// A refutation has a higher incarnation than the suspicion.
    RaiseIncarnation,
    /// A node refutes suspicions of itself.
    RefuteSuspicion,
    /// A message about a member replaces older ones in the broadcast queue.
    ReplaceOlderBroadcasts,
    /// A record replaces only older versions of itself.
    ReplaceOnlyOlderRecords,
    /// Records of other owners are relayed unchanged.
    RelayRecordsUnchanged,
    /// Members compare their tables to find missing records.
    SyncTables,
}

/// A set of timers.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "lowercase"))]
#[non_exhaustive]
pub enum Profile {
    /// memberlist's defaults for a LAN.
    #[default]
    Lan,
    /// memberlist's defaults for a WAN.
    Wan,
    /// memberlist's defaults for the loopback interface.
    Local,
    /// For a LAN, with twice the traffic: a silent member is dead after 2 to 3 s, one whose host
    /// refuses connections after about 1 s.
    Fast,
}

impl Config {
    /// The timers of a profile for a member of this name.
    #[must_use]
    pub fn new(name: NodeName, profile: Profile) -> Self {
        let lan = Self::lan(name);
        let ms = Duration::from_millis;
        match profile {
            Profile::Lan => lan,
            Profile::Wan => Self {
                probe_interval: ms(5000),
                probe_timeout: ms(3000),
                suspicion_multiplier: 6,
                expected_confirmations: 4,
                gossip_interval: ms(500),
                gossip_nodes: 4,
                gossip_to_the_dead_time: ms(60_000),
                push_pull_interval: ms(60_000),
                reconnect_interval: ms(10_000),
                tcp_timeout: ms(30_000),
                refusal_timeout: ms(2000),
                probe_failure_timeout: ms(7500),
                leave_timeout: ms(3000),
                table_sync_interval: ms(5000),
                ..lan
            },
            Profile::Local => Self {
                probe_timeout: ms(200),
                suspicion_multiplier: 3,
                expected_confirmations: 1,
                indirect_checks: 1,
                retransmit_multiplier: 2,
                gossip_interval: ms(100),
                gossip_to_the_dead_time: ms(15_000),
                push_pull_interval: ms(15_000),
                tcp_timeout: ms(1000),
                ..lan
            },
            Profile::Fast => Self {
                probe_interval: ms(500),
                probe_timeout: ms(200),
                suspicion_multiplier: 2,
                expected_confirmations: 1,
                gossip_interval: ms(100),
                push_pull_interval: ms(15_000),
                reconnect_interval: ms(2000),
                tcp_timeout: ms(5000),
                probe_failure_timeout: ms(750),
                leave_timeout: ms(600),
                table_sync_interval: ms(1000),
                ..lan
            },
        }
    }

    /// Turns off everything that memberlist does not do.
    #[must_use]
    pub fn without_extensions(self) -> Self {
        Self {
            suspicion_verifiers: 0,
            refusal_timeout: Duration::ZERO,
            probe_failure_timeout: Duration::ZERO,
            detect_isolation: false,
            anti_entropy: false,
            monitored_members: 0,
            join_sync_peers: 0,
            reconnect_interval: Duration::ZERO,
            ..self
        }
    }

    /// Whether this node violates a rule on purpose.
    #[cfg(feature = "sim-hooks")]
    pub(crate) fn breaks(&self, rule: ProtocolRule) -> bool {
        self.broken_rule == Some(rule)
    }

    #[cfg(not(feature = "sim-hooks"))]
    #[expect(clippy::unused_self, reason = "only simulated nodes violate rules")]
    pub(crate) fn breaks(&self, _rule: ProtocolRule) -> bool {
        false
    }

    fn lan(name: NodeName) -> Self {
        Self {
            name,
            advertise: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7946),
            metadata: Metadata::default(),
            versions: ProtocolVersions::MEMBERLIST,
            keys: Vec::new(),
            verify_incoming: true,
            verify_outgoing: true,
            label: String::new(),
            compress: false,
            generation: 0,
            probe_interval: Duration::from_secs(1),
            probe_timeout: Duration::from_millis(500),
            indirect_checks: 3,
            tcp_ping: true,
            suspicion_multiplier: 4,
            suspicion_max_multiplier: 6,
            expected_confirmations: 2,
            suspicion_verifiers: 8,
            refusal_timeout: Duration::from_millis(500),
            refusal_quorum: 3,
            probe_failure_quorum: 4,
            probe_failure_timeout: Duration::from_millis(1500),
            detect_isolation: true,
            anti_entropy: true,
            monitored_members: 3,
            join_sync_peers: 2,
            max_health_factor: 8,
            gossip_interval: Duration::from_millis(200),
            gossip_nodes: 3,
            retransmit_multiplier: 4,
            gossip_to_the_dead_time: Duration::from_secs(30),
            push_pull_interval: Duration::from_secs(30),
            reconnect_interval: Duration::from_secs(5),
            tcp_timeout: Duration::from_secs(10),
            leave_timeout: Duration::from_secs(1),
            dead_reclaim_time: Duration::ZERO,
            dead_retention: Duration::from_secs(24 * 3600),
            user_messages: false,
            max_datagram_len: 1400,
            max_stream_len: 8 << 20,
            max_members: 1_000_000,
            table_batch_delay: Duration::from_millis(5),
            table_sync_interval: Duration::from_secs(2),
            tombstone_retention: Duration::from_secs(600),
            old_generation_retention: Duration::from_secs(10),
            max_records: 1_000_000,
            max_value_len: 64 << 10,
            #[cfg(feature = "sim-hooks")]
            broken_rule: None,
        }
    }
}
