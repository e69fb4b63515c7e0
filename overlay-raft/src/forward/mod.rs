//! Proposals at any member. They wait for a leader, are sent to it, and are applied exactly once.
//!
//! A proposal is sent for one term, and its entry contains its [`Origin`]. The leader of that term
//! appends each origin once, so the proposer can repeat it at will. The proposer reads the result
//! from its own log: either it applies the entry, or it applies an entry of a later term first.
//! Then the proposal can never be committed, and it is sent to the next leader.

mod leader;
mod proposer;

use bytes::Bytes;

use crate::log::{MemberChange, Origin};

pub(crate) use leader::Inbox;
pub(crate) use proposer::Outbox;

/// What a member wants the leader to append.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Proposal {
    Command(Bytes),
    Change(MemberChange),
}

/// The message with a proposal.
#[derive(Clone, Debug)]
pub(crate) struct Forward {
    /// Only the leader of this term may append it.
    pub(crate) term: u64,
    pub(crate) origin: Origin,
    /// The proposer does not repeat proposals with lower numbers any more.
    pub(crate) oldest: u64,
    pub(crate) proposal: Proposal,
}
