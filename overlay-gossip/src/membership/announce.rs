//! What this node gossips about itself.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use super::broadcast::{MemberUpdate, emit_alive};
use super::{LeaveState, Membership};
use crate::config::ProtocolRule;
use crate::wire::message::{Alive, FailureReport};
use crate::{Event, Evidence, Member, MemberState, NodeName};

impl Membership {
    /// Queues an alive message for this node.
    pub(super) fn announce(&mut self) {
        if let Some(entry) = self.members.local() {
            let update = MemberUpdate::Alive(Arc::clone(&entry.member));
            self.broadcasts.replace(&self.config.name, update);
        }
    }

    /// Announces new metadata.
    pub(super) fn announce_metadata(&mut self, now: Instant) {
        let metadata = self.config.metadata.clone();
        self.update_local(now, |member| member.metadata = metadata);
        self.announce();
    }

    /// Returns to the cluster after having left.
    pub(super) fn rejoin(&mut self, now: Instant) {
        self.update_local(now, |member| member.state = MemberState::Alive);
        self.announce();
        // The others discarded our records when we left, so republish them under a new generation.
        self.tables.start_new_generation(now);
    }

    /// Announces that this node is leaving.
    pub(super) fn announce_leave(&mut self, now: Instant) {
        let by = self.config.name.clone();
        let incarnation = self
            .members
            .local()
            .map_or(0, |entry| entry.member.incarnation);

        // On the wire, a leave is a member's report of its own death.
        let report = FailureReport::new(incarnation, by.as_str(), by.as_str());
        self.declare_dead(now, &report, Evidence::Reported { by: by.clone() });
        self.next_gossip = now;
    }

    /// Refutes a report that this node is suspect or dead by announcing a higher incarnation.
    pub(super) fn refute(&mut self, now: Instant, reported_incarnation: u32, by: &NodeName) {
        let Some(entry) = self.members.local() else {
            return;
        };
        if self.config.breaks(ProtocolRule::RefuteSuspicion) {
            return;
        }

        // The report may refer to a previous run with a higher incarnation, so exceed that as well as our own.
        let mut incarnation = entry
            .member
            .incarnation
            .max(reported_incarnation)
            .saturating_add(1);
        if self.config.breaks(ProtocolRule::RaiseIncarnation) {
            incarnation = reported_incarnation.saturating_sub(1);
        }

        let member = Member {
            incarnation,
            state: MemberState::Alive,
            ..Member::clone(&entry.member)
        };
        self.update_member(now, member);

        // Lifeguard treats being suspected as a sign that this node is running slowly.
        self.health.degrade(1);
        self.stats.refutations += 1;

        // The refutation must reach the others before their suspicion times out.
        match self.members.local() {
            Some(entry) if self.config.tuning.anti_entropy => {
                let update = MemberUpdate::Alive(Arc::clone(&entry.member));
                self.broadcasts.replace_urgently(&self.config.name, update);
            }
            _ => self.announce(),
        }

        self.advance_gossip(now);
        self.event(Event::SelfSuspected {
            by: by.clone(),
            incarnation,
        });
    }

    /// Resends our refutation directly to a member that evidently missed it, because it is still
    /// spreading the old report.
    pub(super) fn repeat_refutation(
        &mut self,
        now: Instant,
        from: SocketAddr,
        report: &FailureReport<'_>,
    ) {
        if report.node != self.config.name.as_str() || !self.config.tuning.anti_entropy {
            return;
        }
        let Some(member) = self.members.local().map(|entry| Arc::clone(&entry.member)) else {
            return;
        };

        // Reply only to known members, so that a forged source cannot direct our replies at an arbitrary host.
        let is_refuted = report.incarnation < member.incarnation;

        let is_from_member = self.members.by_addr(from).is_some();
        if !is_refuted || !is_from_member || self.leave_state != LeaveState::Member {
            return;
        }

        if self.may_reply(now) {
            let mut message = Vec::with_capacity(128);
            emit_alive(&member, &mut message);
            self.transmit(from, &message, false);
        }
    }

    /// Handles an alive message bearing our own name. It may be an echo of our gossip, a leftover
    /// from before a restart that we must supersede, or another node using the same name.
    pub(super) fn on_alive_self(&mut self, now: Instant, alive: &Alive<'_>, addr: SocketAddr) {
        let Some(entry) = self.members.local() else {
            return;
        };
        let member = &entry.member;
        if self.leave_state != LeaveState::Member || alive.incarnation < member.incarnation {
            return;
        }

        // A different address means a different node. Refuting it would start an endless race of incarnations.
        if addr != member.addr {
            let event = Event::NameConflict {
                name: member.name.clone(),
                known: member.addr,
                claimed: addr,
            };
            self.event(event);
            return;
        }

        // Ignore an exact echo of our own gossip. Anything else is from a previous run.
        let is_same = *alive.metadata.unwrap_or_default() == *member.metadata
            && alive.versions == Some(member.versions);
        if alive.incarnation > member.incarnation || !is_same {
            let by = member.name.clone();
            self.refute(now, alive.incarnation, &by);
        }
    }

    /// Changes this node's entry and raises its incarnation.
    fn update_local(&mut self, now: Instant, change: impl FnOnce(&mut Member)) {
        let Some(entry) = self.members.local() else {
            return;
        };

        let mut member = Member::clone(&entry.member);
        member.incarnation = member.incarnation.saturating_add(1);
        change(&mut member);
        self.update_member(now, member);
    }
}
