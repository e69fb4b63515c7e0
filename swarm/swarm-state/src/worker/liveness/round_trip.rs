//! Estimates the round-trip time of a link, which only matters while the link is slow.

use std::time::Duration;

/// The speed of the link to another node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Link {
    /// All timeouts are sufficient as they are. A link that has not been measured counts as fast.
    Fast,
    Slow {
        round_trip: Duration,
        /// Whether a further check has found the link slow too. A single echo may only have waited for ARP.
        is_confirmed: bool,
    },
}

impl Link {
    /// `None` unless the link is slow.
    pub(super) fn round_trip(self) -> Option<Duration> {
        match self {
            Self::Fast => None,
            Self::Slow { round_trip, .. } => Some(round_trip),
        }
    }

    pub(super) fn is_confirmed_slow(self) -> bool {
        matches!(self, Self::Slow { is_confirmed, .. } if is_confirmed)
    }

    /// Records that another check got no quick answer. That says nothing about a link that was fast until now.
    pub(super) fn confirm_delay(&mut self) {
        if let Self::Slow { is_confirmed, .. } = self {
            *is_confirmed = true;
        }
    }

    pub(super) fn add_sample(&mut self, sample: Duration) {
        // The estimate rises at once but falls in steps, because a queue that has drained often fills again.
        let estimate = match self.round_trip() {
            Some(former) => sample.max(former / 2),
            None => sample,
        };

        *self = if estimate < SLOW_ROUND_TRIP {
            Self::Fast
        } else {
            Self::Slow {
                round_trip: estimate.min(MAX_ROUND_TRIP),
                is_confirmed: self.is_confirmed_slow(),
            }
        };
    }
}

/// The longest round-trip time, including queues, at which a node stays ready.
pub const MAX_ROUND_TRIP: Duration = Duration::from_secs(4);
/// A link is slow from this round-trip time on.
pub(super) const SLOW_ROUND_TRIP: Duration = Duration::from_millis(350);
