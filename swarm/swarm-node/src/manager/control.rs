//! Serves requests that other managers forward to the leader.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use overlay_raft::{MemberId, ProposeError};
use swarm_io::is_new_failure;
use swarm_state::{NodeId, Operation, RequestError, RequestErrorKind};
use tokio::time::timeout;

use super::{
    raft_member::{LeaderReply, ManagerCore, propose_error},
    state_machine::MemberContext,
};
use crate::{
    clock,
    kind::kind_of,
    rpc::{
        Connection,
        control::{ControlReply, ControlRequest},
    },
};

/// Timeout for a TCP connection to a new manager.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Handles one request from another manager.
pub(super) async fn serve(
    manager: Arc<ManagerCore>,
    connection: Connection,
    request: ControlRequest,
) {
    tracing::debug!(request = kind_of(&request), "answering a request");

    let reply = match request {
        ControlRequest::AskNodes { .. } if !manager.is_leader() => ControlReply::NotLeader,
        ControlRequest::AskNodes { nodes, question } => {
            ControlReply::Answers(manager.ask_in_sessions(nodes, &question).await)
        }
        // A joining node may know only one manager, so forward its request if we are not the leader.
        request @ (ControlRequest::JoinRaft { .. } | ControlRequest::LeaveRaft { .. })
            if !manager.is_leader() =>
        {
            match manager.ask_leader(&request).await {
                LeaderReply::Reply(reply) => reply,
                LeaderReply::NotSent | LeaderReply::Unknown => ControlReply::NotLeader,
            }
        }
        ControlRequest::JoinRaft {
            node,
            raft_id,
            addr,
        } => reply_to(add_member(&manager, node, raft_id, addr).await),
        ControlRequest::LeaveRaft { node } => reply_to(remove_member(&manager, node).await),
    };

    let (_, mut writer) = connection.split();
    let _ = writer.send_large(reply).await;
}

fn reply_to(result: Result<(), ControlReply>) -> ControlReply {
    match result {
        Ok(()) => ControlReply::Done,
        Err(reply) => reply,
    }
}

/// Adds a node to the Raft group. It becomes a voter once it has caught up with the log.
async fn add_member(
    manager: &ManagerCore,
    node: NodeId,
    raft_id: u64,
    addr: SocketAddr,
) -> Result<(), ControlReply> {
    let raft_id = MemberId::new(raft_id).map_err(|error| unavailable(error.to_string()))?;

    // Check before changing the group, so that a blocked port fails right away and with a useful message.
    if !is_port_open(manager, addr).await {
        return Err(unavailable(format!(
            "the leader cannot reach the new manager at {addr}; is its port open?"
        )));
    }

    let context = MemberContext { node, addr };
    match raft_id_of(manager, node) {
        // The reply to an earlier request was lost.
        Some(known) if known == raft_id => return Ok(()),
        // The node has a new Raft id because it lost its log or an earlier join failed. Drop the stale member
        // first.
        Some(former) => {
            let removed = manager.raft.remove_member(former).await;
            removed.map_err(|error| failed(&error))?;
        }
        None => {}
    }

    manager
        .raft
        .add_member(raft_id, context.to_bytes())
        .await
        .map_err(|error| failed(&error))?;

    // A promotion that keeps failing adds and removes its learner each time.
    if is_new_failure(node, addr) {
        tracing::info!(%node, %addr, "added a manager to the Raft group");
    }
    Ok(())
}

fn unavailable(reason: String) -> ControlReply {
    ControlReply::Rejected(RequestError::rpc(RequestErrorKind::Unavailable, reason))
}

/// Whether `addr` accepts TCP connections. This does not verify who is listening.
async fn is_port_open(manager: &ManagerCore, addr: SocketAddr) -> bool {
    let target = manager.credentials().addresses.target(addr);
    let connected = timeout(DIAL_TIMEOUT, target.connect()).await;
    matches!(connected, Ok(Ok(_)))
}

/// Looks up the node's id in the Raft configuration, which may be ahead of the applied state.
fn raft_id_of(manager: &ManagerCore, node: NodeId) -> Option<MemberId> {
    for (id, context) in &manager.status().members {
        if MemberContext::from_bytes(context).is_some_and(|context| context.node == node) {
            return Some(*id);
        }
    }
    None
}

/// Removes a node from the Raft group and clears its manager status in the cluster state. A leader cannot
/// remove itself, so that is left to its successor.
pub(super) async fn remove_member(manager: &ManagerCore, node: NodeId) -> Result<(), ControlReply> {
    if let Some(raft_id) = raft_id_of(manager, node) {
        let had_vote = manager.status().voters.contains(&raft_id);
        manager
            .raft
            .remove_member(raft_id)
            .await
            .map_err(|error| failed(&error))?;
        if had_vote || is_new_failure(node, "no vote") {
            tracing::info!(%node, "removed a manager from the Raft group");
        }
    }

    let is_unset = manager.read(|state| state.node(node).is_none_or(|node| node.manager.is_none()));
    if is_unset {
        return Ok(());
    }

    let command = Operation::UnsetManager { node }.at(clock::now());
    let result = manager
        .propose_as_leader(&command)
        .await
        .map_err(|error| failed(&error))?;
    result.map(drop).map_err(ControlReply::Rejected)
}

fn failed(error: &ProposeError) -> ControlReply {
    if matches!(error, ProposeError::NotLeader { .. }) {
        return ControlReply::NotLeader;
    }
    ControlReply::Rejected(propose_error(error))
}
