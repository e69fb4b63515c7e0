//! The pace that all periodic checks of a host share.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, Interval, MissedTickBehavior, interval_at},
};

/// Tells periodic checks whether to work quickly or slowly. Clones share their state.
///
/// The pace is quick for 20 s after a change or a suspicion, for longer on request, and slow otherwise. A check that
/// sends packets or takes much CPU time [asks for its turn](Self::take_turn). One that only reads a few counters keeps
/// running, since that is how a suspicion arises.
///
/// ```
/// # fn example(plane: &overlay_dataplane::DataPlane) {
/// // An operator is about to read `plane.findings()`, in a cluster of 30 hosts.
/// plane.pace().hurry_for(30);
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Pace {
    origin: Instant,
    /// Subscribers are only notified if the pace was slow.
    quick_until: watch::Sender<Instant>,
    slowdown: Arc<AtomicU32>,
}

impl Pace {
    /// The time between two rounds of checks.
    pub const ROUND: Duration = Duration::from_secs(2);
    /// The same for checks that ask the kernel or a disk, and so need a thread.
    pub const LONG_ROUND: Duration = Duration::from_secs(4);
    /// The time between two turns of a check while the pace is slow.
    pub const SLOW: Duration = Duration::from_secs(60);
    /// Long enough to confirm a suspicion.
    const QUICK_TIME: Duration = Duration::from_secs(20);

    /// A start is a change too, so the pace begins quick.
    pub(crate) fn new() -> Self {
        let origin = Instant::now();
        Self {
            origin,
            quick_until: watch::Sender::new(origin + Self::QUICK_TIME),
            slowdown: Arc::new(AtomicU32::new(1)),
        }
    }

    /// Makes the pace quick for the next 20 s. Returns whether it was slow, in which case the first tunnels are
    /// checked immediately.
    pub fn hurry(&self) -> bool {
        self.hurry_for(0)
    }

    /// Like [`hurry`](Self::hurry), but for this many more [rounds](Self::ROUND). Each quick round checks one tunnel,
    /// so pass the number of hosts to have them all checked.
    #[expect(clippy::disallowed_methods, reason = "the closure takes no lock")]
    pub fn hurry_for(&self, rounds: u16) -> bool {
        let now = Instant::now();
        let end = now + Self::QUICK_TIME + Self::ROUND * self.slowdown() * rounds.into();
        self.quick_until.send_if_modified(|until| {
            let was_slow = *until <= now;
            *until = end.max(*until);
            was_slow
        })
    }

    /// Whether the pace is quick now.
    #[must_use]
    pub fn is_quick(&self) -> bool {
        Instant::now() < *self.quick_until.borrow()
    }

    /// Makes the checks for faults and unannounced drift run `factor` times less often, for as long as the host is
    /// short of CPU time. The factor is limited to 1 to 8. Updates, echoes and the repairs of links and rules never wait.
    ///
    /// Overloaded hosts answer probes late, which would cause more probes.
    pub fn set_slowdown(&self, factor: u32) {
        self.slowdown.store(factor.clamp(1, 8), Ordering::Relaxed);
    }

    /// The factor from [`set_slowdown`](Self::set_slowdown), initially 1.
    #[must_use]
    pub fn slowdown(&self) -> u32 {
        self.slowdown.load(Ordering::Relaxed)
    }

    /// Whether a check should run in this round. If so, `last_turn` is set to the current time.
    pub fn take_turn(&self, last_turn: &mut std::time::Instant) -> bool {
        let now = Instant::now().into_std();
        let is_due = self.is_quick() || *last_turn + Self::SLOW <= now;
        if is_due {
            *last_turn = now;
        }
        is_due
    }

    /// Ticks at the multiples of `period`, so that all checks share their wake-ups. Those cost an idle host more than
    /// most checks do.
    pub(crate) fn rounds(&self, period: Duration) -> Interval {
        let mut rounds = interval_at(self.origin + period, period);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Skip);
        rounds
    }

    /// Waits for the next of these [`rounds`](Self::rounds) that the slowdown does not skip. Cancel-safe.
    pub(crate) async fn next_round(&self, rounds: &mut Interval) {
        let due = rounds.tick().await;

        let next = due + rounds.period() * self.slowdown();
        if next > Instant::now() {
            rounds.reset_at(next);
        }
    }

    /// Changes whenever a slow pace becomes quick.
    pub(crate) fn awakenings(&self) -> watch::Receiver<Instant> {
        self.quick_until.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn a_check_runs_once_a_minute_unless_it_is_hurried() {
        let pace = Pace::new();
        let mut rounds = pace.rounds(Pace::ROUND);
        let mut last_turn = Instant::now().into_std();
        let mut turns_in = async |count| {
            let mut turns = 0;
            for _ in 0..count {
                rounds.tick().await;
                turns += u32::from(pace.take_turn(&mut last_turn));
            }
            turns
        };

        assert_eq!(turns_in(9).await, 9);
        assert_eq!(turns_in(300).await, 10);
        assert_eq!([pace.hurry(), pace.hurry()], [true, false]);
        assert_eq!(turns_in(30).await, 9);

        assert_eq!([pace.hurry_for(100), pace.hurry()], [true, false]);
        assert_eq!(turns_in(120).await, 109);
    }

    #[test]
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn an_overloaded_host_skips_rounds_until_it_has_recovered() {
        let pace = Pace::new();
        let mut rounds = pace.rounds(Pace::ROUND);

        for (factor, expected) in [(6, 6), (u32::MAX, 8), (0, 1)] {
            pace.set_slowdown(factor);
            pace.next_round(&mut rounds).await;
            let start = Instant::now();
            pace.next_round(&mut rounds).await;
            assert_eq!(start.elapsed(), Pace::ROUND * expected);
        }
    }
}
