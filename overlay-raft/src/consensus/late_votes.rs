//! Lets elections succeed on slow disks, where persisting a vote can outlast the election timeout.
//!
//! A candidate that times out starts a pre-vote for the next term, but remains in its current one.
//! Votes cast in that term are therefore still valid, and we count them however late they arrive.

use std::collections::BTreeSet;

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::{Consensus, engine_overrides};

/// An undecided election started by this member.
#[derive(Debug)]
pub(crate) struct Candidacy {
    term: u64,
    /// The members that have voted for this one, including itself.
    votes: BTreeSet<u64>,
}

impl Consensus {
    /// Syncs `candidacy` with the engine. Must be called before any step that can change a
    /// candidate's role.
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

    /// If `message` is a vote for us, puts the engine back into the candidate state so that it is
    /// counted.
    pub(crate) fn record_vote(&mut self, message: &Message) {
        self.track_candidacy();
        let Some(candidacy) = &mut self.candidacy else {
            return;
        };
        let is_vote = message.get_msg_type() == MessageType::MsgRequestVoteResponse;
        if !is_vote || message.reject || message.term != candidacy.term {
            return;
        }

        // This is safe because we have not followed any leader since requesting the votes, so our
        // log is still the one that the voters approved.
        if self.engine.raft.state == StateRole::PreCandidate {
            engine_overrides::resume_candidacy(&mut self.engine.raft, &candidacy.votes);
        }

        if self.membership.voters().any(|id| id.get() == message.from) {
            candidacy.votes.insert(message.from);
        }
    }

    /// Whether granting this pre-vote request could produce a second candidate. Ignoring it is
    /// safe, because the sender asks again if no leader emerges.
    pub(crate) fn would_split_votes(&self, message: &Message) -> bool {
        if message.get_msg_type() != MessageType::MsgRequestPreVote {
            return false;
        }

        // Replies are held until our write completes, so everyone who asked in the meantime would
        // win their pre-vote at the same moment.
        let is_slow = self.is_persisting() && self.delays().disk >= SLOW_WRITE_TICKS;
        if is_slow || self.is_pending(self.vote_write) {
            return true;
        }

        // If two members with identical logs campaign in the same tick, the lower id wins the tie.
        let engine = &self.engine.raft;
        let log = &engine.raft_log;
        let asks_too = engine.state == StateRole::PreCandidate && self.last_campaign == self.ticks;
        let is_equal = (message.log_term, message.index) == (log.last_term(), log.last_index());
        asks_too && is_equal && message.term == engine.term + 1 && engine.id < message.from
    }
}

/// Even a fast write can straddle a tick boundary, so one tick does not indicate a slow disk.
const SLOW_WRITE_TICKS: u64 = 2;
