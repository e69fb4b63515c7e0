//! Changes the role of a running node. Its tasks keep running.

use std::fs;

use swarm_state::{
    Change, RequestError,
    leader::{ManagerState, RoleChange},
};
use tokio::sync::broadcast;

use super::{
    active::{ActiveNode, successor},
    errors::internal,
    manager,
    state_file::{StateFile, identity_dir, raft_dir},
};
use crate::{config::NodeConfig, credentials::Credentials, security::store};

/// `None` if the node has the desired role, or the managers have not prepared the change yet.
pub(super) fn pending_change(node: &ActiveNode) -> Option<RoleChange> {
    let assignment = node.worker.cluster.assignment()?;
    RoleChange::next(
        &assignment,
        node.manager.as_ref().map(|manager| {
            let raft_id = manager.raft.status().borrow().id.get();
            let is_excluded = manager.read(|state| assignment.excludes_member(state, raft_id));
            if is_excluded {
                ManagerState::Excluded
            } else {
                manager.state()
            }
        }),
    )
}

pub(super) async fn transfer_leadership(node: &ActiveNode) {
    if let Some(manager) = &node.manager
        && let Some(successor) = successor(manager, false)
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
    let state = StateFile::load(data_dir).map_err(internal)?;
    let mut state = state.ok_or_else(|| internal("node.json is missing in the data directory"))?;
    let (identity, peer) = node
        .worker
        .managers
        .renew_certificate()
        .await
        .map_err(internal)?;
    let credentials = Credentials::new(identity).map_err(internal)?;
    if let Some(assignment) = node.worker.cluster.assignment() {
        state.managers = assignment
            .managers
            .iter()
            .map(|(_, addr)| addr.clone())
            .collect();
    }
    let promote = node.manager.is_none();
    let mut manager = None;
    if promote {
        manager = Some(manager::join(config, &credentials, peer, &mut state, changes).await?);
    } else {
        state.raft_id = None;
    }
    let saved = store::save(&identity_dir(data_dir), &credentials.identity).map_err(internal);
    if let Err(error) = saved.and_then(|()| state.save(data_dir).map_err(internal)) {
        if let Some(manager) = manager {
            manager::abandon(&manager, &credentials, peer).await;
        }
        return Err(error);
    }
    node.stop().await;
    if !promote {
        let _ = fs::remove_dir_all(raft_dir(data_dir));
    }
    Ok(ActiveNode::start(config, credentials, &state, manager))
}
