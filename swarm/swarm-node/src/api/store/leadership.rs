//! Tells a program when its node leads the cluster.

use super::watch::is_passing;
use crate::{Error, model::Term, node::RawNode};

/// One uninterrupted period in which this node is the leader, from
/// [`Node::leadership`](crate::Node::leadership). It does not keep the node running.
///
/// A leader that is paused or cut off notices its replacement late, so two nodes can briefly believe that
/// they lead. Only one of them can commit a batch with [`if_leading`](super::Batch::if_leading).
#[derive(Clone, Debug)]
pub struct Leadership {
    node: RawNode,
    pub(super) term: Term,
}

impl Leadership {
    /// Returns whether this leadership has ended. If the node is elected again, that is a new one.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.node.leading_term() != Ok(Some(self.term))
    }

    /// Waits until this leadership has ended, which includes that the node stops. Cancel-safe.
    pub async fn lost(&self) {
        loop {
            let changed = self.node.store_changed();
            if self.is_lost() {
                return;
            }
            changed.await;
        }
    }

    pub(crate) async fn acquire(node: &RawNode) -> Result<Self, Error> {
        loop {
            let changed = node.store_changed();
            match node.leading_term() {
                Ok(Some(term)) => {
                    let node = node.unowned();
                    return Ok(Self { node, term });
                }
                Err(error) if !is_passing(&error) => return Err(Error::from_request(error)),
                Ok(None) | Err(_) => changed.await,
            }
        }
    }
}
