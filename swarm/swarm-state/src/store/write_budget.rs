//! Limits how fast workers can append to the managers' log.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::NodeId;

/// A rate limit for each worker: 100 batches or 250 kB per second, after a burst of one second's worth.
/// It is kept per node rather than per session, so reconnecting gains nothing.
#[derive(Debug, Default)]
pub struct WriteBudget {
    /// When each node will have paid off its earlier writes.
    paid_at: BTreeMap<NodeId, Instant>,
}

impl WriteBudget {
    /// Accounts for a batch of `size` bytes.
    ///
    /// # Errors
    /// The node is over its budget, and has to ask again at the returned time.
    pub fn spend(&mut self, now: Instant, node: NodeId, size: usize) -> Result<(), Instant> {
        self.paid_at.retain(|_, paid_at| *paid_at > now);

        let paid_at = self.paid_at.entry(node).or_insert(now);
        if *paid_at > now + BURST {
            return Err(*paid_at - BURST);
        }

        let bytes = u32::try_from(size).unwrap_or(u32::MAX);
        *paid_at += (COST_PER_BYTE * bytes).max(MIN_COST);
        Ok(())
    }
}

const BURST: Duration = Duration::from_secs(1);
const COST_PER_BYTE: Duration = Duration::from_micros(4);
const MIN_COST: Duration = Duration::from_millis(10);
