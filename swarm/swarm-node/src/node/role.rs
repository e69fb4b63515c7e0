//! Changes the role of a running node. Its tasks keep running.

use std::{fs, path::Path};

use swarm_state::{
    Assignment, Change, RequestError,
    leader::{ManagerState, RoleChange},
};
use tokio::sync::broadcast;

use super::{
    active::{ActiveNode, reachable_successor},
    errors::internal,
    manager,
    state_file::{StateFile, identity_dir, raft_dir},
};
use crate::{config::NodeConfig, credentials::Credentials, manager::Manager, security::store};

/// `None` if the node has the desired role, or the managers have not prepared the change yet.
pub(super) fn pending_change(node: &ActiveNode) -> Option<RoleChange> {
    let assignment = node.worker.cluster.assignment()?;
    let manager = node.manager.as_deref();

    // An assignment of former managers says nothing about the role in the present swarm.
    if assignment.epoch < node.worker.managers.credentials().epoch.epoch() {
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

pub(super) async fn transfer_leadership(node: &ActiveNode) {
    if let Some(manager) = &node.manager
        && let Some(successor) = reachable_successor(manager)
    {
        manager.raft.transfer_leadership(successor).await;
    }
}

/// Promotes a worker or demotes a manager: stops the node and starts it in the other role.
pub(super) async fn change(
    config: &NodeConfig,
    node: &ActiveNode,
    changes: broadcast::Sender<Change>,
) -> Result<ActiveNode, RequestError> {
    let data_dir = &config.data_dir;
    let mut state = StateFile::load_existing(data_dir)?;

    // The role is a part of the certificate.
    let (identity, peer) = node
        .worker
        .managers
        .renew_certificate()
        .await
        .map_err(internal)?;
    let credentials = node
        .worker
        .managers
        .credentials()
        .with_identity(identity)
        .map_err(internal)?;
    if let Some(assignment) = node.worker.cluster.assignment() {
        state.managers = assignment
            .managers
            .iter()
            .map(|(_, addr)| addr.clone())
            .collect();
    }

    // The node keeps running in its former role until the new one is on disk.
    let is_promotion = node.manager.is_none();
    let manager = if is_promotion {
        // The role is saved before the group can need this node's vote. After a crash, a node that
        // took itself for a worker would delete its log, and the group could lose its quorum.
        let save_member = |state: &StateFile| save(data_dir, &credentials, state);
        let joined =
            manager::join(config, &credentials, peer, &mut state, changes, save_member).await;
        if joined.is_err() {
            // If this fails too, the next start finds that its member is not in the group.
            let _ = state.save(data_dir);
        }
        Some(joined?)
    } else {
        state.raft_id = None;
        save(data_dir, &credentials, &state)?;
        None
    };

    node.stop().await;
    if !is_promotion {
        let _ = fs::remove_dir_all(raft_dir(data_dir));
    }
    ActiveNode::start(config, credentials, &state, manager).await
}

fn save(data_dir: &Path, credentials: &Credentials, state: &StateFile) -> Result<(), RequestError> {
    store::save(&identity_dir(data_dir), &credentials.identity).map_err(internal)?;
    state.save(data_dir).map_err(internal)
}
