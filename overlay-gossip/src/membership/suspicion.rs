//! Tracks the evidence against each suspect and how long it has left to refute.
//!
//! The timeout starts long and shrinks as other members confirm the suspicion. It is cut further
//! once enough of them report refused connections or unanswered pings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::wire::message::FailureReport;
use crate::{Config, Evidence, NodeName};

/// All suspects, with an index by deadline.
#[derive(Debug, Default)]
pub(super) struct Suspicions {
    by_name: BTreeMap<NodeName, Suspicion>,
    deadlines: BTreeSet<(Instant, NodeName)>,
}

/// What is known about one suspect.
#[derive(Debug)]
pub(super) struct Suspicion {
    pub(super) started: Instant,
    pub(super) timeouts: SuspicionTimeouts,
    /// The member that suspected it first.
    pub(super) by: NodeName,
    /// Other members that suspect it.
    pub(super) confirmed_by: BTreeSet<NodeName>,
    /// Members that had a connection refused by the suspect's host.
    pub(super) refused: BTreeSet<NodeName>,
    /// Members that failed to reach the suspect over both UDP and TCP.
    pub(super) unanswered: BTreeSet<NodeName>,
    deadline: Instant,
    /// Number of pings that this node sent after the deadline.
    pub(super) final_checks: u32,
}

/// The bounds of the suspicion timeout.
#[derive(Clone, Copy, Debug)]
pub(super) struct SuspicionTimeouts {
    /// How many confirmations reduce the timeout to `min`.
    expected_confirmations: usize,
    min: Duration,
    pub(super) max: Duration,
}

/// For each kind of direct evidence, how many reports are needed and which timeout then applies.
#[derive(Clone, Copy, Debug)]
pub(super) struct Quorums {
    pub(super) refusals: usize,
    pub(super) refusal_timeout: Duration,
    pub(super) probe_failures: usize,
    pub(super) probe_failure_timeout: Duration,
}

impl Suspicions {
    pub(super) fn get(&self, name: &str) -> Option<&Suspicion> {
        self.by_name.get(name)
    }

    pub(super) fn get_mut(&mut self, name: &NodeName) -> Option<&mut Suspicion> {
        self.by_name.get_mut(name)
    }

    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &NodeName> {
        self.by_name.keys()
    }

    /// The suspect whose deadline is next.
    pub(super) fn next(&self) -> Option<&(Instant, NodeName)> {
        self.deadlines.first()
    }

    pub(super) fn insert(&mut self, name: NodeName, suspicion: Suspicion) {
        self.deadlines.insert((suspicion.deadline, name.clone()));
        self.by_name.insert(name, suspicion);
    }

    pub(super) fn remove(&mut self, name: &NodeName) -> Option<Suspicion> {
        let suspicion = self.by_name.remove(name)?;
        self.deadlines.remove(&(suspicion.deadline, name.clone()));
        Some(suspicion)
    }

    /// Gives a suspect time until `deadline`.
    pub(super) fn postpone(&mut self, name: &NodeName, deadline: Instant) {
        if let Some(mut suspicion) = self.remove(name) {
            suspicion.deadline = deadline;
            self.insert(name.clone(), suspicion);
        }
    }

    /// Records a report about a suspect and returns whether it added any evidence.
    pub(super) fn add_report(
        &mut self,
        now: Instant,
        suspect: &NodeName,
        by: &NodeName,
        report: &FailureReport<'_>,
        quorums: &Quorums,
    ) -> bool {
        let Some(suspicion) = self.by_name.get_mut(suspect) else {
            return false;
        };

        let old_deadline = suspicion.deadline;
        let is_new = suspicion.add_report(now, by, report, quorums);
        if suspicion.deadline != old_deadline {
            self.deadlines.remove(&(old_deadline, suspect.clone()));
            self.deadlines.insert((suspicion.deadline, suspect.clone()));
        }

        is_new
    }
}

impl Suspicion {
    pub(super) fn new(now: Instant, by: NodeName, timeouts: SuspicionTimeouts) -> Self {
        Self {
            started: now,
            timeouts,
            by,
            confirmed_by: BTreeSet::new(),
            refused: BTreeSet::new(),
            unanswered: BTreeSet::new(),
            deadline: now + timeouts.max,
            final_checks: 0,
        }
    }

