//! Keeps loops cheap: periodic loops share their wake-ups, and event-driven loops batch their work.

use std::{sync::LazyLock, time::Duration};

use tokio::time::{Instant, sleep_until};

/// Sleeps until the next multiple of `period` on a clock that the whole process shares, but for at
/// least half a period.
///
/// Waking up costs an idle daemon more than the checks that it wakes up for. With periods of whole
/// seconds, all of them run in the same wake-up.
pub async fn tick(period: Duration) {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);

    let start = *START;
    let earliest = Instant::now() + period / 2;
    let elapsed = earliest.saturating_duration_since(start).as_nanos();
    let rest = elapsed.next_multiple_of(period.as_nanos().max(1)) - elapsed;

    sleep_until(earliest + Duration::from_nanos(rest.try_into().unwrap_or_default())).await;
}

/// Limits the share of time that a loop spends on work whose cost grows with the host or the swarm.
///
/// The work is timed by the wall clock, so a stall of the process or a paused VM looks like very expensive work. That is
/// why the pause always has an upper limit.
///
/// ```
/// use std::time::Duration;
///
/// let cycle = swarm_io::DutyCycle {
///     factor: 100,
///     min_pause: Duration::from_secs(1),
///     max_pause: Duration::from_secs(10),
/// };
/// assert_eq!(cycle.pause_after(Duration::from_millis(1)).as_secs(), 1);
/// assert_eq!(cycle.pause_after(Duration::from_millis(30)).as_secs(), 3);
/// assert_eq!(cycle.pause_after(Duration::from_secs(60)).as_secs(), 10);
/// ```
#[derive(Clone, Copy, Debug)]
pub struct DutyCycle {
    /// How many times longer than the work the pause is, within the two limits.
    pub factor: u32,
    /// The pause after cheap work.
    pub min_pause: Duration,
    /// The pause after very expensive work or a stall. At least `min_pause`.
    pub max_pause: Duration,
}

impl DutyCycle {
    /// Returns how long to pause after work that took this long.
    #[must_use]
    pub fn pause_after(self, work: Duration) -> Duration {
        work.saturating_mul(self.factor)
            .clamp(self.min_pause, self.max_pause)
    }
}

/// A token bucket for a loop that reacts to changes.
///
/// The first few iterations run immediately, so an isolated change is not delayed. Under a steady
/// stream of changes the loop slows down, and each iteration handles everything that has
/// accumulated.
///
/// ```
/// # async fn example(mut changes: tokio::sync::watch::Receiver<u32>) {
/// use std::time::Duration;
///
/// let mut pacer = swarm_io::Pacer::default();
/// while changes.changed().await.is_ok() {
///     pacer.wait(Duration::from_millis(250)).await;
///     println!("{}", *changes.borrow_and_update());
/// }
/// # }
/// ```
#[derive(Debug, Default)]
pub struct Pacer {
    /// When the bucket will be full again.
    refilled: Option<Instant>,
    /// How far recent pauses overran, which indicates CPU contention.
    lateness: Duration,
}

/// Overrunning a pause by 10 ms adds 1 s to the interval, up to its cap.
const LATENESS_FACTOR: u32 = 100;
/// Timers fire up to this late even on an idle machine, so that much is not a sign of load.
const TIMER_RESOLUTION: Duration = Duration::from_millis(2);

impl Pacer {
    /// The number of steps that can run back to back without a pause.
    pub const BURST: u32 = 8;

    /// Waits until the next step is allowed. In the long run, steps are `interval` apart, or up to
    /// four times that while the process is starved of CPU. Cancel-safe.
    pub async fn wait(&mut self, interval: Duration) {
        let interval = (interval + self.lateness * LATENESS_FACTOR).min(interval * 4);
        let now = Instant::now();
        let refilled = self.refilled.map_or(now, |at| at.max(now));

        // Each step moves `refilled` one interval further into the future. The bucket is empty once that is more than
        // `BURST - 1` intervals away.
        let debt = refilled - now;
        let pause = debt.saturating_sub(interval * (Self::BURST - 1));
        if !pause.is_zero() {
            // Cap the pause, because the debt may have built up under a longer interval.
            let end = now + pause.min(interval);
            sleep_until(end).await;

            // React to load immediately, but let it decay gradually.
            self.lateness = (self.lateness / 2).max(end.elapsed().saturating_sub(TIMER_RESOLUTION));
        } else {
            self.lateness /= 2;
        }

        // Take the token only after the sleep, so that a cancelled wait costs nothing.
        self.refilled = Some(refilled.min(now + interval * Self::BURST) + interval);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_burst_passes_at_once_and_further_steps_keep_the_interval() {
        let mut pacer = Pacer::default();

        for _ in 0..2 {
            let start = Instant::now();
            for _ in 0..Pacer::BURST {
                pacer.wait(SECOND).await;
            }
            assert_eq!(start.elapsed(), Duration::ZERO);

            for _ in 0..20 {
                pacer.wait(SECOND).await;
            }
            assert_eq!(start.elapsed().as_secs(), 20);

            tokio::time::sleep(SECOND * Pacer::BURST).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn loops_that_start_at_different_times_wake_up_together() {
        let wake_up = async |delay| {
            tokio::time::sleep(Duration::from_millis(delay)).await;
            tick(SECOND).await;
            Instant::now()
        };

        let (early, late) = tokio::join!(wake_up(100), wake_up(300));
        assert!(early.max(late) - early.min(late) < Duration::from_millis(2));
    }
}
