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
        now_ms.max(corrected(at_ms, self.lag_of(at_ms)))
    }

    /// The clock that a command with this timestamp would see.
    pub(crate) fn clock_at(&self, at_ms: u64) -> QuarantineClock {
        QuarantineClock {
            now_ms: self.time_at(at_ms),
            ..self.clock
        }
    }

    pub(crate) fn advance_clock(&mut self, at_ms: u64) {
        let lag_ms = self.lag_of(at_ms);
        let time_ms = corrected(at_ms, lag_ms);
        if time_ms > self.clock.now_ms {
            // This clock is running, so those further behind are not needed to keep time.
            self.clock.now_ms = time_ms;
            self.lags_ms.retain(|known| *known < lag_ms);
        }

        if lag_ms > 0 {
            self.lags_ms.retain(|known| *known != lag_ms);
            self.lags_ms.insert(0, lag_ms);
            self.lags_ms.truncate(MAX_LAGS);
        }
    }

    /// How far behind the clock is that a timestamp comes from. That is the nearest known clock, unless the
    /// timestamp is too low for it. Any other would count the distance between two clocks as time that has passed.
    fn lag_of(&self, at_ms: u64) -> u64 {
        let now_ms = self.clock.now_ms;
        let behind_ms = now_ms.saturating_sub(corrected(at_ms, 0));

        std::iter::once(0)
            .chain(self.lags_ms.iter().copied())
            .min_by_key(|lag_ms| lag_ms.abs_diff(behind_ms))
            .filter(|lag_ms| behind_ms <= lag_ms.saturating_add(MAX_SKEW_MS))
            .unwrap_or(behind_ms)
    }
}

fn corrected(at_ms: u64, lag_ms: u64) -> u64 {
    at_ms.min(MAX_TIMESTAMP_MS).saturating_add(lag_ms)
}

/// How many clocks can be told apart.
const MAX_LAGS: usize = 8;
/// Timestamps that are this close are taken to come from clocks that agree.
const MAX_SKEW_MS: u64 = 10_000;
/// Leaves room for time to go on after any timestamp.
const MAX_TIMESTAMP_MS: u64 = u64::MAX / 2;
