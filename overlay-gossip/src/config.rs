//! Member configuration and timing profiles.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use crate::tuning::Tuning;
use crate::{Key, Metadata, NodeName};

/// The configuration of a member. Start from [`Config::new`] and adjust the fields you need.
///
/// The defaults given below are for [`Profile::Lan`]. The profile also tunes our extensions to memberlist's
/// protocol. Some of those declare a member dead before its suspicion timeout ends, once several others have failed to
/// reach it. If members must survive long pauses, choose [`Profile::Wan`] or call
/// [`without_extensions`](Self::without_extensions).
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
#[non_exhaustive]
pub struct Config {
    /// The member's name, unique in the cluster.
    pub name: NodeName,
    /// The address at which other members reach this one. By default both its IP address and its port are unspecified,
    /// and the tokio driver takes the unspecified parts from its socket.
    pub advertise: SocketAddr,
    /// Application data that all members see.
    pub metadata: Metadata,
    /// The cluster's keys. The first is used to encrypt, and all are tried when decrypting.
    ///
    /// Without keys, messages are sent in plaintext and anyone who can reach the port can declare
    /// any member dead.
    pub keys: Vec<Key>,
    /// Whether to reject plaintext when keys are configured. Disable this only while introducing
    /// encryption to a running cluster.
    pub verify_incoming: bool,
    /// Whether to encrypt when keys are configured. Disable this only while introducing encryption
    /// to a running cluster.
    pub verify_outgoing: bool,
    /// A cluster label of up to 255 bytes, sent unencrypted with each message. Members ignore
    /// messages with a different label. Empty by default; labels require memberlist 0.3 or later.
    pub label: String,
    /// Whether to compress outgoing messages. Off by default, because compression costs more CPU
    /// time than the rest of the protocol. Compressed messages are always accepted.
    pub compress: bool,
    /// Identifies this run of the node, and must increase with every restart. If it is 0, the tokio
    /// driver uses the current Unix time in milliseconds.
    ///
    /// When other members see a newer generation, they mark the node's older records as stale and
    /// remove those that it has not published again within 10 s.
    pub generation: u64,

    /// The time between probes. Defaults to 1 s, as in memberlist.
    pub probe_interval: Duration,
    /// How long to wait for a direct ping before asking other members to try. Defaults to 500 ms,
    /// as in memberlist.
    pub probe_timeout: Duration,
    /// How many members are asked to ping an unresponsive one. Defaults to 3, as in memberlist.
    pub indirect_checks: usize,
    /// Whether to fall back to TCP when a UDP ping times out. On by default, as in memberlist.
    pub tcp_ping: bool,
    /// Scales the minimum suspicion timeout, which is the time a suspect has to prove that it is
    /// alive. Defaults to 4, as in memberlist.
    pub suspicion_multiplier: u32,
    /// How many times longer the suspicion timeout is while no other member has confirmed the
    /// suspicion. Defaults to 6, as in memberlist.
    pub suspicion_max_multiplier: u32,
    /// How many members to hold an idle TCP connection to, in order to notice immediately when
    /// their process exits. Defaults to 3. Set it to 0 if your own driver or a firewall cannot keep
    /// idle connections open.
    pub monitored_members: usize,
    /// The maximum factor by which poor local health stretches the probe interval. Defaults to 8,
    /// as in memberlist.
    pub max_health_factor: u32,

