//! The leader's side of forwarding, which deduplicates retransmitted proposals.

use std::collections::{BTreeMap, BTreeSet};

use crate::consensus::Consensus;
use crate::consensus::propose::Proposer;
use crate::log::Origin;
use crate::wire::{Forward, Traffic, encode_refusal};
use crate::{MemberId, ProposeError};

/// The proposals that this member has accepted as the leader of `term`, by [`Origin::run`].
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    term: u64,
    runs: BTreeMap<u64, Accepted>,
}

#[derive(Debug, Default)]
struct Accepted {
    /// The proposer's oldest outstanding proposal. Anything below it is a late duplicate.
    oldest: u64,
    numbers: BTreeSet<u64>,
}

impl Inbox {
    /// Records a proposal and returns whether it should be appended. Dropping one for lack of room
    /// is safe, because the proposer retransmits it.
    fn accept(&mut self, forward: &Forward) -> bool {
        // Proposals are bound to a term, so those of earlier terms cannot come back as duplicates.
        if self.term != forward.term {
            self.term = forward.term;
            self.runs.clear();
        }

        let Origin { run, number } = forward.origin;
        if self.runs.len() >= MAX_RUNS && !self.runs.contains_key(&run) {
            return false;
        }

        // The proposer has settled everything below `oldest`, so those numbers can be forgotten.
        let accepted = self.runs.entry(run).or_default();
        if forward.oldest > accepted.oldest {
            accepted.oldest = forward.oldest;
            accepted.numbers = accepted.numbers.split_off(&forward.oldest);
        }

        let is_in_window = (accepted.oldest..accepted.oldest + WINDOW).contains(&number);
        is_in_window && accepted.numbers.insert(number)
    }

    fn forget(&mut self, origin: Origin) {
        if let Some(accepted) = self.runs.get_mut(&origin.run) {
            accepted.numbers.remove(&origin.number);
        }
    }
}

impl Consensus {
    pub(crate) fn handle_forward(&mut self, from: MemberId, forward: Forward) {
        let Forward {
            term,
            origin,
            is_join,
            ..
        } = forward;
        if !self.is_leader() || term != self.engine.raft.term || !self.inbox.accept(&forward) {
            return;
        }

        #[cfg(feature = "tracing")]
        crate::trace::forward_accepted(self.config.id, from, origin.number);

        let proposer = Proposer::Forwarded {
            from,
            term,
            origin,
            is_join,
        };
        self.queue_proposal(proposer, forward.proposal);
    }

    /// Tells the proposer that its proposal was rejected. For temporary errors we stay silent
    /// instead, and accept a later retransmission.
    pub(crate) fn refuse_forward(
        &mut self,
        to: MemberId,
        term: u64,
        origin: Origin,
        error: ProposeError,
    ) {
        if term == self.inbox.term {
            self.inbox.forget(origin);
        }

        if matches!(error, ProposeError::Busy | ProposeError::NotLeader { .. }) {
            return;
        }
        if to == self.config.id {
            self.handle_refusal(term, origin, error);
        } else {
            let message = encode_refusal(self.header(to), term, origin, error);
            self.send(to, message, Traffic::Other);
        }
    }
}

/// The most proposers tracked per term. A member counts again after each restart.
const MAX_RUNS: usize = 65_536;
/// How far a proposal's number may be ahead of its proposer's oldest outstanding one.
const WINDOW: u64 = 1 << 20;
