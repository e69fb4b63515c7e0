//! Reads and changes the replicated state.

use std::sync::Arc;

use swarm_state::{Operation, Reply, RequestError, State, spec::NodeRole};
use tokio::time::timeout;

use super::{Membership, RawNode};
use crate::{
    errors::{no_swarm, not_a_manager},
    manager::{Manager, ROLE_CHANGE_TIMEOUT},
    worker::Worker,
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
        self.manager()?.catch_up().await
    }

    /// Commits an operation, forwarding it to the leader if necessary. Once this returns,
    /// [`read`](Self::read) sees the change. The call waits out elections and any promotion or demotion that
    /// the operation depends on, and never applies an operation twice.
    ///
    /// # Errors
    /// The state rejects the operation, there is no leader, or this node is not a manager.
    pub async fn propose(&self, operation: Operation) -> Result<Reply, RequestError> {
        self.wait_for_role(NodeRole::Manager).await;
        let (manager, worker) = self.manager_and_worker()?;
        manager.submit(&worker, operation).await
    }

    /// If this node is changing to `role`, waits up to 20 s for the change to finish. Otherwise returns
    /// immediately. [`propose`](Self::propose), [`read_barrier`](Self::read_barrier)
    /// and [`leave`](Self::leave) already do this.
    pub async fn wait_for_role(&self, role: NodeRole) {
        let finished = async {
            loop {
                let changed = self.standing_changed();
                if !self.is_changing_to(role) {
                    return;
                }
                changed.await;
            }
        };
        let _ = timeout(ROLE_CHANGE_TIMEOUT, finished).await;
    }

    pub(super) fn is_being_promoted(&self) -> bool {
        cfg!(feature = "manager") && self.is_changing_to(NodeRole::Manager)
    }

    pub(super) fn is_changing_to(&self, role: NodeRole) -> bool {
        let Membership::Active(node) = self.membership() else {
            return false;
        };
        let Some(assignment) = node.worker.assignment() else {
            return false;
        };

        let has_role = node.manager.is_some() == (role == NodeRole::Manager);
        assignment.desired_role == role
            && !has_role
            && assignment.epoch == node.state.epoch.chain.epoch
    }

    pub(super) fn manager(&self) -> Result<Arc<Manager>, RequestError> {
        Ok(self.manager_and_worker()?.0)
    }

    pub(super) fn manager_and_worker(&self) -> Result<(Arc<Manager>, Arc<Worker>), RequestError> {
        match self.membership() {
            Membership::Active(node) => {
                let manager = node.manager.clone().ok_or_else(not_a_manager)?;
                Ok((manager, Arc::clone(&node.worker)))
            }
            stopped @ (Membership::Locked | Membership::Failed(_) | Membership::Closed(_)) => {
                Err(stopped.why_not_active())
            }
            Membership::Inactive
            | Membership::Removed
            | Membership::Pending(_)
            | Membership::Rejected(_) => Err(no_swarm()),
        }
    }
}
