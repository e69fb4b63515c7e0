//! Elections with slow disks. A vote takes a write, which can take longer than any timeout.
//!
//! After its timeout, a candidate asks for pre-votes for the next term, but it stays in its own.
//! The votes of that term are still valid, so it counts them whenever they arrive.

use std::collections::BTreeSet;

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::Consensus;

/// An election that this member has started, and that has no result yet.
#[derive(Debug)]
pub(crate) struct Candidacy {
    term: u64,
    /// The members that have voted for this one, including itself.
    votes: BTreeSet<u64>,
}

impl Consensus {
    /// Called before each step that can change the role of a candidate.
    pub(crate) fn track_candidacy(&mut self) {
        let engine = &self.engine.raft;
        self.candidacy.take_if(|known| known.term != engine.term);

        match engine.state {
            StateRole::Candidate if self.candidacy.is_none() => {
                self.candidacy = Some(Candidacy {
                    term: engine.term,
                    votes: BTreeSet::from([engine.id]),
                });
            }
            StateRole::Candidate | StateRole::PreCandidate => {}
            StateRole::Follower | StateRole::Leader => self.candidacy = None,
        }
    }

    /// If the message is a vote for this member, prepares the engine to count it.
    pub(crate) fn record_vote(&mut self, message: &Message) {
        self.track_candidacy();
        let Some(candidacy) = &mut self.candidacy else {
            return;
        };
        let is_vote = message.get_msg_type() == MessageType::MsgRequestVoteResponse;
        if !is_vote || message.reject || message.term != candidacy.term {
            return;
        }

        // This member has followed no leader since it asked for the votes, so its log is the one
        // that the voters have judged.
        let engine = &mut self.engine.raft;
        if engine.state == StateRole::PreCandidate {
            engine.state = StateRole::Candidate;
            engine.election_elapsed = 0;
            engine.mut_prs().reset_votes();
            for voter in &candidacy.votes {
                engine.mut_prs().record_vote(*voter, true);
            }
        }

        if self.membership.voters().any(|id| id.get() == message.from) {
            candidacy.votes.insert(message.from);
        }
    }

    /// Whether the message asks for a pre-vote that would lead to a second candidate. Its sender
    /// asks again if there is no leader by then.
    pub(crate) fn would_split_votes(&self, message: &Message) -> bool {
        if message.get_msg_type() != MessageType::MsgRequestPreVote {
            return false;
        }

        // The answers to all who ask during a slow write would leave together after it.
        let is_slow = self.is_persisting() && self.delays().disk >= SLOW_WRITE_TICKS;
        if is_slow || self.is_pending(self.vote_write) {
            return true;
        }

        // Of two equal members that ask at the same time, the one with the lower id goes on.
        let engine = &self.engine.raft;
        let log = &engine.raft_log;
        let asks_too = engine.state == StateRole::PreCandidate && self.last_campaign == self.ticks;
        let is_equal = (message.log_term, message.index) == (log.last_term(), log.last_index());
        asks_too && is_equal && message.term == engine.term + 1 && engine.id < message.from
    }
}

/// Shorter writes can end in the tick after their start.
const SLOW_WRITE_TICKS: u64 = 2;
