//! `docker swarm leave`: removes everything that belongs to the swarm from this host.

use overlay_dataplane::{DataPlaneFailure, FailedObject};
use swarm_io::files;
use swarm_state::{RequestError, spec::NodeRole};

use super::{Membership, RawNode, Subject, Transition};
use crate::{
    errors::{cannot_start, force_required, host_problem, leave_locked, not_in_swarm},
    state_file::{delete_membership, forget_removal, may_have_membership, raft_dir},
    worker,
};

impl RawNode {
    /// Leaves the swarm: stops the node's tasks and removes its networking state. Managers require
    /// `force`.
    ///
    /// # Errors
    /// Fails with Docker's message if the node is not in a swarm, or is a manager and `force` is not set.
    /// Also fails, after leaving, if some of the networking state could not be removed.
    pub async fn leave(&self, force: bool) -> Result<(), RequestError> {
        self.interrupt_launch();

        self.in_turn(Subject::Membership, async move |node| {
            // A manager that has just been demoted may leave without `force`, once the demotion has taken effect.
            if !force {
                node.wait_for_role(NodeRole::Worker).await;
            }

            let transition = node.begin_transition().await?;
            node.leave_now(&transition, force).await
        })
        .await
    }

    async fn leave_now(&self, transition: &Transition, force: bool) -> Result<(), RequestError> {
        let data_dir = &self.inner.config.data_dir;
        let has_raft_log = files::with(&raft_dir(data_dir), |dir| dir.exists()).await;

        let membership = self.membership();
        let failures = match &membership {
            Membership::Inactive => return Err(not_in_swarm()),
            Membership::Closed(_) => return Err(membership.why_not_active()),
            Membership::Pending(_) | Membership::Rejected(_) | Membership::Removed => Vec::new(),
            Membership::Locked if !force => return Err(leave_locked()),
            Membership::Failed(reason) if has_raft_log && !force => {
                return Err(cannot_start(reason));
            }
            Membership::Locked | Membership::Failed(_) => self.remove_leftovers().await,
            Membership::Active(node) => {
                if !force && let Some(manager) = &node.manager {
                    return Err(force_required(manager.voters()));
                }
                node.remove().await
            }
        };

        delete_membership(data_dir).await;
        if may_have_membership(data_dir).await {
            // Don't report success, because the next start would resume the membership. `Rejected` allows a retry.
            let error = host_problem(format!("cannot delete node.json in {}", data_dir.display()));
            transition.set_membership(Membership::Rejected(error.clone()));
            return Err(error);
        }

        if let Err(error) = forget_removal(data_dir).await {
            transition.set_membership(Membership::Removed);
            return Err(error);
        }

        transition.set_membership(Membership::Inactive);
        if matches!(membership, Membership::Removed) {
            return Err(not_in_swarm());
        }
        tracing::info!("the node has left the swarm");

        if let Some(failure) = failures
            .iter()
            .find(|failure| failure.object != FailedObject::OtherProgram)
        {
            return Err(host_problem(format!(
                "the node has left, but parts of its network may remain until the host reboots: {failure}"
            )));
        }
        Ok(())
    }

    /// Stops the tasks and removes the networking state of a membership that has no worker.
    pub(super) async fn remove_leftovers(&self) -> Vec<DataPlaneFailure> {
        self.stop_standby().await;
        worker::remove_leftovers(&self.inner.config).await
    }
}
