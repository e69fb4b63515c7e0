//! Changes the role of a running node. Its tasks keep running.

use std::{net::SocketAddr, time::Duration};

use swarm_io::files;
use swarm_state::{
    Assignment, RequestError,
    worker::{ManagerState, RoleChange},
};
use tokio::time::{sleep, timeout};

use super::raft_group;
use crate::{
    credentials::Credentials,
    manager::Manager,
    node::{
        active::ActiveNode,
        errors::{internal, unavailable},
        launch::Launch,
        state_file::{StateFile, raft_dir},
    },
    security::CertRole,
};

/// How often to recheck the role without a new assignment. Some causes, such as a lost Raft log, don't produce one.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Time for a leadership transfer to take effect before it is retried.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(2);

/// Returns when the node can be promoted or demoted. A leader first hands over its leadership.
pub(in crate::node) async fn wait_for_new_role(node: &ActiveNode) {
    let mut assignments = node.assignments();
    loop {
        match pending_change(node) {
            Some(change @ (RoleChange::Promote | RoleChange::Demote)) => {
                tracing::info!(node = %node.node_id, ?change, "changing the node's role");
                return;
            }
            Some(RoleChange::TransferLeadership) => {
                transfer_leadership(node).await;
                sleep(TRANSFER_INTERVAL).await;
            }
            None => drop(timeout(CHECK_INTERVAL, assignments.changed()).await),
        }
    }
}

/// Returns `None` if the node already has the desired role, or the managers have not prepared the change yet.
fn pending_change(node: &ActiveNode) -> Option<RoleChange> {
    let assignment = node.worker.assignment()?;
    let manager = node.manager.as_deref();

    // Ignore assignments from a replaced epoch.
    if assignment.epoch < node.worker.credentials().epoch.epoch() {
        return None;
    }

    let state = manager.map(|manager| manager_state(manager, &assignment));
    RoleChange::next(&assignment, state)
}

fn manager_state(manager: &Manager, assignment: &Assignment) -> ManagerState {
    let raft_id = manager.raft.status().borrow().id.get();
    if manager.read(|state| assignment.excludes_member(state, raft_id)) {
        return ManagerState::Excluded;
    }
    manager.state()
}

async fn transfer_leadership(node: &ActiveNode) {
    if let Some(manager) = &node.manager
        && let Some(successor) = manager.reachable_successor()
    {
        manager.raft.transfer_leadership(successor).await;
    }
}

/// Promotes a worker or demotes a manager: stops the node and starts it in the other role.
pub(in crate::node) async fn change_role(
    launch: &Launch,
    node: &ActiveNode,
) -> Result<ActiveNode, RequestError> {
    let data_dir = &launch.config.data_dir;
    let mut state = StateFile::load_existing(data_dir).await?;

    // The role is encoded in the certificate, so a new role needs a new one.
    let (identity, peer) = node.worker.renew_certificate().await.map_err(internal)?;
    let credentials = node
        .worker
        .credentials()
        .with_identity(identity)
        .map_err(internal)?;
    confirm(node, &credentials, peer).await?;

    if let Some(assignment) = node.worker.assignment() {
        state.managers = assignment
            .managers
            .iter()
            .map(|(_, addr)| addr.clone())
            .collect();
    }

    // Keep running in the old role until the new one is on disk.
    let is_promotion = node.manager.is_none();
    let manager = if is_promotion {
        let joined = raft_group::join(launch, &credentials, peer, &mut state).await;
        if joined.is_err() {
            // If this fails too, the next start will notice that the saved Raft id is not in the group.
            let _ = state.save(data_dir).await;
        }
        Some(joined?)
    } else {
        state.raft_id = None;
        state
            .save_with_identity(data_dir, &credentials.identity)
            .await?;
        None
    };

    // A demoted manager must not keep its log, which contains the swarm's secrets. Stop Raft before deleting it.
    node.stop().await;
    if !is_promotion {
        let _ = files::remove(&raft_dir(data_dir)).await;
    }
    ActiveNode::start(launch, credentials, &state, manager).await
}

/// Confirms the role change against the certificate that `peer` has just issued. The assignment that
/// triggered it may be stale, and doesn't say whether the Raft group still needs our vote.
async fn confirm(
    node: &ActiveNode,
    renewed: &Credentials,
    peer: SocketAddr,
) -> Result<(), RequestError> {
    let assignment = node.worker.assignment();
    let manager = node.manager.as_deref().zip(assignment.as_deref());
    let state = manager.map(|(manager, assignment)| manager_state(manager, assignment));

    let is_confirmed = match (state, renewed.identity.subject().role) {
        (None, role) => role == CertRole::Manager,
        // A worker certificate is only issued once the node has left the Raft group.
        (Some(_), CertRole::Worker) | (Some(ManagerState::Excluded), _) => true,
        (Some(ManagerState::Stranded), _) => raft_group::leave_raft(renewed, peer).await,
        (Some(ManagerState::Follower | ManagerState::Leader), _) => false,
    };
    if !is_confirmed {
        return Err(unavailable("the managers have not confirmed it yet"));
    }
    Ok(())
}
