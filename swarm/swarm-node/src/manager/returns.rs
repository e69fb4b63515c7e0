//! Takes in the nodes that come from another epoch.

use std::time::Duration;

use swarm_state::{
    NodeId, Operation, ReplyValue, RequestError, RequestErrorKind, State, leader::Input,
    spec::NodeRole,
};

use super::raft_member::ManagerCore;
use crate::clock;
use crate::rpc::{
    Connection,
    session::{ReturnRefusal, ReturnStep, worker_message_limit},
};

impl ManagerCore {
    /// Keeps the tasks of a node that has not returned yet from being replaced.
    pub(crate) fn await_node(&self, node: NodeId) {
        self.decide(|leader| leader.handle_input(clock::instant(), Input::Awaited(node)));
    }
}

/// Serves a `Hello::Return`. After an error the connection is closed, and the node tries again.
pub(super) async fn serve(
    manager: &ManagerCore,
    mut connection: Connection,
    node: NodeId,
) -> Result<(), RequestError> {
    manager.read_barrier().await?;
    connection.set_limit(worker_message_limit(0));

    while let Ok(step) = connection.recv(STEP_TIMEOUT).await {
        let reply = match manager.read(|state| operation_for(state, node, step)) {
            Ok(Some(operation)) => refusal_in(manager.propose_for(node, operation).await?.value),
            Ok(None) => Ok(()),
            Err(refusal) => Err(refusal),
        };
        if connection.send(&reply).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Checks that a peer with a join token for `role` may have a certificate for the node `id`.
///
/// If the CA was replaced after the backup, we cannot verify the node's certificate. Then it has to come
/// from its recorded address, and must not have returned already.
pub(super) fn check_identity(
    state: &State,
    connection: &Connection,
    id: NodeId,
    role: NodeRole,
) -> Result<(), RequestError> {
    let has_certificate = connection.peer().is_some_and(|peer| peer.node_id == id);
    let remote = connection.remote_addr().ip().to_canonical();
    let is_expected = state.node(id).is_none_or(|node| {
        let gains_no_role = role == NodeRole::Manager || node.spec.role == NodeRole::Worker;
        node.status.is_returning && node.status.addr == Some(remote) && gains_no_role
    });
    if has_certificate || is_expected {
        return Ok(());
    }

    let text = format!(
        "nothing proves that the host at {remote} is node {id}; it has to leave, and join as a new node"
    );
    Err(RequestError::new(RequestErrorKind::PermissionDenied, text))
}

fn operation_for(
    state: &State,
    node: NodeId,
    step: ReturnStep,
) -> Result<Option<Operation>, ReturnRefusal> {
    // A removed node is told so in its session.
    if state.was_removed(node)
        || !state
            .node(node)
            .ok_or(ReturnRefusal::UnknownNode)?
            .status
            .is_returning
    {
        return Ok(None);
    }

    Ok(match step {
        ReturnStep::Salvage(survivor) if state.knows_workload(survivor.id()) => None,
        ReturnStep::Salvage(survivor) => Some(Operation::Salvage { node, survivor }),
        ReturnStep::Finish { revision } => Some(Operation::FinishReturn { node, revision }),
    })
}

fn refusal_in(reply: ReplyValue) -> Result<(), ReturnRefusal> {
    if let ReplyValue::Refused(mut refused) = reply
        && let Some((_, error)) = refused.pop()
    {
        return Err(ReturnRefusal::Workload(error));
    }
    Ok(())
}

const STEP_TIMEOUT: Duration = Duration::from_secs(30);
