//! Counters.

use std::net::SocketAddr;

/// A node's cumulative counters and current sizes.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(default))]
#[non_exhaustive]
pub struct Stats {
    /// Datagrams received.
    pub datagrams_in: u64,
    /// Bytes of datagrams received.
    pub bytes_in: u64,
    /// Datagrams sent.
    pub datagrams_out: u64,
    /// Bytes of datagrams sent.
    pub bytes_out: u64,
    /// Datagrams and streams that could not be decrypted, or were plaintext although keys are
    /// configured.
    pub undecryptable: u64,
    /// Datagrams and streams with the label of another cluster.
    pub wrong_label: u64,
    /// The source of the last such datagram. It is not authenticated.
    pub wrong_label_from: Option<SocketAddr>,
    /// Datagrams, streams and messages that violate the format.
    pub malformed: u64,
    /// Messages that were ignored, for example because of an unknown type or a different recipient.
    pub ignored: u64,
    /// Members probed.
    pub probes: u64,
    /// Probes whose first ping was not answered in time, so that other members and TCP were tried.
    pub direct_probes_failed: u64,
    /// Probes without any reply.
    pub probes_failed: u64,
    /// Number of times that this node refuted a suspicion or its own death.
    pub refutations: u64,
    /// Detailed comparisons of the member list with another member's.
    pub member_list_syncs: u64,
    /// TCP exchanges started.
    pub dials: u64,
    /// TCP exchanges that failed.
    pub dials_failed: u64,
    /// TCP exchanges accepted.
    pub streams_in: u64,
    /// Incoming TCP connections closed to make room for others.
    pub streams_refused: u64,
    /// The Lifeguard health score. It is 0 when healthy, and rises when this node seems to be the
    /// cause of failed probes.
    pub health_score: u32,
    /// The factor, from 1 to 6, by which gossip about records and joins is throttled because this node is short
    /// of CPU time. Only applies in large clusters.
    pub slowdown: u32,
    /// Members that are alive or suspect, including this node.
    pub members_up: usize,
    /// Membership messages that are waiting to be gossiped.
    pub queued_broadcasts: usize,
    /// Table messages received.
    pub table_messages_in: u64,
    /// Table messages sent.
    pub table_messages_out: u64,
    /// New versions of records received from other nodes.
    pub records_in: u64,
    /// Records rejected because they are invalid or exceed a limit, from this node and others.
    pub records_refused: u64,
    /// Records stored, including withdrawn ones.
    pub records: usize,
    /// The memory that counts towards [`Config::max_table_bytes`](crate::Config::max_table_bytes).
    pub table_bytes: usize,
    /// Whether the tables are so close to that limit that other members' records may be refused.
    pub are_tables_full: bool,
    /// Whether the member list has reached [`Config::max_members`](crate::Config::max_members).
    pub is_member_list_full: bool,
}