    /// The deadline if no member confirms the suspicion.
    pub(super) fn latest_deadline(&self) -> Instant {
        self.started + self.timeouts.max
    }

    /// Why the suspect is declared dead now.
    pub(super) fn evidence(&self, quorums: &Quorums) -> Evidence {
        if self.refused.len() >= quorums.refusals {
            Evidence::ConnectionRefused {
                reports: self.refused.len(),
            }
        } else {
            Evidence::Unresponsive {
                suspected_by: self.confirmed_by.len() + 1,
                probed_by: self.unanswered.len(),
            }
        }
    }

    /// Records a member's report and returns whether it added any evidence.
    pub(super) fn add_report(
        &mut self,
        now: Instant,
        by: &NodeName,
        report: &FailureReport<'_>,
        quorums: &Quorums,
    ) -> bool {
        // Each kind of evidence must be recorded, so these calls cannot be chained with `||`.
        let refused = report.refused && self.add_refusal(now, by, quorums);
        // A refused connection also counts as a ping without a reply.
        let unanswered = (report.probed || refused) && self.add_probe_failure(now, by, quorums);
        let confirmed = self.add_confirmation(by);
        refused || unanswered || confirmed
    }

    /// Whether [`add_report`](Self::add_report) would have no effect. This filters out duplicates,
    /// which are the common case, without allocating.
    pub(super) fn is_known(&self, report: &FailureReport<'_>, quorums: &Quorums) -> bool {
        let refusal_known = !report.refused
            || quorums.refusal_timeout.is_zero()
            || is_counted(report.from, &self.refused, quorums.refusals);
        let probe_failure_known = !report.probed
            || !quorums.counts_probe_failures()
            || is_counted(report.from, &self.unanswered, quorums.probe_failures);
        let confirmation_known = self.by.as_str() == report.from
            || is_counted(
                report.from,
                &self.confirmed_by,
                self.timeouts.expected_confirmations,
            );

        refusal_known && probe_failure_known && confirmation_known
    }

    fn add_confirmation(&mut self, by: &NodeName) -> bool {
        if *by == self.by
            || !add_member(
                by,
                &mut self.confirmed_by,
                self.timeouts.expected_confirmations,
            )
        {
            return false;
        }

        let timeout = self.timeouts.after_confirmations(self.confirmed_by.len());
        self.deadline = self.deadline.min(self.started + timeout);
        true
    }

    fn add_refusal(&mut self, now: Instant, by: &NodeName, quorums: &Quorums) -> bool {
        if quorums.refusal_timeout.is_zero() || !add_member(by, &mut self.refused, quorums.refusals)
        {
            return false;
        }

        if self.refused.len() >= quorums.refusals {
            self.limit_time(now, quorums.refusal_timeout);
        }
        true
    }

    fn add_probe_failure(&mut self, now: Instant, by: &NodeName, quorums: &Quorums) -> bool {
        if !quorums.counts_probe_failures()
            || !add_member(by, &mut self.unanswered, quorums.probe_failures)
        {
            return false;
        }

        if self.unanswered.len() >= quorums.probe_failures {
            self.limit_time(now, quorums.probe_failure_timeout);
        }
        true
    }

    /// Brings the deadline forward to `timeout` after the start, but no closer than a quarter of
    /// `timeout` from now, so that a refutation in flight can still arrive.
    fn limit_time(&mut self, now: Instant, timeout: Duration) {
        let limit = Instant::max(self.started + timeout, now + timeout / 4);
        self.deadline = self.deadline.min(limit);
    }
}

