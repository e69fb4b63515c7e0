//! A node's membership states, and the errors for calls made in the wrong one.

use std::sync::Arc;

use swarm_io::{Task, TaskFailure};
use swarm_state::{RequestError, RequestErrorKind};

use super::active::ActiveNode;
use crate::errors::{already_in_swarm, cannot_start, closed, locked, needs_swarm, still_joining};

#[derive(Clone, Debug)]
pub(crate) enum Membership {
    Inactive,
    /// Like `Inactive`, but the managers have removed the node. Only an operator's request brings it back.
    Removed,
    /// The node is joining in the background. Replacing this state aborts the task.
    Pending(Arc<Task<()>>),
    /// A background join failed permanently, or `leave` could not delete its files. Either way, the node is
    /// not in a swarm.
    Rejected(RequestError),
    Active(Arc<ActiveNode>),
    /// The node is a manager whose keys are encrypted, and waits for the unlock key.
    Locked,
    /// The node belongs to a swarm but cannot start, and keeps trying.
    Failed(RequestError),
    /// The node has stopped. Holds the failure if a background task caused that.
    Closed(Option<TaskFailure>),
}

impl Membership {
    /// The error for a call that needs an active node.
    pub(crate) fn why_not_active(&self) -> RequestError {
        match self {
            Self::Inactive | Self::Removed | Self::Rejected(_) => needs_swarm(),
            Self::Pending(_) | Self::Active(_) => still_joining(),
            Self::Locked => locked(),
            Self::Failed(reason) => cannot_start(reason),
            Self::Closed(None) => closed(),
            Self::Closed(Some(failure)) => RequestError::new(
                RequestErrorKind::Closed,
                format!("the node has shut down, because {failure}"),
            ),
        }
    }

    /// Stops the calls that a program makes at every start from undoing a removal.
    pub(super) fn check_not_removed(&self) -> Result<(), RequestError> {
        if matches!(self, Self::Removed) {
            let text = "the managers have removed this node from its cluster; \
                call `Node::leave` before it enters a cluster again";
            return Err(RequestError::new(RequestErrorKind::NotInSwarm, text));
        }
        Ok(())
    }

    /// Checks that the node can create, join or restore a swarm.
    pub(super) fn check_not_in_swarm(&self) -> Result<(), RequestError> {
        match self {
            Self::Inactive | Self::Removed | Self::Rejected(_) => Ok(()),
            Self::Pending(_) | Self::Active(_) => Err(already_in_swarm()),
            Self::Locked | Self::Failed(_) | Self::Closed(_) => Err(self.why_not_active()),
        }
    }
}
