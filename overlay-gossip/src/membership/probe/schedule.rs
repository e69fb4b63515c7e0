//! Chooses whom to probe next. After each full round, expired members are removed and the order is
//! reshuffled.

use std::time::Instant;

use crate::membership::Membership;
use crate::{MemberState, NodeName};

impl Membership {
    pub(super) fn next_probe_target(&mut self, now: Instant) -> Option<NodeName> {
        for _ in 0..=self.members.len() {
            let Some(entry) = self.members.in_probe_order(self.probes.position) else {
                // The round is over. The next one starts, unless there is no other member.
                self.probes.position = 0;
                self.remove_expired_members(now);
                self.members.shuffle_probe_order(&mut self.rng);
                self.members.in_probe_order(0)?;
                continue;
            };

            self.probes.position += 1;
            if entry.member.state.is_up() {
                return Some(entry.member.name.clone());
            }
        }

        None
    }

    fn remove_expired_members(&mut self, now: Instant) {
        let tick = self.members.tick(now);
        let left_retention = self
            .config
            .tuning
            .tombstone_retention
            .max(self.config.gossip_to_the_dead_time);

        // Invented members soon die, and must not keep real ones out for a day.
        let mut dead_retention = self.config.dead_retention;
        if self.is_member_list_full() {
            dead_retention = dead_retention.min(left_retention);
        }

        let mut expired = Vec::new();
        for entry in self.members.iter() {
            let retention = match entry.member.state {
                MemberState::Alive | MemberState::Suspect => continue,
                MemberState::Dead => dead_retention,
                MemberState::Left => left_retention,
            };
            let is_local = entry.member.name == self.config.name;
            if !is_local && tick.since(entry.state_changed()) > retention {
                expired.push(entry.member.name.clone());
            }
        }

        for name in expired {
            self.remove_member(&name);
        }
    }

    /// Removes a member and its records.
    pub(in crate::membership) fn remove_member(&mut self, name: &NodeName) {
        self.members.remove(name);
        self.members_changed = true;
        self.tables.remove_owner(name);
    }
}
