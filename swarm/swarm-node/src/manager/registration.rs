//! Brings the cluster state in line with a manager that has restarted, or whose join was interrupted.
//!
//! Raft records a changed address in its own member list. The cluster state has a second copy, for workers and users.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use overlay_raft::MemberId;
use swarm_diagnosis::wording::wording;
use swarm_io::is_new_failure;
use swarm_state::{NodeId, Operation, RequestError, State, spec::NodeRole};
use tokio::time::sleep;

use super::ManagerCore;
use crate::{clock, errors::internal, state_file::StateFile};

/// This node as a member of the Raft group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RaftMember {
    pub(crate) id: MemberId,
    /// The advertised address.
    pub(crate) addr: SocketAddr,
}

impl RaftMember {
    /// A member with an id that was never used before.
    pub(crate) fn new(state: &StateFile) -> Result<Self, RequestError> {
        Ok(Self {
            id: MemberId::new(clock::random_raft_id()).map_err(internal)?,
            addr: state.manager_addr(),
        })
    }

    /// Builds the operation that records this member in the cluster state.
    pub(crate) fn set_manager(self, node: NodeId) -> Operation {
        Operation::SetManager {
            node,
            raft_id: self.id.get(),
            addr: self.addr,
        }
    }
}

/// Finishes an interrupted forced cluster, if there is one, and then records `member` in the cluster state.
pub(super) async fn complete(manager: Arc<ManagerCore>, member: RaftMember) {
    // Both steps decide from the state, so it must be current. After a crash during its join, for example, this
    // manager's replica may not know of the promotion yet.
    while manager.raft.read_barrier().await.is_err() {
        sleep(RETRY_INTERVAL).await;
    }

    finish_forced_cluster(&manager, member).await;
    register(&manager, member).await;
}

/// Forcing a new cluster first saves the new epoch on disk, and then commits it. A crash in between leaves a sole
/// manager whose state still has the old epoch.
async fn finish_forced_cluster(manager: &ManagerCore, member: RaftMember) {
    let has_old_epoch = manager.read(|state| {
        state
            .cluster()
            .is_some_and(|cluster| cluster.epoch != manager.epoch)
    });
    if !has_old_epoch || manager.members().len() != 1 {
        return;
    }

    let finish = Operation::ForceNewCluster {
        node: manager.node,
        raft_id: member.id.get(),
        addr: member.addr,
        epoch: manager.epoch,
        rehearsal: None,
    };
    if let Err(error) = manager.propose(finish).await {
        tracing::error!(%error, "cannot finish forcing a new cluster; repeat the command");
    }
}

/// Retries until the cluster state has this member's Raft id and address.
async fn register(manager: &ManagerCore, member: RaftMember) {
    while !manager.read(|state| is_registered(state, manager.node, member)) {
        if let Err(error) = manager.propose(member.set_manager(manager.node)).await {
            if is_new_failure(manager.node, &error) {
                tracing::warn!(
                    addr = %member.addr,
                    error = %wording().message(&error),
                    "cannot store the new address of this manager; trying again"
                );
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Whether the cluster state has this member's Raft id and address, or the node is no longer meant to be a manager.
fn is_registered(state: &State, node: NodeId, member: RaftMember) -> bool {
    let Some(node) = state.node(node) else {
        return true;
    };
    match &node.manager {
        Some(stored) => stored.raft_id == member.id.get() && stored.addr == member.addr,
        None => node.spec.role == NodeRole::Worker,
    }
}

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
