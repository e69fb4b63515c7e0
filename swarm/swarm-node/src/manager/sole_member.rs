//! Turns a Raft log into that of a group with one member, in a new epoch.

use std::path::Path;

use overlay_raft::{MemberId, SoleMember};
use swarm_state::{NodeId, Operation, RequestError};

use super::{MemberContext, ReplicatedState, raft_group::open_log};
use crate::{
    clock,
    config::NodeConfig,
    epoch::KnownEpoch,
    errors::{host_error, internal},
    security::DataKey,
    state_file::StateFile,
};

/// Moves `state` to a new epoch, newer than any that this node has seen.
pub(crate) async fn in_next_epoch(
    config: &NodeConfig,
    state: StateFile,
) -> Result<StateFile, RequestError> {
    let known = KnownEpoch::load(&config.data_dir, state.epoch)
        .await
        .map_err(host_error)?;
    Ok(StateFile {
        epoch: known.epoch().next(clock::now(), state.manager_addr()),
        // Disable clone detection: the operator has chosen this host, whatever runs at the old address.
        moved_from: None,
        ..state
    })
}

/// Describes a Raft group with this node as its only member. Its first command removes the other managers
/// from the cluster state.
pub(crate) fn sole_member(node: NodeId, state: &StateFile) -> Result<SoleMember, RequestError> {
    let addr = state.manager_addr();
    let raft_id = state.raft_id.unwrap_or_default();
    let operation = Operation::ForceNewCluster {
        node,
        raft_id,
        addr,
        epoch: state.epoch,
    };
    let command = operation.at(clock::now());

    Ok(SoleMember {
        id: MemberId::new(raft_id).map_err(internal)?,
        context: MemberContext { node, addr }.to_bytes(),
        command: command.to_entry().map_err(internal)?.into(),
    })
}

pub(crate) fn rewrite_log(
    data_dir: &Path,
    sole_member: SoleMember,
    data_key: DataKey,
) -> Result<(), RequestError> {
    let (_, mut log) = open_log(data_dir, Some(data_key)).map_err(host_error)?;
    sole_member
        .rewrite_log(&mut log, ReplicatedState::detached())
        .map_err(host_error)
}
