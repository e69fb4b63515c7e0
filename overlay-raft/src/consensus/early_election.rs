//! Elections without the election timeout, because the leader's process has ended.

use raft::{INVALID_ID, StateRole};

use super::Consensus;
use crate::MemberId;

/// Elections that this member starts until there is a leader. All times are ticks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EarlyElection {
    next: u64,
    /// Time between two attempts: in each tick, another voter tries it.
    interval: u64,
    /// Later, the election timeout applies again.
    end: u64,
}

impl Consensus {
    /// If the leader has ended, this member forgets it, so that it votes for another one at once.
    pub(crate) fn replace_ended_leader(&mut self, ended: MemberId) {
        let engine = &mut self.engine.raft;
        if engine.state != StateRole::Follower || engine.leader_id != ended.get() {
            return;
        }
        engine.become_follower(engine.term, INVALID_ID);
        let voters: Vec<MemberId> = self.membership.voters().filter(|voter| *voter != ended).collect();
        let position = (1..).zip(&voters).find(|(_, voter)| **voter == self.config.id);
        self.early_election = position.map(|(position, _)| EarlyElection {
            next: self.ticks + position,
            interval: u64::try_from(voters.len()).unwrap_or(u64::MAX),
            end: self.ticks + u64::from(self.config.election_ticks),
        });
    }

    /// Starts an election if it is this member's turn. Returns whether it did.
    pub(crate) fn start_early_election(&mut self) -> bool {
        let Some(election) = &mut self.early_election else { return false };
        if self.engine.raft.leader_id != INVALID_ID || self.ticks > election.end {
            self.early_election = None;
            return false;
        }
        if self.ticks < election.next {
            return false;
        }
        election.next = self.ticks + election.interval;
        self.engine.raft.promotable() && self.engine.campaign().is_ok()
    }
}
