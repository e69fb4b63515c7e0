//! Turns a Raft log into that of a group with one member, in a new epoch.

use std::path::Path;

use overlay_raft::{LogStore as _, MemberId, Payload, SoleMember, StateMachine as _};
use swarm_state::{
    NodeId, Operation, RequestError,
    epochs::{LogPosition, Takeover},
    object::{Cluster, Epoch},
};

use super::{
    MemberContext, ReplicatedState,
    raft_group::{log_error, open_log},
};
use crate::{
    clock,
    errors::{cannot, host_problem, internal},
    security::DataKey,
    state_file::StateFile,
};

/// Moves `state` to a new epoch.
pub(crate) fn begin_epoch(state: &mut StateFile, takeover: Takeover) {
    let epoch = Epoch::from_random(clock::random());
    let chain = state.epoch.chain.clone().followed_by(epoch, takeover);
    state.epoch.enter(chain, Some(state.manager_addr()));

    // Disable clone detection: the operator has chosen this host, whatever runs at the old address.
    state.moved_from = None;
}

/// Returns where a stopped manager's log ends. This blocks.
pub(crate) fn end_of_log(data_dir: &Path, data_key: DataKey) -> Result<LogPosition, RequestError> {
    let no_state =
        || host_problem("the log of this manager does not contain the state of the cluster");
    let (_, mut log) = open_log(data_dir, Some(data_key)).map_err(log_error)?;
    let stored = log.load().map_err(log_error)?.ok_or_else(no_state)?;
    let snapshot = stored.snapshot.ok_or_else(no_state)?;

    // A manager that has not finished joining would continue with an empty state.
    let mut replayed = ReplicatedState::detached();
    replayed
        .restore(&snapshot.data)
        .map_err(cannot("replay the Raft log"))?;
    for entry in stored
        .entries
        .iter()
        .filter(|entry| entry.index > snapshot.index)
    {
        if let Payload::Command(command) | Payload::Forwarded { command, .. } = &entry.payload {
            replayed
                .apply(entry.index, command)
                .map_err(cannot("replay the Raft log"))?;
        }
    }
    replayed.state().cluster().ok_or_else(no_state)?;

    let last = stored
        .entries
        .last()
        .filter(|entry| entry.index > snapshot.index);
    Ok(LogPosition {
        term: last.map_or(snapshot.term, |entry| entry.term),
        index: last.map_or(snapshot.index, |entry| entry.index),
    })
}

/// Describes a Raft group with this node as its only member. Its first command removes the other managers
/// from the cluster state.
pub(crate) fn sole_member(
    node: NodeId,
    state: &StateFile,
    rehearsal: Option<Cluster>,
) -> Result<SoleMember, RequestError> {
    let addr = state.manager_addr();
    let raft_id = state.raft_id.unwrap_or_default();
    let operation = Operation::ForceNewCluster {
        node,
        raft_id,
        addr,
        epoch: state.epoch.chain.epoch,
        rehearsal: rehearsal.map(Box::new),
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
    let (_, mut log) = open_log(data_dir, Some(data_key)).map_err(log_error)?;
    sole_member
        .rewrite_log(&mut log, ReplicatedState::detached())
        .map_err(cannot("rewrite the Raft log"))
}
