//! The rate limiter that a manager applies to each node.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use swarm_io::Lock;
use swarm_state::NodeId;
use tokio::time::sleep_until;

use crate::clock;

/// A token bucket for each node, in which a request's cost is the time that it takes to earn it back.
///
/// The buckets belong to nodes rather than to sessions, so reconnecting gains nothing.
pub(super) struct RateLimiter {
    /// How far a node may spend ahead.
    burst: Duration,
    /// When each node will have paid off its earlier costs.
    paid_at: Lock<BTreeMap<NodeId, Instant>>,
}

impl RateLimiter {
    pub(super) fn new(burst: Duration) -> Self {
        Self {
            burst,
            paid_at: Lock::default(),
        }
    }

    /// Waits until the node can afford a cost, and accounts for it.
    pub(super) async fn pace(&self, node: NodeId, cost: Duration) {
        while let Err(later) = self.spend(clock::instant(), node, cost) {
            sleep_until(later.into()).await;
        }
    }

    /// Accounts for a cost, or returns when to ask again.
    pub(super) fn spend(&self, now: Instant, node: NodeId, cost: Duration) -> Result<(), Instant> {
        let mut nodes = self.paid_at.lock();
        nodes.retain(|_, paid_at| *paid_at > now);

        let paid_at = nodes.entry(node).or_insert(now);
        if *paid_at > now + self.burst {
            return Err(*paid_at - self.burst);
        }

        *paid_at += cost;
        Ok(())
    }
}
