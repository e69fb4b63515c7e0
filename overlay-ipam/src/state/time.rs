//! Derives the allocator's time from timestamps that may be wrong.
//!
//! The quarantine queues only stay sorted if time never moves backwards. But if we just kept the
//! highest timestamp, one from the future would stop time until the real clock had caught up.

use crate::{Ipam, QuarantineClock};

impl Ipam {
    /// Converts a timestamp into the allocator's own time, in which every `free_at_ms` is given. A
    /// quarantine has `free_at_ms - time_at(at_ms)` left to run.
    ///
    /// That time is normally the highest timestamp so far. While timestamps lag more than 10 s
    /// behind it, because one was wrong or the clock was set back, it advances by as much as they do.
    ///
    /// ```
    /// use overlay_ipam::{Command, Ipam};
    ///
    /// let mut ipam = Ipam::default();
    /// ipam.apply(9_000_000, &Command::Tick)?; // from a clock that is hours ahead
    /// ipam.apply(1_000, &Command::Tick)?;
    /// assert_eq!(ipam.time_at(1_500), 9_000_500);
    /// # Ok::<(), overlay_ipam::IpamError>(())
    /// ```
    pub fn time_at(&self, at_ms: u64) -> u64 {
        let now_ms = self.clock.now_ms;
        match self.lagging_ms {
            Some(last_ms) if lags(at_ms, now_ms) => {
                now_ms.saturating_add(at_ms.saturating_sub(last_ms))
            }
            Some(_) | None => now_ms.max(at_ms.min(MAX_TIMESTAMP_MS)),
        }
    }

    /// The clock that a command with this timestamp would see.
    pub(crate) fn clock_at(&self, at_ms: u64) -> QuarantineClock {
        QuarantineClock {
            now_ms: self.time_at(at_ms),
            ..self.clock
        }
    }

    pub(crate) fn advance_clock(&mut self, at_ms: u64) {
        let is_lagging = lags(at_ms, self.clock.now_ms);
        self.clock = self.clock_at(at_ms);

        self.lagging_ms = match self.lagging_ms {
            // The way back from a timestamp that was too low is not time that has passed.
            _ if !is_lagging => None,
            // Commands may be slightly out of order, and no interval must be counted twice.
            Some(last_ms) if !lags(at_ms, last_ms) => Some(last_ms.max(at_ms)),
            Some(_) | None => Some(at_ms),
        };
    }
}

fn lags(at_ms: u64, reference_ms: u64) -> bool {
    reference_ms.saturating_sub(at_ms) > MAX_SKEW_MS
}

/// Timestamps that are this close are taken to come from clocks that agree.
const MAX_SKEW_MS: u64 = 10_000;
/// Leaves room for time to go on after any timestamp.
const MAX_TIMESTAMP_MS: u64 = u64::MAX / 2;
