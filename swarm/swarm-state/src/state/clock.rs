//! The state's own time, which orders its objects and runs its timers whatever the leader's clock does.
//!
//! It is the leader's clock plus a *lead*, which is normally zero and grows when the clock is set back. It is
//! therefore not a date: never show it, or compare it with a clock. Objects have their dates in
//! [`Meta`](crate::object::Meta).
//!
//! A leader writes an entry at least every half hour. If two entries are much further apart, then either a
//! clock was set or there was no leader. We cannot tell which, so nothing expires for good because of it.

use std::time::Duration;

use super::State;
use crate::Timestamp;

impl State {
    /// Converts a reading of the leader's clock into the state's own time.
    ///
    /// If the clock has moved forward far enough to undo an earlier step back, we take that for its
    /// correction rather than for time that has passed. The result is never before the last entry.
    pub fn time_at(&self, clock: Timestamp) -> Timestamp {
        let last = self.date();
        let mut times = std::iter::once(Duration::ZERO)
            .chain(self.former_leads.iter().copied())
            .chain([self.lead()])
            .map(|lead| clock.plus(lead));

        // A correction by years that falls a little short must not put the state years ahead.
        let time = if clock.since(last) > MAX_GAP {
            times.min_by_key(|time| time.as_nanos().abs_diff(self.now.as_nanos()))
        } else {
            times.find(|time| *time >= self.now)
        };
        time.unwrap_or(self.now).max(self.now)
    }

    /// Converts a present or future time of the state into a date on the leader's clock.
    pub fn date_of(&self, time: Timestamp) -> Timestamp {
        time.minus(self.lead())
    }

    /// The leader's clock at the last entry.
    pub(crate) fn date(&self) -> Timestamp {
        self.leader_clock.unwrap_or(self.now)
    }

    fn lead(&self) -> Duration {
        self.now.since(self.date())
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
        let former_lead = self.lead();
        self.now = self.time_at(clock);
        let is_first_entry = self.leader_clock.replace(clock).is_none();

        let lead = self.lead();
        if !former_lead.is_zero() && self.former_leads.len() < MAX_JUMPS {
            self.former_leads.push(former_lead);
        }
        self.former_leads.retain(|former| *former < lead);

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

/// A longer time between two entries is a jump.
const MAX_GAP: Duration = Duration::from_secs(3600);
/// A larger step backwards means that the clock was set. Gradual corrections stay below it.
const MAX_STEP_BACK: Duration = Duration::from_secs(1);
const MAX_JUMPS: usize = 16;
