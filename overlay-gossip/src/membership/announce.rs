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
    /// Queues the message that this node is alive.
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
        // The other members have removed the records of the generation that left.
        self.tables.start_new_generation(now);
    }

    /// Announces that this node leaves.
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

    /// Announces that this node is alive, with a higher incarnation than the report that it is not.
    pub(super) fn refute(&mut self, now: Instant, reported_incarnation: u32, by: &NodeName) {
        let Some(entry) = self.members.local() else {
            return;
        };
        if self.config.breaks(ProtocolRule::RefuteSuspicion) {
            return;
        }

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

        // Lifeguard: a suspicion of this node is a sign that it is slow itself.
        self.health.degrade(1);
        self.stats.refutations += 1;

        // The refutation must reach the others before their suspicion times out.
        match self.members.local() {
            Some(entry) if self.config.anti_entropy => {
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

    /// If a member still sends a report that this node has refuted, it has not received the
    /// refutation: sends it again.
    pub(super) fn repeat_refutation(
        &mut self,
        now: Instant,
        from: SocketAddr,
        report: &FailureReport<'_>,
    ) {
        if report.node != self.config.name.as_str() || !self.config.anti_entropy {
            return;
        }
        let Some(member) = self.members.local().map(|entry| Arc::clone(&entry.member)) else {
            return;
        };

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

    /// Another node has this node's name, or repeats a message of an earlier run of this node,
    /// which must be replaced.
    pub(super) fn on_alive_self(&mut self, now: Instant, alive: &Alive<'_>, addr: SocketAddr) {
        let Some(entry) = self.members.local() else {
            return;
        };
        let member = &entry.member;
        if self.leave_state != LeaveState::Member || alive.incarnation < member.incarnation {
            return;
        }

        if addr != member.addr {
            let event = Event::NameConflict {
                name: member.name.clone(),
                known: member.addr,
                claimed: addr,
            };
            self.event(event);
            return;
        }

        // This node's own gossip comes back, too. Anything else is from an earlier run.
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
