//! Records a member's new context, usually its address, in the log.
//!
//! Requests carry their sender's context, but only those who receive one learn it, and only in memory. Followers
//! hardly talk to each other, so after the leader's failure they would look for each other at their old addresses.

use super::Consensus;
use super::forward::Requester;
use crate::MemberId;
use crate::wire::{Traffic, encode_moved};

impl Consensus {
    /// Asks for [`Config::context`](crate::Config::context) to be recorded, until the log has it. Called on every tick.
    pub(super) fn announce_context(&mut self) {
        let id = self.config.id;
        let (Some(current), Some(recorded)) =
            (&self.config.context, self.membership.members.get(&id))
        else {
            return;
        };
        if current == recorded || self.ticks < self.next_announcement {
            return;
        }

        let context = current.clone();
        self.next_announcement = self.ticks + u64::from(self.config.election_ticks);

        if self.engine.raft.leader_id != raft::INVALID_ID {
            self.forward_context(Requester::MovedMember, id, context);
            return;
        }

        // The leader may be looking for us at the old address, and may itself have moved while we were down.
        // Any member that we can still reach will pass the news on.
        let others: Vec<MemberId> = self
            .membership
            .members
            .keys()
            .copied()
            .filter(|other| *other != id)
            .collect();
        for other in others {
            self.send(
                other,
                encode_moved(self.header(other), &context),
                Traffic::Other,
            );
        }
    }
}
