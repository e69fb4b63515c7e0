//! Suspecting members, and declaring suspects dead.

use std::time::{Duration, Instant};

use super::Membership;
use super::suspicion::{Quorums, Suspicion};
use crate::NodeName;
use crate::wire::message::{FailureReport, Message};

/// Why this node suspects a member.
#[derive(Clone, Copy, Debug)]
pub(super) enum SuspicionReason {
    /// Its host refused a connection, or closed one that stays open while the process runs.
    ConnectionRefused,
    /// It did not reply to pings over UDP or, if `tried_tcp`, over UDP and TCP.
    NoReply { tried_tcp: bool },
}

impl Membership {
    /// Suspects a member, or confirms the suspicion of others.
    pub(super) fn suspect(&mut self, now: Instant, name: &NodeName, failure: SuspicionReason) {
        let Some(entry) = self.members.get(name.as_str()) else {
            return;
        };
        if *name == self.config.name {
            return;
        }

        let local_name = self.config.name.clone();
        let report = FailureReport {
            incarnation: entry.member.incarnation,
            node: name.as_str(),
            from: local_name.as_str(),
            refused: matches!(failure, SuspicionReason::ConnectionRefused),
            probed: matches!(failure, SuspicionReason::NoReply { tried_tcp: true }),
        };
        self.on_suspect(now, &report);
    }

    /// Declares suspects dead once their timeout has expired.
    pub(super) fn run_suspicions(&mut self, now: Instant) {
        while let Some((deadline, name)) = self.suspicions.next().cloned() {
            if deadline > now {
                return;
            }

            if self.was_paused(now, deadline) {
                // We were paused, so a refutation may be waiting unread.
                self.suspicions
                    .postpone(&name, now + self.config.probe_interval * 2);
                continue;
            }

            // The suspicion and its refutation both have to cross the suspect's link.
            if let Some(suspicion) = self.suspicions.get(name.as_str())
                && let Some(addr) = self.members.addr_of(name.as_str())
            {
                let earliest = suspicion.started + self.link_allowance(addr) * 2;
                if now < earliest {
                    self.suspicions.postpone(&name, earliest);
                    continue;
                }
            }

            // Never defer beyond the timeout that an unconfirmed suspicion would have had.
            let Some(latest) = self
                .suspicions
                .get(name.as_str())
                .map(Suspicion::latest_deadline)
            else {
                return;
            };
            if let Some(delay) = self.defer_verdict(now, &name)
                && now < latest
            {
                self.suspicions.postpone(&name, latest.min(now + delay));
                continue;
            }

            let quorums = self.quorums();
            let Some(suspicion) = self.suspicions.get(name.as_str()) else {
                return;
            };
            let evidence = suspicion.evidence(&quorums);
            let incarnation = self
                .members
                .member(name.as_str())
                .map_or(0, |member| member.incarnation);
            let local_name = self.config.name.clone();
            let report = FailureReport::new(incarnation, name.as_str(), local_name.as_str());
            self.notify_dead_member(&report);
            self.declare_dead(now, &report, evidence);
        }
    }

    /// The quorums in a cluster of the current size.
    pub(super) fn quorums(&self) -> Quorums {
        // A small cluster could never reach the configured quorums, so cap them at the number of
        // members that can report, which is everyone but the suspect.
        let other_members = self.members.up().saturating_sub(1);
        Quorums {
            refusals: self.config.tuning.refusal_quorum.min(other_members).max(1),
            refusal_timeout: self.config.tuning.refusal_timeout,
            probe_failures: self.config.tuning.probe_failure_quorum.min(other_members),
            probe_failure_timeout: self.config.tuning.probe_failure_timeout * self.health.factor(),
        }
    }

    /// Returns how much longer to wait if there is reason to doubt that an expired suspect is dead.
    fn defer_verdict(&mut self, now: Instant, name: &NodeName) -> Option<Duration> {
        if !self.config.tuning.detect_isolation {
            return None;
        }

        // A suspect that we still hear from is not dead, and if we were cut off ourselves we may
        // have missed its refutation.
        let interval = self.config.probe_interval;
        let is_active = self.members.has_received_within(now, name, interval);
        let is_connected = self.is_connected(now);
        let suspicion = self.suspicions.get_mut(name)?;
        if is_active || !is_connected {
            suspicion.final_checks = 0;
            return Some(interval / 2);
        }

        // If our own health is poor the fault may be ours, so ping the suspect again first.
        if suspicion.final_checks >= MAX_FINAL_CHECKS || self.health.score() == 0 {
            return None;
        }
        suspicion.final_checks += 1;
        self.probe_out_of_turn(now, name, super::MIN_PROBE_TIMEOUT);
        Some(interval * 3 / 4 * self.health.factor())
    }

    /// If our own health is poor, tells the member directly that we are declaring it dead, so that
    /// it can refute before the news spreads.
    fn notify_dead_member(&mut self, report: &FailureReport<'_>) {
        let Some(to) = self.members.addr_of(report.node) else {
            return;
        };
        if self.config.tuning.detect_isolation && self.health.score() > 0 {
            self.transmit(to, &Message::Dead(*report).to_vec(), false);
        }
    }
}

/// How many extra pings a suspect may be sent after its deadline.
const MAX_FINAL_CHECKS: u32 = 2;
