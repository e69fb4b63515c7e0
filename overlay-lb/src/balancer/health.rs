//! Backend health, derived from the outcomes that the caller reports.

use core::{borrow::Borrow, time::Duration};

use super::Balancer;
use crate::{Config, flow_table::Seconds};

/// The outcome of a health check or of a real connection attempt.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Outcome {
    /// The backend responded.
    Succeeded,
    /// The backend refused the connection, returned an error or timed out.
    Failed,
}

/// A backend's health, according to the outcomes reported so far.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum Health {
    /// Nothing has been reported yet. The backend receives flows unless [`Config::requires_check`]
    /// is set.
    #[default]
    Unchecked,
    /// The backend has succeeded, and has not failed [`Config::fall`] times in a row since.
    Healthy,
    /// The backend receives no new flows, unless all of the service's backends have failed.
    Failed,
    /// The backend had failed, but nothing was reported for [`Config::retry_interval`]. It receives
    /// flows again until its next failure.
    OnTrial,
}

/// A backend's health and its progress towards the next transition.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HealthRecord {
    pub(super) state: Health,
    requires_check: bool,
    has_succeeded: bool,
    /// The backend has failed often enough that its existing flows are abandoned too.
    is_down: bool,
    /// Consecutive reports of each kind.
    successes: u8,
    failures: u8,
    /// When a failed backend goes on trial.
    trial: Option<Duration>,
}

impl<S: Clone + Ord, B: Clone + Eq> Balancer<S, B> {
    /// Reports the outcome of a health check or of a real connection attempt.
    ///
    /// After [`Config::fall`] consecutive failures, a backend is taken out of rotation and its
    /// connections are [reset](crate::Verdict::Reset). It returns after [`Config::rise`]
    /// consecutive successes, or on trial after [`Config::retry_interval`] without a report. If all
    /// of a service's backends have failed, the balancer fails open and uses them all.
    ///
    /// Be sure to report successes too, because a backend that has never succeeded is taken out of
    /// rotation after a single failure.
    pub fn report<Q, R>(&mut self, now: Duration, service: &Q, backend: &R, outcome: Outcome)
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
        B: Borrow<R>,
        R: Eq + ?Sized,
    {
        let Some(index) = self.index_of(service, backend) else {
            return;
        };

        let health = &mut self.members[index].health;
        let before = *health;
        match outcome {
            Outcome::Succeeded => health.count_success(&self.config),
            Outcome::Failed => health.count_failure(&self.config),
        }

        // A trial is only for backends that nobody is checking, so every report postpones it.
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

    /// Puts failed backends on trial when due and removes expired flows. Safe to call at any time.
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

    /// Returns when [`Balancer::handle_timeout`] should next be called: at the next backend trial,
    /// or every second while there are UDP flows. Returns `None` if neither applies.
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

    /// Whether a required first check is still outstanding. Such a backend is not used even if all
    /// others have failed.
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

        // Only a backend that went down needs a run of successes. For any other, one is enough.
        if !self.is_down || self.successes >= config.rise {
            self.state = Health::Healthy;
            self.is_down = false;
        }
    }

    fn count_failure(&mut self, config: &Config) {
        self.failures = self.failures.saturating_add(1);
        self.successes = 0;

        // A backend on trial has no credit left. One that has never succeeded stops receiving new
        // flows at its first failure, but keeps its existing ones until it is down.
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
