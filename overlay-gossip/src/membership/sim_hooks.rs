//! Hooks for the simulator in `dev/gossip-tools`. This is not a stable interface.

use std::sync::Arc;
use std::time::Instant;

use super::Membership;
use crate::Member;

#[doc(hidden)]
impl Membership {
    /// Adds members without messages and events.
    pub fn preload(&mut self, now: Instant, members: &[Arc<Member>]) {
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
    pub fn intern(&mut self, member: &Arc<Member>) {
        self.members.intern(member);
        self.broadcasts.intern(member);
    }

    /// Whether several messages about the state of one member are queued.
    pub fn has_contradictory_broadcasts(&self) -> bool {
        self.broadcasts.is_contradictory()
    }

    /// The number of members in any state, without the sorting of [`members`](Self::members).
    pub fn member_count(&self) -> usize {
        self.members.len()
    }
}