    /// The time between gossip rounds. Defaults to 200 ms, as in memberlist.
    ///
    /// While records keep changing or members keep joining, a large cluster waits up to four times as long, and an
    /// overloaded member longer. News of failures never waits.
    pub gossip_interval: Duration,
    /// How many members each round is sent to. Defaults to 3, as in memberlist.
    pub gossip_nodes: usize,
    /// Scales how often each message is retransmitted. Defaults to 4, as in memberlist.
    pub retransmit_multiplier: u32,
    /// How long a dead member keeps receiving gossip, which gives it a chance to refute. Defaults
    /// to 30 s, as in memberlist.
    pub gossip_to_the_dead_time: Duration,
    /// The time between full state exchanges over TCP, or digest comparisons with members that
    /// support them. Above 32 members it grows logarithmically with the cluster size. Defaults to
    /// 30 s, as in memberlist, and zero disables it.
    pub push_pull_interval: Duration,
    /// The timeout for a TCP exchange, which the tokio driver grants again for every 16 KiB. Defaults to 10 s,
    /// as in memberlist.
    pub tcp_timeout: Duration,
    /// The longest a leaving node keeps gossiping its departure. Defaults to 1 s.
    pub leave_timeout: Duration,
    /// How long a member must have been dead before a node at a different address may take its
    /// name. The default of zero allows this immediately, whereas memberlist's default is never.
    pub dead_reclaim_time: Duration,
    /// How long a dead member and its stale records are kept. Defaults to 24 hours.
    pub dead_retention: Duration,
    /// Whether to report application messages as [`Event::Message`](crate::Event::Message). It cannot be
    /// combined with serf, which uses those messages itself. Off by default, because the application must then consume events as
    /// fast as other members can send them.
    pub user_messages: bool,
    /// The largest datagram to send. Defaults to 1400 bytes, as in memberlist.
    pub max_datagram_len: usize,
    /// The largest TCP message to accept or send. Defaults to 8 MiB (memberlist allows 20 MiB). The tokio driver
    /// holds up to twice as much for all incoming connections together, and the same for the replies to its own.
    pub max_stream_len: usize,
    /// The maximum number of members to track, including this node and dead ones. Defaults to 10,000. A member takes
    /// at most 1.5 KiB, and 5 KiB while it is suspected.
    ///
    /// At the limit, new members are ignored, [`Stats::is_member_list_full`](crate::Stats::is_member_list_full) is set,
    /// and dead members are kept only as long as tombstones. Give all members the same limit.
    pub max_members: usize,

    /// The most memory that the tables may take, including the overhead of each record and one snapshot of each table.
    /// Defaults to 40 MiB, which holds about 65,000 small records.
    ///
    /// At the limit, other members' records are refused if they are new or have grown, and
    /// [`Stats::are_tables_full`](crate::Stats::are_tables_full) is set. They arrive later if there is room again.
    /// This node's own records count too, but are never refused. Give all members the same limit.
    pub max_table_bytes: usize,
    /// The maximum length of a record's value. Defaults to 64 KiB. It must be the same on all members.
    pub max_value_len: usize,

    pub(crate) tuning: Tuning,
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

/// Timing presets for different kinds of network.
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
    /// Faster failure detection on a LAN, at twice the traffic. An unresponsive member is declared
    /// dead after 2 to 3 s, or after about 1 s if its host refuses connections.
    Fast,
}

impl Config {
    /// Creates the configuration for the member `name`, with the timings of `profile`.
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
                gossip_interval: ms(500),
                gossip_nodes: 4,
                gossip_to_the_dead_time: ms(60_000),
                push_pull_interval: ms(60_000),
                tcp_timeout: ms(30_000),
                leave_timeout: ms(3000),
                tuning: Tuning::WAN,
                ..lan
            },
            Profile::Local => Self {
                probe_timeout: ms(200),
                suspicion_multiplier: 3,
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
                gossip_interval: ms(100),
                push_pull_interval: ms(15_000),
                tcp_timeout: ms(5000),
                leave_timeout: ms(600),
                tuning: Tuning::FAST,
                ..lan
            },
        }
    }

    /// Disables our extensions to the membership protocol, so that the node detects failures like
    /// memberlist. It still retries its seeds and dead members, as serf does.
    #[must_use]
    pub fn without_extensions(self) -> Self {
        Self {
            monitored_members: 0,
            tuning: self.tuning.without_extensions(),
            ..self
        }
    }

    /// Lets the simulator measure what each extension contributes.
    #[cfg(feature = "sim-hooks")]
    #[doc(hidden)]
    pub fn tuning_mut(&mut self) -> &mut Tuning {
        &mut self.tuning
    }

    /// How many confirmations bring the suspicion timeout down to its minimum. As in memberlist, except that at least one
    /// is needed.
    pub(crate) fn expected_confirmations(&self) -> u32 {
        self.suspicion_multiplier.saturating_sub(2).max(1)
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
            advertise: SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0),
            metadata: Metadata::default(),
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
            monitored_members: 3,
            max_health_factor: 8,

            gossip_interval: Duration::from_millis(200),
            gossip_nodes: 3,
            retransmit_multiplier: 4,
            gossip_to_the_dead_time: Duration::from_secs(30),
            push_pull_interval: Duration::from_secs(30),
            tcp_timeout: Duration::from_secs(10),
            leave_timeout: Duration::from_secs(1),
            dead_reclaim_time: Duration::ZERO,
            dead_retention: Duration::from_secs(24 * 3600),
            user_messages: false,
            max_datagram_len: 1400,
            max_stream_len: 8 << 20,
            max_members: 10_000,

            max_table_bytes: 40 << 20,
            max_value_len: 64 << 10,

            tuning: Tuning::LAN,
            #[cfg(feature = "sim-hooks")]
            broken_rule: None,
        }
    }
}
