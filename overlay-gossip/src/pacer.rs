//! Spaces out rounds of gossip while changes keep coming.
//!
//! Every member relays every change, and a datagram costs about the same whether it is full or not. So a
//! large cluster waits longer between rounds, and sends more in each.

use std::time::{Duration, Instant};

/// A token bucket for rounds. An isolated change is never delayed.
#[derive(Debug, Default)]
pub(crate) struct Pacer {
    /// When the bucket will be full again.
    refilled: Option<Instant>,
    /// The earliest time at which the bucket allows another round.
    not_before: Option<Instant>,
}

impl Pacer {
    /// When a round that is due at this time may start.
    pub(crate) fn allowed(&self, due: Instant) -> Instant {
        self.not_before.map_or(due, |at| at.max(due))
    }

    /// Takes a token. After a short burst, rounds are spaced `interval` apart.
    pub(crate) fn start_round(&mut self, now: Instant, interval: Duration) {
        // Each round pushes the refill time back by one interval. The next round only has to wait once that debt
        // exceeds the burst allowance, and never for more than an interval.
        let burst = interval * ROUNDS_IN_BURST;
        let refilled = self.refilled.map_or(now, |at| at.clamp(now, now + burst)) + interval;

        self.refilled = Some(refilled);
        self.not_before = Some(now + (refilled - now).saturating_sub(burst));
    }
}

/// The time between rounds under sustained changes, which is zero in a small cluster.
pub(crate) fn round_interval(members: usize, gossip_interval: Duration) -> Duration {
    let relaying = u32::try_from(members.saturating_sub(MAX_DIRECT_RECEIVERS)).unwrap_or(u32::MAX);
    (INTERVAL_PER_MEMBER * relaying).min(gossip_interval * 2)
}

/// In networks with up to this many nodes, the owner of a new record sends it to all of them.
pub(crate) const MAX_DIRECT_RECEIVERS: usize = 12;
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(3);
/// Lets two consecutive changes complete their rounds without being throttled.
const ROUNDS_IN_BURST: u32 = 8;
