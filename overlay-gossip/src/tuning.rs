//! The settings that a [`Profile`](crate::Profile) chooses and that users cannot change.
#![cfg_attr(
    not(feature = "sim-hooks"),
    expect(unreachable_pub, reason = "exported with the feature sim-hooks")
)]

use std::time::Duration;

use crate::ProtocolVersions;

/// The tuning of our extensions to memberlist's protocol, and of the tables. These values depend on each other and on
/// the probe timings, so only the simulator may change them one by one.
#[derive(Clone, Copy, Debug)]
pub struct Tuning {
    /// The protocol versions to announce.
    pub versions: ProtocolVersions,

    /// How many members, on average, ping a suspect as soon as they hear of the suspicion rather
    /// than waiting for its turn to be probed.
    pub suspicion_verifiers: u32,
    /// The suspicion timeout once [`refusal_quorum`](Self::refusal_quorum) members have had a
    /// connection refused, which suggests that the suspect's process has exited. Zero disables it.
    pub refusal_timeout: Duration,
    /// How many members must report a refused connection, capped at the number of other members.
    pub refusal_quorum: usize,
    /// The suspicion timeout once [`probe_failure_quorum`](Self::probe_failure_quorum) members have
    /// failed to reach the suspect. Zero disables it.
    pub probe_failure_timeout: Duration,
    /// How many members must fail to reach a suspect over both UDP and TCP, capped at the number of other members.
    pub probe_failure_quorum: usize,
    /// Whether to hold off declaring members dead while this node hears from none of them, since
    /// its own network is then the likelier culprit. The delay is limited to the maximum suspicion
    /// timeout.
    pub detect_isolation: bool,
    /// Whether to attach a digest of the member list to each ping and repair any differences.
    pub anti_entropy: bool,
    /// How many more members a node compares its member list with shortly after joining.
    pub join_sync_peers: usize,
    /// How often to retry dead members and seeds, so that partitions heal. Zero disables it.
    pub reconnect_interval: Duration,

    /// How long to delay a changed record so that it can share a datagram with others.
    pub table_batch_delay: Duration,
    /// How often each network's tables are compared with a random member.
    ///
    /// Once no record or member has changed for 15 intervals, only every 15th comparison is made.
    /// While members keep joining, one is skipped for every 25 members, up to four in a row.
    pub table_sync_interval: Duration,
    /// How long the tombstone of a withdrawn record is kept. While the tables are full, those of
    /// other members are kept for only 15 s.
    pub tombstone_retention: Duration,
    /// How long a restarted owner's old records are kept, marked as stale, so that it has time to
    /// republish those that are still valid.
    pub old_generation_retention: Duration,
}

impl Tuning {
    pub(crate) const LAN: Self = Self {
        versions: ProtocolVersions::MEMBERLIST,

        suspicion_verifiers: 8,
        refusal_timeout: Duration::from_millis(500),
        refusal_quorum: 3,
        probe_failure_timeout: Duration::from_millis(1500),
        probe_failure_quorum: 4,
        detect_isolation: true,
        anti_entropy: true,
        join_sync_peers: 2,
        reconnect_interval: Duration::from_secs(5),

        table_batch_delay: Duration::from_millis(5),
        table_sync_interval: Duration::from_secs(2),
        tombstone_retention: Duration::from_secs(600),
        old_generation_retention: Duration::from_secs(10),
    };

    pub(crate) const WAN: Self = Self {
        refusal_timeout: Duration::from_secs(2),
        probe_failure_timeout: Duration::from_millis(7500),
        reconnect_interval: Duration::from_secs(10),
        table_sync_interval: Duration::from_secs(5),
        ..Self::LAN
    };

    pub(crate) const FAST: Self = Self {
        probe_failure_timeout: Duration::from_millis(750),
        reconnect_interval: Duration::from_secs(2),
        table_sync_interval: Duration::from_secs(1),
        ..Self::LAN
    };

    pub(crate) const fn without_extensions(self) -> Self {
        Self {
            suspicion_verifiers: 0,
            refusal_timeout: Duration::ZERO,
            probe_failure_timeout: Duration::ZERO,
            detect_isolation: false,
            anti_entropy: false,
            join_sync_peers: 0,
            ..self
        }
    }
}
