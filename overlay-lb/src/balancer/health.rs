use core::time::Duration;

use super::Balancer;
use crate::flow_table::Seconds;

/// The result of a probe or of a client's connection to a backend.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Outcome {
    /// The backend answered.
    Succeeded,
    /// The backend refused, answered with an error, or did not answer in time.
    Failed,
}

impl<S: Copy + Ord, B: Copy + Eq> Balancer<S, B> {
    /// Reports the result of a probe or of a real connection.
    ///
    /// After [`Config::fall`](crate::Config::fall) consecutive failures a backend gets no flows;
    /// its clients get [`Verdict::Reset`](crate::Verdict::Reset). After
    /// [`Config::rise`](crate::Config::rise) consecutive successes it is back, or on trial after
    /// [`Config::retry_interval`](crate::Config::retry_interval) without reports. If all backends
    /// of a service have failed, they are used as if none had.
    pub fn report(&mut self, now: Duration, service: S, backend: B, outcome: Outcome) {
        let Some(index) = self.index_of(service, backend) else {
            return;
        };
        let member = &mut self.members[index];
        let has_failed = member.failed_until.is_some();

        // Only consecutive reports that contradict the present state count.
        let contradicts = has_failed == (outcome == Outcome::Succeeded);
        if contradicts {
            member.reports = member.reports.saturating_add(1);
        } else {
            member.reports = 0;
        }

        let threshold = if has_failed {
            self.config.rise
        } else {
            self.config.fall
        };
        let state_changes = contradicts && member.reports >= threshold;
        let is_failed = if state_changes {
            !has_failed
        } else {
            has_failed
        };

        // Each report about a failed backend postpones its trial.
        if is_failed {
            let deadline = now.saturating_add(self.config.retry_interval);
            member.failed_until = Some(deadline);
            self.retries.push_back((deadline, index));
        } else {
            member.failed_until = None;
        }

        if state_changes {
            member.reports = 0;
            self.update_shares(service);
        }
    }

    /// Tries failed backends again, and removes expired flows. May be called at any time.
    pub fn handle_timeout(&mut self, now: Duration) {
        self.flows.sweep(Seconds::new(now), usize::MAX);

        while let Some(&(deadline, index)) = self.retries.front()
            && deadline <= now
        {
            self.retries.pop_front();

            // The entry is outdated if there was a later report.
            let member = &mut self.members[index];
            if member.failed_until == Some(deadline) {
                member.failed_until = None;
                // On trial, one more failure is enough.
                member.reports = self.config.fall.saturating_sub(1);
                let service = member.service;
                self.update_shares(service);
            }
        }
    }

    /// When to call [`Balancer::handle_timeout`]; `None`: no backend has failed. Expired flows set
    /// no deadline.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Duration> {
        self.retries.front().map(|(deadline, _)| *deadline)
    }
}
