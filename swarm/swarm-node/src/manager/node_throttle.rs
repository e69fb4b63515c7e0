//! Limits how fast a node can make a manager append to the Raft log, answer expensive reads and write to its own
//! log, so that a compromised worker cannot keep the managers busy or fill their disks.
//!
//! Writes to the store have their own limit, so a program that writes a lot does not delay its node's reports.

use std::time::Duration;

use swarm_state::NodeId;

use super::rate_limiter::RateLimiter;
use crate::clock;

/// Each limit applies after a burst of one minute's worth.
pub(super) struct NodeThrottle {
    entries: RateLimiter,
    reads: RateLimiter,
    lines: RateLimiter,
}

impl NodeThrottle {
    pub(super) fn new() -> Self {
        Self {
            entries: RateLimiter::new(BURST),
            reads: RateLimiter::new(BURST),
            lines: RateLimiter::new(BURST),
        }
    }

    /// Waits until the node may append an entry of `len` bytes: 200 entries or 500 kB per second.
    pub(super) async fn pace_entry(&self, node: NodeId, len: usize) {
        self.entries.pace(node, entry_cost(len)).await;
    }

    /// Waits until the node may have a catalog built from this many objects: 100,000 per second.
    pub(super) async fn pace_catalog(&self, node: NodeId, objects: usize) {
        let objects = u32::try_from(objects).unwrap_or(u32::MAX);
        self.reads.pace(node, COST_PER_OBJECT * objects).await;
    }

    /// Waits until the node may have all nodes asked for their reports: five times per second.
    pub(super) async fn pace_diagnosis(&self, node: NodeId) {
        self.reads.pace(node, COST_PER_DIAGNOSIS).await;
    }

    /// Whether to log a line that the node can cause at will: one per second.
    pub(super) fn may_log(&self, node: NodeId) -> bool {
        let now = clock::instant();
        self.lines.spend(now, node, COST_PER_LINE).is_ok()
    }
}

fn entry_cost(len: usize) -> Duration {
    let bytes = u32::try_from(len).unwrap_or(u32::MAX);
    (COST_PER_BYTE * bytes).max(MIN_ENTRY_COST)
}

/// Enough for a node to start a thousand workloads at once, with a separate entry for each step.
const BURST: Duration = Duration::from_secs(60);
const COST_PER_BYTE: Duration = Duration::from_micros(2);
const MIN_ENTRY_COST: Duration = Duration::from_millis(5);
const COST_PER_OBJECT: Duration = Duration::from_micros(10);
const COST_PER_DIAGNOSIS: Duration = Duration::from_millis(200);
const COST_PER_LINE: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_flood_is_slowed_down_without_affecting_other_nodes() {
        let [greedy, other] = [1, 2].map(|byte| NodeId::from_random([byte; 16]));

        for (len, per_second) in [(0, 200), (100_000, 5)] {
            let limiter = NodeThrottle::new().entries;
            let start = clock::instant();
            let mut now = start;
            for _ in 0..=100 * per_second {
                if let Err(later) = limiter.spend(now, greedy, entry_cost(len)) {
                    now = later;
                    limiter.spend(now, greedy, entry_cost(len)).unwrap();
                }
            }

            assert_eq!(now + BURST, start + Duration::from_secs(100));
            assert!(limiter.spend(now, greedy, entry_cost(len)).is_err());
            assert_eq!(limiter.spend(now, other, entry_cost(len)), Ok(()));
        }
    }

    #[test]
    fn a_node_that_starts_a_thousand_workloads_every_minute_never_waits() {
        let node = NodeId::from_random([1; 16]);
        let limiter = NodeThrottle::new().entries;
        let start = clock::instant();
        let entries_per_workload = 10;

        for minute in 0..3 {
            let now = start + Duration::from_secs(60 * minute);
            for _ in 0..1000 * entries_per_workload {
                assert_eq!(limiter.spend(now, node, entry_cost(2000)), Ok(()));
            }
        }
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn expensive_reads_and_log_lines_are_limited_without_delaying_entries() {
        let [reader, doctor, noisy] = [1, 2, 3].map(|byte| NodeId::from_random([byte; 16]));
        let throttle = NodeThrottle::new();

        let catalogs =
            (0..2000).map_while(|_| throttle.pace_catalog(reader, 10_000).now_or_never());
        assert!((600..700).contains(&catalogs.count()));

        let diagnoses = (0..2000).map_while(|_| throttle.pace_diagnosis(doctor).now_or_never());
        assert!((300..350).contains(&diagnoses.count()));

        let lines = (0..2000).filter(|_| throttle.may_log(noisy));
        assert!((60..70).contains(&lines.count()));

        for node in [reader, doctor, noisy] {
            assert!(throttle.pace_entry(node, 0).now_or_never().is_some());
        }
    }
}
