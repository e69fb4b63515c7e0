//! Applies alive, suspect and dead messages to the member list.
//!
//! These are SWIM's precedence rules: a higher incarnation always wins, and only the member itself
//! may increment it. At the same incarnation, suspect overrides alive, and dead overrides both.

use std::sync::Arc;
use std::time::Instant;

use super::broadcast::MemberUpdate;
use super::suspicion::{Quorums, Suspicion, SuspicionTimeouts};
use super::{LeaveState, Membership};
use crate::config::ProtocolRule;
use crate::wire::message::{Alive, FailureReport};
use crate::{Event, Evidence, Member, MemberState, Metadata, NodeName};

impl Membership {
    pub(super) fn on_alive(&mut self, now: Instant, alive: &Alive<'_>) {
        let addr = alive.socket_addr(self.config.advertise.port());
        let (Some(addr), Some(versions)) = (addr, alive.versions) else {
            self.stats.ignored += 1;
            return;
        };

        // Most gossip is a duplicate, so filter that out before allocating anything.
        let entry = self.members.get(alive.node);
        if let Some(entry) = entry
            && entry.member.addr == addr
            && self.is_outdated(&entry.member, alive.incarnation)
        {
            if alive.node == self.config.name.as_str() {
                self.on_alive_self(now, alive, addr);
            }
            return;
        }

        let name = match entry {
            Some(entry) => Ok(entry.member.name.clone()),
            None => NodeName::new(alive.node),
        };
        let metadata = Metadata::try_from(alive.metadata.unwrap_or_default());
        let (Ok(name), Ok(metadata), true) = (name, metadata, versions.is_valid()) else {
            self.stats.ignored += 1;
            return;
        };

        if name == self.config.name {
            self.on_alive_self(now, alive, addr);
            return;
        }

        let new = Member {
            name,
            addr,
            state: MemberState::Alive,
            incarnation: alive.incarnation,
            metadata,
            versions,
        };
        let Some(entry) = entry else {
            if self.is_member_list_full() {
                self.stats.ignored += 1;
            } else {
                self.accept_alive(now, new, None);
            }
            return;
        };

        let old = Arc::clone(&entry.member);
        if old.addr == addr {
            self.accept_alive(now, new, Some(old));
            return;
        }

        // A node at a different address may take over the name only once its holder is gone.
        let time_in_state = self.members.tick(now).since(entry.state_changed());
        let is_free = match old.state {
            MemberState::Left => true,
            MemberState::Dead => time_in_state >= self.config.dead_reclaim_time,
            MemberState::Alive | MemberState::Suspect => false,
        };
        if is_free {
            self.move_member(now, old, new);
        } else if new.incarnation >= old.incarnation {
            self.on_name_conflict(now, &old, new);
        }
    }

    pub(super) fn on_suspect(&mut self, now: Instant, report: &FailureReport<'_>) {
        let Some(entry) = self.members.get(report.node) else {
            return;
        };
        if report.incarnation < entry.member.incarnation || !entry.member.state.is_up() {
            return;
        }

        let quorums = self.quorums();
        let suspicion = self.suspicions.get(report.node);
        if suspicion.is_some_and(|suspicion| suspicion.is_known(report, &quorums)) {
            return;
        }

        let is_suspect = suspicion.is_some();
        let member = Arc::clone(&entry.member);
        let Some(by) = self.shared_name(report.from) else {
            return;
        };

        // The suspicion is about us. Refute it, unless we are leaving anyway.
        if member.name == self.config.name {
            if self.leave_state == LeaveState::Member {
                self.refute(now, report.incarnation, &by);
            }
            return;
        }

        if !is_suspect {
            self.start_suspicion(now, &member, by, report, &quorums);
            return;
        }

        // A report is gossiped only if it adds evidence, so confirmations cannot flood the cluster.
        let is_new = self
            .suspicions
            .add_report(now, &member.name, &by, report, &quorums);
        if is_new {
            self.gossip_suspicion(&member.name, &by, report);
        }
    }

