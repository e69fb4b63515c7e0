//! Changes the role of a running node. Its tasks keep running.

use std::{future::pending, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::OptionFuture;
use swarm_io::files;
use swarm_state::{
    Assignment, RequestError,
    election::ELECTION_TIME,
    worker::{ManagerState, RoleChange},
};
use tokio::time::sleep;

use super::{Manager, raft_group};
use crate::{
    credentials::Credentials,
    errors::{internal, unavailable},
    launch::Launch,
    security::CertRole,
    state_file::{StateFile, raft_dir},
    worker::Worker,
};

/// Time for a leadership transfer to take effect before it is retried.
const TRANSFER_INTERVAL: Duration = ELECTION_TIME;
/// How far an assignment may lag behind the Raft log.
const ASSIGNMENT_DELAY: Duration = Duration::from_secs(2);

/// Returns when the node can be promoted or demoted. A leader first hands over its leadership.
pub(crate) async fn wait_for_new_role(worker: &Worker, manager: Option<&Manager>) {
    loop {
        let mut assignments = worker.watch_assignment();
        let raft_changed = OptionFuture::from(manager.map(|manager| manager.raft_changed()));

        match pending_change(worker, manager) {
            Some(change @ (RoleChange::Promote | RoleChange::Demote)) => {
                let node = worker.credentials().identity.subject().node_id;
                tracing::debug!(%node, ?change, "changing the node's role");
                return;
            }
            Some(RoleChange::TransferLeadership) => {
                transfer_leadership(manager).await;
                sleep(TRANSFER_INTERVAL).await;
            }
            None => {
                // Some causes, such as a lost Raft log, produce no assignment. But Raft also hears of a demotion
                // before the assignment does, and that must not be mistaken for one of them.
                let may_be_excluded = async {
                    tokio::select! {
                        Some(()) = raft_changed => {}
                        Some(()) = OptionFuture::from(manager.map(|manager| manager.join_stalled())) => {}
                        else => pending().await,
                    }
                    sleep(ASSIGNMENT_DELAY).await;
                };
                tokio::select! {
                    () = assignments.changed() => {}
                    () = may_be_excluded => {}
                }
            }
        }
    }
}

/// Returns `None` if the node already has the desired role, or the managers have not prepared the change yet.
fn pending_change(worker: &Worker, manager: Option<&Manager>) -> Option<RoleChange> {
    let assignment = worker.assignment()?;

    // Ignore assignments of another epoch.
    if assignment.epoch != worker.credentials().epochs.own() {
        return None;
    }

    let state = manager.map(|manager| manager_state(manager, &assignment));
    RoleChange::next(&assignment, state)
}

fn manager_state(manager: &Manager, assignment: &Assignment) -> ManagerState {
    let raft_id = manager.status().id.get();
    if manager.read(|state| assignment.excludes_member(state, raft_id)) {
        return ManagerState::Excluded;
    }
    manager.state()
}

async fn transfer_leadership(manager: Option<&Manager>) {
    if let Some(manager) = manager
        && let Some(successor) = manager.reachable_successor()
    {
        manager.transfer_leadership(successor).await;
    }
}

/// Promotes a worker or demotes a manager on disk, and returns what the node needs to start in its new role.
pub(crate) async fn prepare_new_role(
    launch: &Launch,
    worker: &Worker,
    manager: Option<&Manager>,
) -> Result<(Credentials, StateFile, Option<Arc<Manager>>), RequestError> {
    let data_dir = &launch.config.data_dir;
    let mut state = StateFile::load_existing(data_dir).await?;
    state.epoch = worker.credentials().epochs.stored.clone(); // a full disk may have kept it from the file

    // A manager that was rolled back to a time when it was alone has led a history of its own since.
    if let Some(manager) = manager.filter(|manager| manager.has_lost_log()) {
        worker.abandon_history(manager.met_managers());
    }

    // The role is encoded in the certificate, so a new role needs a new one.
    let (identity, peer) = worker
        .renew_certificate()
        .await
        .map_err(|error| unavailable(error.to_string()))?;
    let credentials = worker
        .credentials()
        .with_identity(identity)
        .map_err(internal)?;
    confirm(worker, manager, &credentials, peer).await?;

    if let Some(assignment) = worker.assignment() {
        state.managers = assignment.managers.iter().map(|(_, addr)| *addr).collect();
    }
    if !state.managers.contains(&peer) {
        state.managers.push(peer);
    }

    // Keep running in the old role until the new one is on disk.
    let is_promotion = manager.is_none();
    let manager = if is_promotion {
        let joined = raft_group::join(launch, &credentials, peer, &mut state).await;

        // If saving fails too, the next start will notice that the saved Raft id is not in the group.
        if joined.is_err() && state.save(data_dir).await.is_ok() {
            files::discard(&raft_dir(data_dir)).await;
        }
        Some(joined?)
    } else {
        state.raft_id = None;
        state
            .save_with_identity(data_dir, &credentials.identity)
            .await?;
        None
    };

    Ok((credentials, state, manager))
}

/// Confirms the role change against the certificate that `peer` has just issued. The assignment that
/// triggered it may be stale, and doesn't say whether the Raft group still needs our vote.
async fn confirm(
    worker: &Worker,
    manager: Option<&Manager>,
    renewed: &Credentials,
    peer: SocketAddr,
) -> Result<(), RequestError> {
    let assignment = worker.assignment();
    let manager = manager.zip(assignment.as_deref());
    let state = manager.map(|(manager, assignment)| manager_state(manager, assignment));

    let is_confirmed = match (state, renewed.identity.subject().role) {
        (None, role) => role == CertRole::Manager,
        // A worker certificate is only issued once the node has left the Raft group.
        (Some(_), CertRole::Worker) | (Some(ManagerState::Excluded), _) => true,
        (Some(ManagerState::JoinStalled), _) => raft_group::leave_raft(renewed, peer).await,
        (Some(ManagerState::Follower | ManagerState::Leader), _) => false,
    };
    if !is_confirmed {
        return Err(unavailable("the managers have not confirmed it yet"));
    }
    Ok(())
}