impl SuspicionTimeouts {
    /// The limits in a cluster with this number of live members.
    pub(super) fn new(members: usize, config: &Config) -> Self {
        // The suspect and the member that suspected it first cannot confirm. If too few others
        // remain, waiting for confirmations is pointless.
        let confirmations = usize::try_from(config.expected_confirmations()).unwrap_or(usize::MAX);
        let expected_confirmations = if members.saturating_sub(2) < confirmations {
            0
        } else {
            confirmations
        };

        // Scale with log(cluster size) as memberlist does, since that is how long gossip takes to
        // spread.
        let factor =
            f64::from(config.suspicion_multiplier) * f64::max(1.0, to_f64(members).log10());
        let min = config.probe_interval.mul_f64(factor);
        let max_factor = if expected_confirmations == 0 {
            1
        } else {
            config.suspicion_max_multiplier.max(1)
        };

        Self {
            expected_confirmations,
            min,
            max: min * max_factor,
        }
    }

    /// The timeout after `count` confirmations. It shrinks logarithmically, as in memberlist.
    fn after_confirmations(&self, count: usize) -> Duration {
        let share = to_f64(count + 1).ln() / to_f64(self.expected_confirmations + 1).ln();
        let reduction = self
            .max
            .saturating_sub(self.min)
            .mul_f64(share.clamp(0.0, 1.0));
        self.max.saturating_sub(reduction).max(self.min)
    }
}

impl Quorums {
    /// Failed probes only count if at least two members must report them, since a lone reporter may
    /// itself be at fault.
    fn counts_probe_failures(&self) -> bool {
        !self.probe_failure_timeout.is_zero() && self.probe_failures >= 2
    }
}

/// Whether a report from `member` is redundant, because it has already reported or the quorum is
/// met.
fn is_counted(member: &str, members: &BTreeSet<NodeName>, quorum: usize) -> bool {
    members.len() >= quorum || members.contains(member)
}

/// Records a reporter unless the quorum is already met. Returns whether it was added.
fn add_member(member: &NodeName, members: &mut BTreeSet<NodeName>, quorum: usize) -> bool {
    members.len() < quorum && members.insert(member.clone())
}

fn to_f64(n: usize) -> f64 {
    f64::from(u32::try_from(n.max(1)).unwrap_or(u32::MAX))
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "tests need a moment to start from"
)]
mod tests {
    use super::*;
    use crate::Profile;

    const QUORUMS: Quorums = Quorums {
        refusals: 3,
        refusal_timeout: Duration::from_millis(500),
        probe_failures: 3,
        probe_failure_timeout: Duration::from_secs(2),
    };

    fn name(name: &str) -> NodeName {
        NodeName::new(name).unwrap()
    }

    fn suspicion(now: Instant) -> Suspicion {
        let config = Config::new(name("me"), Profile::Lan);
        Suspicion::new(now, name("a"), SuspicionTimeouts::new(10, &config))
    }

    #[test]
    fn each_confirmation_shortens_the_time_down_to_the_minimum() {
        let now = Instant::now();
        let mut suspicion = suspicion(now);
        let report = FailureReport::default();
        let mut last = suspicion.deadline;
        assert_eq!(last - now, Duration::from_secs(24));
        assert!(!suspicion.add_report(now, &name("a"), &report, &QUORUMS));
        for by in ["b", "c"] {
            assert!(suspicion.add_report(now, &name(by), &report, &QUORUMS));
            assert!(suspicion.deadline < last);
            last = suspicion.deadline;
        }
        assert_eq!(last - now, Duration::from_secs(4));
        assert!(!suspicion.add_report(now, &name("d"), &report, &QUORUMS));
    }

    #[test]
    fn evidence_shortens_the_time_but_always_leaves_some() {
        let now = Instant::now();
        for (refused, probed, report_after, expected) in [
            (true, false, 0, 500),
            (false, true, 0, 2000),
            (false, true, 3000, 3500),
            (true, true, 9000, 9125),
        ] {
            let mut suspicion = suspicion(now);
            let report = FailureReport {
                refused,
                probed,
                ..FailureReport::default()
            };
            let at = now + Duration::from_millis(report_after);
            for by in ["a", "b", "c"] {
                assert!(suspicion.add_report(at, &name(by), &report, &QUORUMS));
            }
            let after_confirmations = Duration::from_secs(4);
            let expected = Duration::from_millis(expected).min(after_confirmations);
            assert_eq!(suspicion.deadline - now, expected);
        }
    }
}