    /// Handles the first report about a member that was alive.
    fn start_suspicion(
        &mut self,
        now: Instant,
        member: &Member,
        by: NodeName,
        report: &FailureReport<'_>,
        quorums: &Quorums,
    ) {
        let name = &member.name;
        let timeouts = SuspicionTimeouts::new(self.members.up(), &self.config);
        let mut suspicion = Suspicion::new(now, by.clone(), timeouts);
        suspicion.add_report(now, &by, report, quorums);
        #[cfg(feature = "tracing")]
        if self.log_limit.allows_line() {
            super::log::suspected(&self.config.name, member, &suspicion);
        }

        let suspect = Member {
            state: MemberState::Suspect,
            incarnation: report.incarnation,
            ..member.clone()
        };
        self.update_member(now, suspect);
        self.suspicions.insert(name.clone(), suspicion);

        // The sooner the suspect learns of it, the more time it has to refute.
        self.gossip_suspicion(name, &by, report);
        self.advance_gossip(now);

        let is_own = by == self.config.name;
        self.event(Event::MemberSuspect {
            name: name.clone(),
            by,
        });

        // Check for ourselves, so that confirmations arrive sooner than regular probes would bring
        // them.
        if !is_own {
            self.verify_suspicion(now, name, report.refused);
        }
    }

    fn gossip_suspicion(&mut self, name: &NodeName, by: &NodeName, report: &FailureReport<'_>) {
        let update = MemberUpdate::Suspect {
            incarnation: report.incarnation,
            by: by.clone(),
            refused: report.refused,
            probed: report.probed,
        };
        self.broadcasts.add_suspicion(name, by, update);
    }

    /// Handles a dead message. A member that reports its own death is leaving gracefully.
    pub(super) fn on_dead(&mut self, now: Instant, report: &FailureReport<'_>) {
        // Most reports are duplicates, so filter those out before allocating anything.
        let Some(member) = self.members.member(report.node) else {
            return;
        };
        if report.incarnation < member.incarnation || member.state == MemberState::Left {
            return;
        }

        if let Some(by) = self.shared_name(report.from) {
            self.declare_dead(now, report, Evidence::Reported { by });
        }
    }

    pub(super) fn declare_dead(
        &mut self,
        now: Instant,
        report: &FailureReport<'_>,
        evidence: Evidence,
    ) {
        let Some(entry) = self.members.get(report.node) else {
            return;
        };
        if report.incarnation < entry.member.incarnation {
            return;
        }

        let member = Arc::clone(&entry.member);
        let leaves = report.node == report.from;
        #[cfg(feature = "serf")]
        let leaves = leaves || self.has_announced_leave(&member.name);
        let is_new = match member.state {
            MemberState::Alive | MemberState::Suspect => true,
            // A member's leave message may arrive after we have already declared it dead.
            MemberState::Dead => leaves,
            MemberState::Left => false,
        };
        if !is_new {
            return;
        }
        let Some(by) = self.shared_name(report.from) else {
            return;
        };

        let name = member.name.clone();

        // A node that is still a member refutes its own death. A leaving node accepts it.
        let is_local = name == self.config.name;
        if is_local
            && self.leave_state == LeaveState::Member
            && !self.config.breaks(ProtocolRule::RefuteDeath)
        {
            self.refute(now, report.incarnation, &by);
            return;
        }

        #[cfg(feature = "tracing")]
        if !leaves && self.log_limit.allows_line() {
            super::log::dead(
                &self.config.name,
                now,
                &member,
                &evidence,
                self.suspicions.get(report.node),
            );
        }

        self.suspicions.remove(&name);
        let incarnation = report.incarnation;
        self.broadcasts
            .replace(&name, MemberUpdate::Dead { incarnation, by });

        let state = if leaves {
            MemberState::Left
        } else {
            MemberState::Dead
        };
        let down = Member {
            state,
            incarnation,
            ..Member::clone(&member)
        };
        self.update_member(now, down);
        if is_local {
            return;
        }

        if leaves {
            self.event(Event::MemberLeft { name: name.clone() });
        } else {
            self.event(Event::MemberDead {
                name: name.clone(),
                evidence,
            });
        }

        // The member may have restarted at another address.
        self.transfer_name(now, &name);
    }

