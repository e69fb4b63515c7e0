//! Limits the fraction of time spent on one kind of pass.
//!
//! Passes are charged wall-clock time, including time spent waiting for a CPU or for kernel locks.
//! An overloaded host therefore runs fewer passes, each of which applies more changes.

use std::time::{Duration, Instant};

/// Lets a pass run immediately after an isolated change, but spaces passes out under constant churn.
#[derive(Debug)]
pub(crate) struct Budget {
    /// Passes may use `1 / divisor` of the time.
    divisor: u32,
    /// How much time passes may use before they are throttled.
    burst: Duration,
    max_delay: Duration,
    /// When the time spent so far will have been paid off.
    balanced: Option<Instant>,
}

impl Budget {
    /// For passes that look for changes by other programs: 5 % of the time.
    pub(crate) const REPAIRS: Self = Self {
        divisor: 20,
        burst: Duration::from_secs(1),
        max_delay: Duration::from_secs(5),
        balanced: None,
    };

    /// For news of other hosts that no caller waits for: 10 % of the time. The delay is short, because such an
    /// update may take a failed host out of the load balancers.
    pub(crate) const UPDATES: Self = Self {
        divisor: 10,
        burst: Duration::from_millis(500),
        max_delay: Duration::from_secs(2),
        balanced: None,
    };

    /// Charges a completed pass to the budget.
    pub(crate) fn spend(&mut self, now: Instant, pass: Duration) {
        // A pass is paid off after `divisor` times its own duration. Capping the debt keeps the
        // delay after one very slow pass within `max_delay`.
        let debt = self.debt(now) + pass * self.divisor;
        let max_debt = self.max_delay + self.burst * self.divisor;
        self.balanced = Some(now + debt.min(max_debt));
    }

    /// The time until the next pass is permitted.
    pub(crate) fn delay(&self, now: Instant) -> Duration {
        self.debt(now).saturating_sub(self.burst * self.divisor)
    }

    fn debt(&self, now: Instant) -> Duration {
        let balanced = self.balanced.unwrap_or(now);
        balanced.saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_passes_are_not_delayed_and_endless_ones_get_their_share() {
        let pass = Duration::from_millis(10);
        for (mut budget, share) in [(Budget::REPAIRS, 0.05), (Budget::UPDATES, 0.1)] {
            let start = tokio::time::Instant::now().into_std();
            let mut now = start;
            for count in 0..10_000 {
                let delay = budget.delay(now);
                assert!(count > 40 || delay.is_zero());
                now += delay + pass;
                budget.spend(now, pass);
            }

            let used = (pass * 10_000).div_duration_f64(now - start);
            assert!((used - share).abs() < 0.002, "{used}");
        }
    }

    #[test]
    fn a_very_slow_pass_delays_the_next_one_only_by_seconds() {
        let now = tokio::time::Instant::now().into_std();
        for (mut budget, seconds) in [(Budget::REPAIRS, 5), (Budget::UPDATES, 2)] {
            budget.spend(now, Duration::from_secs(60));
            assert_eq!(budget.delay(now), Duration::from_secs(seconds));
        }
    }
}
