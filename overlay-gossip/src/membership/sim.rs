//! What the simulator needs beside the public functions.

use std::sync::Arc;
use std::time::Instant;

use super::Membership;
use crate::{Member, MemberState};

impl Membership {
    /// Adds members without messages and events.
    pub(crate) fn preload(&mut self, now: Instant, members: &[Arc<Member>]) {
        self.members
            .reserve(members.len().min(self.config.max_members));
        for member in members {
            let has_room = self.members.len() < self.config.max_members;
            if has_room && self.members.get(member.name.as_str()).is_none() {
                self.members.update(now, Arc::clone(member), &mut self.rng);
            }
        }
        self.members_changed = true;
        self.monitors.is_incomplete = true;
    }

    /// Uses this allocation for the member wherever its content is the same: simulated nodes share
    /// memory.
    pub(crate) fn intern(&mut self, member: &Arc<Member>) {
        self.members.intern(member);
        self.broadcasts.intern(member);
    }

    pub(crate) fn queued_broadcasts(&self) -> usize {
        self.broadcasts.len()
    }

    /// Whether several messages about the state of one member are queued.
    pub(crate) fn has_contradictory_broadcasts(&self) -> bool {
        self.broadcasts.is_contradictory()
    }

    pub(crate) fn member_count(&self) -> usize {
        self.members.len()
    }

    /// Incarnation and state of this node.
    pub(crate) fn local_state(&self) -> (u32, MemberState) {
        let local = self.members.local();
        local.map_or((0, MemberState::Dead), |entry| {
            (entry.member.incarnation, entry.member.state)
        })
    }
}