    /// Marks a member as alive and gossips the news. `old` is its previous entry, if any.
    pub(super) fn accept_alive(&mut self, now: Instant, new: Member, old: Option<Arc<Member>>) {
        let name = new.name.clone();
        let addr = new.addr;

        #[cfg(feature = "tracing")]
        if let Some(suspicion) = self.suspicions.get(name.as_str())
            && self.log_limit.allows_line()
        {
            super::log::refuted(&self.config.name, now, &new, suspicion);
        }

        // Many concurrent suspicions that turn out to be false point to an overloaded cluster. Each
        // one creates work for every member and so provokes more, unless we back off.
        if self.suspicions.remove(&name).is_some() && self.suspicions.len() >= MANY_SUSPICIONS {
            self.health.degrade(1);
        }

        let old_addr = old.as_ref().map(|old| old.addr);
        let old_state = old.as_ref().map(|old| old.state);
        let is_updated = old
            .as_ref()
            .is_none_or(|old| old.metadata != new.metadata || old.versions != new.versions);
        self.update_member(now, new);

        if let Some(entry) = self.members.get(name.as_str()) {
            let update = MemberUpdate::Alive(Arc::clone(&entry.member));
            // A refutation may overtake its suspicion, and then changes nothing but the incarnation.
            let is_refutation = matches!(old_state, Some(MemberState::Suspect | MemberState::Dead))
                || (old_state == Some(MemberState::Alive) && !is_updated);
            if self.config.breaks(ProtocolRule::ReplaceOlderBroadcasts) {
                self.broadcasts.push_without_replacing(&name, update);
            } else if self.config.tuning.anti_entropy && is_refutation {
                self.broadcasts.replace_urgently(&name, update);
            } else {
                self.broadcasts.replace(&name, update);
            }
        }

        if let Some(old_addr) = old_addr
            && old_addr != addr
        {
            self.event(Event::AddrChanged {
                name: name.clone(),
                old_addr,
                addr,
            });
        }

        // `MemberUp` already makes the application read the member, so it needs no `MemberUpdated`.
        match old_state {
            None | Some(MemberState::Dead | MemberState::Left) => {
                self.event(Event::MemberUp { name, addr });
                return;
            }
            Some(MemberState::Suspect) => {
                self.event(Event::SuspicionRefuted { name: name.clone() })
            }
            Some(MemberState::Alive) => {}
        }
        if is_updated {
            self.event(Event::MemberUpdated { name, addr });
        }
    }

    /// Updates the member list and notifies the tables and the TCP monitors.
    pub(super) fn update_member(&mut self, now: Instant, member: Member) {
        let name = member.name.clone();
        let state = member.state;
        let old_state = self.members.member(name.as_str()).map(|old| old.state);
        self.members.update(now, Arc::new(member), &mut self.rng);
        self.members_changed = true;

        if old_state.is_none_or(|old| old.is_up() != state.is_up()) {
            if state.is_up() {
                self.consider_monitoring(now, &name);
            } else {
                self.stop_monitoring(&name);
            }
        }

        if old_state != Some(state) {
            // A suspect is still up, so neither a suspicion nor its end changes any record.
            let stays_up = state.is_up() && old_state.is_some_and(MemberState::is_up);
            if !stays_up {
                self.tables.on_owner_state(now, &name, state, &self.members);
            }
            #[cfg(feature = "serf")]
            if state == MemberState::Alive
                && old_state != Some(MemberState::Suspect)
                && let Some(serf) = &mut self.serf
            {
                serf.on_member_up(&name);
            }
        }
    }

    /// Whether an alive message from the member's known address says nothing new.
    fn is_outdated(&self, known: &Member, incarnation: u32) -> bool {
        if known.state == MemberState::Dead
            && self
                .config
                .breaks(ProtocolRule::ReviveOnlyWithNewerIncarnation)
        {
            return false;
        }

        // An incarnation of `u32::MAX` cannot be incremented, so a suspicion at that value could
        // never be refuted. Let the alive message win the tie instead.
        let is_refutation = incarnation == u32::MAX
            && known.incarnation == u32::MAX
            && matches!(known.state, MemberState::Suspect | MemberState::Dead);
        incarnation <= known.incarnation && !is_refutation
    }

    /// Converts a string to a name, reusing the member's existing allocation if possible.
    fn shared_name(&self, name: &str) -> Option<NodeName> {
        match self.members.get(name) {
            Some(entry) => Some(entry.member.name.clone()),
            None => NodeName::new(name).ok(),
        }
    }
}

/// It is rare for this many members to really fail at the same time.
const MANY_SUSPICIONS: usize = 4;
