//! Limits how fast a node's reports and requests are appended to the Raft log, so that a compromised worker
//! cannot keep the managers' disks busy.
//!
//! Writes to the store have their own limit, so a program that writes a lot does not delay its node's reports.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use swarm_io::Lock;
use swarm_state::NodeId;
use tokio::time::sleep_until;

use crate::clock;

/// Allows each node 200 entries or 500 kB per second, after a burst of one minute's worth. The limit is per
/// node rather than per session, so reconnecting gains nothing.
#[derive(Default)]
pub(super) struct LogThrottle {
    /// When each node will have paid off its earlier entries.
    paid_at: Lock<BTreeMap<NodeId, Instant>>,
}

impl LogThrottle {
    /// Waits until the node may append an entry of `len` bytes.
    pub(super) async fn pace(&self, node: NodeId, len: usize) {
        while let Err(later) = self.spend(clock::instant(), node, len) {
            sleep_until(later.into()).await;
        }
    }

    /// Accounts for an entry, or returns when to ask again.
    fn spend(&self, now: Instant, node: NodeId, len: usize) -> Result<(), Instant> {
        let mut nodes = self.paid_at.lock();
        nodes.retain(|_, paid_at| *paid_at > now);

        let paid_at = nodes.entry(node).or_insert(now);
        if *paid_at > now + BURST {
            return Err(*paid_at - BURST);
        }

        let bytes = u32::try_from(len).unwrap_or(u32::MAX);
        *paid_at += (COST_PER_BYTE * bytes).max(MIN_COST);
        Ok(())
    }
}

/// Enough for a node to start a thousand workloads at once, with a separate entry for each step.
const BURST: Duration = Duration::from_secs(60);
const COST_PER_BYTE: Duration = Duration::from_micros(2);
const MIN_COST: Duration = Duration::from_millis(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_slowed_down_without_affecting_other_nodes() {
        let [greedy, other] = [1, 2].map(|byte| NodeId::from_random([byte; 16]));

        for (len, per_second) in [(0, 200), (100_000, 5)] {
            let throttle = LogThrottle::default();
            let start = clock::instant();
            let mut now = start;
            for _ in 0..=100 * per_second {
                if let Err(later) = throttle.spend(now, greedy, len) {
                    now = later;
                    throttle.spend(now, greedy, len).unwrap();
                }
            }

            assert_eq!(now + BURST, start + Duration::from_secs(100));
            assert!(throttle.spend(now, greedy, len).is_err());
            assert_eq!(throttle.spend(now, other, len), Ok(()));
        }
    }

    #[test]
    fn a_node_that_starts_a_thousand_workloads_every_minute_never_waits() {
        let node = NodeId::from_random([1; 16]);
        let throttle = LogThrottle::default();
        let start = clock::instant();
        let entries_per_workload = 10;

        for minute in 0..3 {
            let now = start + Duration::from_secs(60 * minute);
            for _ in 0..1000 * entries_per_workload {
                assert_eq!(throttle.spend(now, node, 2000), Ok(()));
            }
        }
    }
}
