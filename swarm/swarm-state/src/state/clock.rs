//! The state's own time, which orders its objects and runs its timers whatever the leader's clock does.
//!
//! A leader writes an entry at least every half hour. If two entries are much further apart, then either a
//! clock was set or there was no leader. We cannot tell which, so nothing expires for good because of it.

use std::time::Duration;

use super::State;
use crate::Timestamp;

impl State {
    /// Converts a reading of the leader's clock into the state's own time.
    ///
    /// The two are normally equal, but the state's time never goes backwards. If the leader's clock is
    /// set back, or a new leader's clock is behind, the state's time keeps advancing at a slightly
    /// slower rate until the clock catches up. That way a wrong clock cannot stall restarts, key
    /// rotations or quarantines.
    pub fn time_at(&self, clock: Timestamp) -> Timestamp {
        let elapsed = clock.since(self.leader_clock.unwrap_or(clock));

        // The correction of a clock that was years behind must not put the state years ahead.
        if elapsed > MAX_GAP {
            return clock.max(self.now);
        }
        clock.max(self.now.plus(elapsed - elapsed / SLOWDOWN))
    }

    /// Whether the leader has to write its clock into the log before it plans. After a step of the clock, the
    /// state's time can stand still until then.
    pub(crate) fn needs_tick(&self, clock: Timestamp) -> bool {
        self.leader_clock.is_some_and(|last| {
            last.since(clock) > MAX_STEP_BACK || clock.since(last) > MAX_GAP / 2
        })
    }

    /// Returns the time at which leaders will have seen `duration` pass since `start`.
    pub(crate) fn expiry(&self, start: Timestamp, duration: Duration) -> Timestamp {
        let mut end = start.plus(duration);
        for jump in &self.time_jumps {
            if (start..end).contains(&jump.start) {
                end = end.plus(jump.end.since(jump.start));
            }
        }
        end
    }

    /// Advances to the time of an entry that the leader proposed at `clock`.
    pub(crate) fn advance_time(&mut self, clock: Timestamp) {
        let before = self.now;
        self.now = self.time_at(clock);
        let is_first_entry = self.leader_clock.replace(clock).is_none();

        let gap = self.now.since(before);
        if gap <= MAX_GAP || is_first_entry {
            return;
        }

        self.time_jumps.push(before..self.now);
        if self.time_jumps.len() > MAX_JUMPS {
            self.time_jumps.remove(0);
        }
        self.prolong_update_monitors(gap);
    }

    /// Keeps a jump from counting as time for which the new tasks of an update have run well.
    fn prolong_update_monitors(&mut self, gap: Duration) {
        let mut monitored = Vec::new();
        for service in self
            .services
            .values()
            .filter(|service| service.is_updating())
        {
            let tasks = self
                .tasks_of(service.id)
                .filter(|task| task.spec_version == service.spec_version && !task.has_ended());
            monitored.extend(tasks.map(|task| task.id));
        }

        for id in monitored {
            self.tasks.update(&id, |task| {
                task.running_since = task.running_since.map(|since| since.plus(gap));
            });
        }
    }
}

/// While the state's time is ahead of the leader's clock, it runs slower by one part in this many.
const SLOWDOWN: u32 = 16;
/// A longer time between two entries is a jump.
const MAX_GAP: Duration = Duration::from_secs(3600);
/// A larger step backwards means that the clock was set. Gradual corrections stay below it.
const MAX_STEP_BACK: Duration = Duration::from_secs(1);
const MAX_JUMPS: usize = 16;
