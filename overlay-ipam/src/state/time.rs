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
        match self.clock_of(at_ms) {
            Some((_, time_ms)) => now_ms.max(time_ms),
            None => now_ms,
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
        if let Some((position, time_ms)) = self.clock_of(at_ms) {
            self.clock.now_ms = self.clock.now_ms.max(time_ms);
            self.lags_ms.truncate(position);
        } else {
            self.lags_ms.truncate(MAX_LAGS - 1);
            self.lags_ms.push(
                self.clock
                    .now_ms
                    .saturating_sub(at_ms.min(MAX_TIMESTAMP_MS)),
            );
        }
    }

    /// Finds the smallest known lag that brings a timestamp up to date, and returns its position and the result.
    /// A larger one would count the way back from a timestamp that was too low as time that has passed.
    fn clock_of(&self, at_ms: u64) -> Option<(usize, u64)> {
        std::iter::once(&0)
            .chain(&self.lags_ms)
            .map(|lag_ms| at_ms.min(MAX_TIMESTAMP_MS).saturating_add(*lag_ms))
            .enumerate()
            .find(|(_, time_ms)| time_ms.saturating_add(MAX_SKEW_MS) >= self.clock.now_ms)
    }
}

/// How many clocks that are each far behind the previous one can be told apart.
const MAX_LAGS: usize = 8;
/// Timestamps that are this close are taken to come from clocks that agree.
const MAX_SKEW_MS: u64 = 10_000;
/// Leaves room for time to go on after any timestamp.
const MAX_TIMESTAMP_MS: u64 = u64::MAX / 2;
