//! Lets any member propose, by forwarding to the leader without ever applying a proposal twice.
//!
//! A forwarded proposal is valid for one term and carries a unique [`Origin`]. That term's leader
//! appends each origin at most once, so the proposer can retransmit freely.
//!
//! The proposer learns the outcome from its own log. Either its entry appears, or an entry from a
//! later term appears first. In that case the proposal can never be committed, so it is safe to
//! send it to the new leader.

mod leader;
mod proposer;

pub(crate) use leader::Inbox;
pub(crate) use proposer::{Outbox, Requester};
