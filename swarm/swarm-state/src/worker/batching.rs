//! How a large swarm batches its changes, and the delays that follow from that.

use std::time::Duration;

/// How long a swarm of this size batches changes while they keep coming.
///
/// Every node processes every change, so the total work is nodes times changes. To bound it, the
/// interval grows from zero at 10 nodes to half a second at 110.
#[must_use]
pub fn batch_interval(nodes: usize) -> Duration {
    Duration::from_millis(5) * beyond_small(nodes).min(100)
}

/// How long a swarm of this size batches new nodes while they keep joining: 3 s at 110 nodes, and at most 6 s.
///
/// This is longer than [`batch_interval`], because every node has to rebuild its rules for a newcomer.
#[must_use]
pub fn join_batch_interval(nodes: usize) -> Duration {
    Duration::from_millis(30) * beyond_small(nodes).min(200)
}

/// The extra time that timeouts allow for a leader that is busy with this many nodes.
///
/// A node that gives up on a busy leader comes back with a TLS handshake, a log entry and a complete
/// assignment, which makes the leader busier. The gossip finds a failed leader without these timeouts.
pub(crate) fn queueing_time(nodes: usize) -> Duration {
    batch_interval(nodes) * 10
}

fn beyond_small(nodes: usize) -> u32 {
    u32::try_from(nodes.saturating_sub(10)).unwrap_or(u32::MAX)
}
