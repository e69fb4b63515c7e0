//! Identifies a leadership.

use swarm_state::{NodeId, RequestError, RequestErrorKind, object::Epoch};

/// A Raft term in which a node leads. The number alone would be ambiguous, because each epoch has its own.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Term {
    pub(crate) leader: NodeId,
    pub(crate) epoch: Epoch,
    pub(crate) number: u64,
}

impl Term {
    /// The error for a write that requires a term which is over.
    pub(crate) fn ended() -> RequestError {
        let text = "this node no longer has the leadership that the write requires";
        RequestError::new(RequestErrorKind::NotManager, text)
    }
}
