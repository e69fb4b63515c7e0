//! Fast failover: replaces a leader that has exited or gone silent without waiting for the election
//! timeout.

use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_ID, StateRole};

use super::Consensus;
use crate::MemberId;

/// This member's schedule for campaigning until a leader emerges. All times are in ticks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EarlyElection {
    next: u64,
    /// The time between our attempts. Voters take turns, one per tick.
    interval: u64,
    /// The term after the last attempt.
    term: u64,
    /// When to give up and fall back to the normal election timeout.
    end: u64,
}

/// Tracks how regularly we hear from the leader. All times are in ticks.
#[derive(Debug, Default)]
pub(crate) struct LeaderContact {
    /// The last message from the most recent leader.
    last: Option<Heard>,
    /// The last message from the previous leader. If we hear from it again, it was merely slow and
    /// we should wait longer in future.
    replaced: Option<Heard>,
    /// The longest recent gap between two messages from a leader.
    longest_gap: u64,
    longest_gap_at: u64,
}

#[derive(Clone, Copy, Debug)]
struct Heard {
    term: u64,
    at: u64,
}

impl LeaderContact {
    fn recent_gap(&self, now: u64) -> u64 {
        if now - self.longest_gap_at < GAP_MEMORY_TICKS {
            self.longest_gap
        } else {
            0
        }
    }
}

impl Consensus {
    /// Records the arrival time of a message if it came from a leader.
    pub(crate) fn record_leader_message(&mut self, message: &Message) {
        let kinds = [
            MessageType::MsgHeartbeat,
            MessageType::MsgAppend,
            MessageType::MsgSnapshot,
        ];
        if kinds.contains(&message.get_msg_type()) {
            self.record_leader_contact(message.term);
        }
    }

    /// Records a sign of life from the leader of `term`.
    pub(crate) fn record_leader_contact(&mut self, term: u64) {
        // A gap of more than two election timeouts is an outage rather than a delay, so do not learn from it.
        let max_delay = u64::from(self.config.election_ticks) * 2;
        let contact = &mut self.leader_contact;
        let last = [contact.last, contact.replaced]
            .into_iter()
            .flatten()
            .find(|last| last.term == term);
        let gap = last.map_or(0, |last| self.ticks - last.at);
        if gap <= max_delay && gap >= contact.recent_gap(self.ticks) {
            contact.longest_gap = gap;
            contact.longest_gap_at = self.ticks;
        }

        let heard = Some(Heard {
            term,
            at: self.ticks,
        });

        // A message from an older term comes from the replaced leader. Its gap was recorded above and must only be
        // counted once.
        match contact.last {
            Some(last) if last.term > term => contact.replaced = None,
            Some(last) if last.term < term => {
                contact.replaced = Some(last);
                contact.last = heard;
            }
            Some(_) | None => contact.last = heard,
        }
    }

    /// Gives up on a leader that has been silent for too long, provided that the remaining voters
    /// can form a quorum.
    pub(crate) fn suspect_silent_leader(&mut self) {
        let engine = &self.engine.raft;
        let contact = &self.leader_contact;
        let Some(leader) = MemberId::from_engine(engine.leader_id) else {
            return;
        };
        let Some(last) = contact.last.filter(|last| last.term == engine.term) else {
            return;
        };

        // Wait longer if a leader has recently been slow, so that a congested link does not cause elections.
        let gap = contact
            .recent_gap(self.ticks)
            .max(self.config.heartbeat_ticks.into());
        let timeout = u64::from(self.config.suspicion_ticks).max(gap * 2);

        let is_silent = self.ticks - last.at >= timeout;
        let is_before_election_timeout = timeout < u64::from(self.config.election_ticks);
        let others_have_quorum = self.membership.voters().count() > 2;
        if is_silent && is_before_election_timeout && others_have_quorum {
            self.replace_leader(leader, self.ticks);
        }
    }

    /// Stops following the leader `ended`, so that we are free to vote for a replacement
    /// immediately. The first remaining voter campaigns at tick `start`.
    pub(crate) fn replace_leader(&mut self, ended: MemberId, start: u64) {
        let engine = &mut self.engine.raft;
        if engine.state != StateRole::Follower || engine.leader_id != ended.get() {
            return;
        }

        engine.become_follower(engine.term, INVALID_ID);
        let term = engine.term;

        // Take turns in id order to avoid a split vote.
        let voters: Vec<MemberId> = self
            .membership
            .voters()
            .filter(|voter| *voter != ended)
            .collect();
        let position = (0..)
            .zip(&voters)
            .find(|(_, voter)| **voter == self.config.id);
        self.early_election = position.map(|(position, _)| EarlyElection {
            next: start + position,
            interval: u64::try_from(voters.len()).unwrap_or(u64::MAX),
            term,
            end: self.ticks + u64::from(self.config.election_ticks),
        });
    }

    /// Starts an election if it is this member's turn. Returns whether it did.
    pub(crate) fn start_early_election(&mut self) -> bool {
        let Some(election) = &mut self.early_election else {
            return false;
        };
        if self.engine.raft.leader_id != INVALID_ID || self.ticks > election.end {
            self.early_election = None;
            return false;
        }

        if self.engine.raft.term > election.term {
            // The term advanced, so someone has won a pre-vote. Their election needs two disk
            // writes, which may take longer than our interval, so back off rather than disrupt it.
            election.term = self.engine.raft.term;
            election.interval = election.interval.saturating_mul(2);
            election.next = election
                .next
                .max(self.ticks)
                .saturating_add(election.interval);
        }

        if self.ticks < election.next {
            return false;
        }

        // Schedule the next attempt for after all other voters have had their turn.
        election.next = self.ticks + election.interval;
        self.engine.raft.promotable() && self.engine.campaign().is_ok()
    }
}

/// How long followers remember a delay and allow the leader extra time because of it.
const GAP_MEMORY_TICKS: u64 = 3000;
