//! Reads and changes the replicated state.

use std::sync::Arc;

use swarm_state::{Operation, Reply, RequestError, RequestErrorKind, State, spec::NodeRole};

use super::autolock;
use crate::{
    manager::Manager,
    node::{
        Membership, RawNode,
        errors::{no_swarm, not_a_manager},
    },
};

impl RawNode {
    /// Reads this manager's copy of the cluster state, which may be stale unless you call
    /// [`read_barrier`](Self::read_barrier) first.
    ///
    /// # Errors
    /// Fails with Docker's message if this node is not a manager.
    pub fn read<R>(&self, read: impl FnOnce(&State) -> R) -> Result<R, RequestError> {
        Ok(self.manager()?.read(read))
    }

    /// Waits until [`read`](Self::read) returns everything that any manager has confirmed before
    /// this call.
    ///
    /// # Errors
    /// Fails with Docker's message if there is no leader or this node is not a manager.
    pub async fn read_barrier(&self) -> Result<(), RequestError> {
        self.wait_for_role(NodeRole::Manager).await;
        let manager = self.manager()?;
        let result = manager.read_barrier().await;
        result.map_err(|error| permanent_if_stopped(&manager, error))
    }

    /// Commits an operation, forwarding it to the leader if necessary. Once this returns,
    /// [`read`](Self::read) sees the change. The call waits out elections and any promotion or demotion that
    /// the operation depends on, and never applies an operation twice.
    ///
    /// # Errors
    /// The state rejects the operation, there is no leader, or this node is not a manager.
    pub async fn propose(&self, operation: Operation) -> Result<Reply, RequestError> {
        self.wait_for_role(NodeRole::Manager).await;
        let manager = self.manager()?;
        self.wait_for_temporary_states(&manager, &operation).await?;

        let unlock_key = autolock::unlock_key(&manager);
        let reply = manager
            .propose(operation)
            .await
            .map_err(|error| permanent_if_stopped(&manager, error))?;
        autolock::wait_until_saved(&manager, unlock_key).await;
        Ok(reply)
    }

    pub(in crate::node) fn manager(&self) -> Result<Arc<Manager>, RequestError> {
        match self.membership() {
            Membership::Active(node) => node.manager.clone().ok_or_else(not_a_manager),
            stopped @ (Membership::Locked | Membership::Closed(_)) => Err(stopped.why_not_active()),
            Membership::Inactive
            | Membership::Pending(_)
            | Membership::Rejected(_)
            | Membership::Failed(_) => Err(no_swarm()),
        }
    }
}

/// Makes the error non-retryable if our manager has stopped. Peers can try another manager, but local callers
/// cannot.
fn permanent_if_stopped(manager: &Manager, mut error: RequestError) -> RequestError {
    if error.kind == RequestErrorKind::Unavailable && manager.failure().is_some() {
        error.kind = RequestErrorKind::NodeFailed;
    }
    error
}
