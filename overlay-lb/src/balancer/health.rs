use core::{borrow::Borrow, time::Duration};

use super::Balancer;
use crate::{Config, flow_table::Seconds};

/// The result of a probe or of a client's connection to a backend.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Outcome {
    /// The backend answered.
    Succeeded,
    /// The backend refused, answered with an error, or did not answer in time.
    Failed,
}

/// What the reports say about a backend.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum Health {
    /// There was no report yet. It gets flows unless [`Config::requires_check`] is set.
    #[default]
    Unchecked,
    /// It has succeeded, and has not failed [`Config::fall`] times in a row since then.
    Healthy,
    /// It gets no new flows, unless all backends of its service have failed.
    Failed,
    /// It has failed, and there was no report for [`Config::retry_interval`]. It gets flows until
    /// its next failure.
    OnTrial,
}

/// The health of one backend, and the reports that will change it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HealthRecord {
    pub(super) state: Health,
    requires_check: bool,
    has_succeeded: bool,
    /// It has failed so often that its existing flows end, too.
    is_down: bool,
    /// Consecutive reports of each kind.
    successes: u8,
    failures: u8,
    /// When a failed backend goes on trial.
    trial: Option<Duration>,
}

impl<S: Clone + Ord, B: Clone + Eq> Balancer<S, B> {
    /// Reports the result of a probe or of a real connection.
    ///
    /// After [`Config::fall`] consecutive failures a backend gets no flows; its clients get
    /// [`Verdict::Reset`](crate::Verdict::Reset). After [`Config::rise`] consecutive successes it is
    /// back, or on trial after [`Config::retry_interval`] without reports. If all backends of a
    /// service have failed, they are used as if none had.
    ///
    /// A backend that has never succeeded gets no new flows after its first failure, so report
    /// successes, too.
    pub fn report(
        &mut self,
        now: Duration,
        service: impl Borrow<S>,
        backend: impl Borrow<B>,
        outcome: Outcome,
    ) {
        let service = service.borrow();
        let Some(index) = self.index_of(service, backend.borrow()) else {
            return;
        };

        let health = &mut self.members[index].health;
        let before = *health;
        match outcome {
            Outcome::Succeeded => health.count_success(&self.config),
            Outcome::Failed => health.count_failure(&self.config),
        }

        // Each report about a failed backend postpones its trial.
        health.trial = None;
        if health.state == Health::Failed {
            let deadline = now.saturating_add(self.config.retry_interval);
            health.trial = Some(deadline);
            self.retries.push_back((deadline, index));
        }

        if !health.has_same_effect(&before) {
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
            if member.health.trial == Some(deadline) {
                member.health.start_trial();
                let service = member.service.clone();
                self.update_shares(&service);
            }
        }
    }

    /// When to call [`Balancer::handle_timeout`]: at the next trial of a failed backend, and every
    /// second while there are UDP flows. `None` if there are neither.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Duration> {
        let trial = self.retries.front().map(|(deadline, _)| *deadline);
        trial.into_iter().chain(self.flows.next_udp_sweep()).min()
    }
}

impl HealthRecord {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            requires_check: config.requires_check,
            ..Self::default()
        }
    }

    /// Such a backend gets no flows, not even if all others have failed.
    pub(super) const fn awaits_first_success(&self) -> bool {
        self.requires_check && !self.has_succeeded
    }

    pub(super) fn takes_new_flows(&self) -> bool {
        self.state != Health::Failed
    }

    pub(super) const fn keeps_flows(&self) -> bool {
        !self.is_down
    }

    fn count_success(&mut self, config: &Config) {
        self.has_succeeded = true;
        self.successes = self.successes.saturating_add(1);
        self.failures = 0;

        if !self.is_down || self.successes >= config.rise {
            self.state = Health::Healthy;
            self.is_down = false;
        }
    }

    fn count_failure(&mut self, config: &Config) {
        self.failures = self.failures.saturating_add(1);
        self.successes = 0;

        self.is_down |= self.failures >= config.fall || self.state == Health::OnTrial;
        if self.is_down || !self.has_succeeded {
            self.state = Health::Failed;
        }
    }

    fn start_trial(&mut self) {
        self.state = Health::OnTrial;
        self.is_down = false;
        self.trial = None;
    }

    fn has_same_effect(&self, other: &Self) -> bool {
        self.takes_new_flows() == other.takes_new_flows()
            && self.keeps_flows() == other.keeps_flows()
            && self.awaits_first_success() == other.awaits_first_success()
    }
}
