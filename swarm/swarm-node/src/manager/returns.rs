//! Tells a node from another epoch or history whether it can take an assignment. See [`swarm_state::returning`].

use std::time::Duration;

use overlay_dataplane::health::list_names;
use swarm_diagnosis::{untrusted_text::printable, wording::wording};
use swarm_io::is_new_failure;
use swarm_state::{
    NodeId, Operation, ReplyValue, RequestError,
    leader::Input,
    object::{Hold, Node},
    returning::RunningWorkloads,
};

use super::raft_member::ManagerCore;
use crate::{
    clock,
    errors::unavailable,
    rpc::{
        Connection,
        session::{ReturnReply, ReturnRequest, worker_message_limit},
    },
};

impl ManagerCore {
    /// Keeps the tasks of a node that has not returned yet from being replaced.
    pub(crate) fn await_node(&self, node: NodeId) {
        self.decide(|leader| leader.handle_input(clock::instant(), Input::Awaited(node)));
    }
}

/// Serves a `Hello::Return`. After an error the connection is closed, and the node tries again.
pub(super) async fn serve(manager: &ManagerCore, mut connection: Connection, node: NodeId) {
    connection.set_limit(worker_message_limit(0));
    let Ok(request) = connection.recv(REQUEST_TIMEOUT).await else {
        return;
    };

    match answer(manager, node, &request).await {
        Ok(reply) => drop(connection.send(&reply).await),
        Err(error) => {
            if is_new_failure(node, &error) && manager.throttle.may_log(node) {
                tracing::info!(%node, %error, "a node's return was interrupted");
            }
        }
    }
}

async fn answer(
    manager: &ManagerCore,
    id: NodeId,
    request: &ReturnRequest,
) -> Result<ReturnReply, RequestError> {
    manager.read_barrier().await?;
    if request
        .seen
        .is_some_and(|seen| manager.read(|state| state.has_passed(seen)))
    {
        return Ok(ReturnReply::SameHistory);
    }

    let node = manager
        .read(|state| state.node(id).cloned())
        .ok_or_else(|| unavailable("the node has just been removed"))?;

    let Some(hold) = find_hold(manager, &node, request).await? else {
        return Ok(ReturnReply::Accepted);
    };
    if node.status.hold.as_ref() != Some(&hold) {
        let hold = hold.clone();
        manager
            .propose_for(id, Operation::HoldNode { node: id, hold })
            .await?;
    }
    Ok(ReturnReply::Held(hold))
}

async fn find_hold(
    manager: &ManagerCore,
    node: &Node,
    request: &ReturnRequest,
) -> Result<Option<Hold>, RequestError> {
    // The node has seen a position in this epoch, and the caller has not found it in our history, so the
    // managers were rolled back. An assignment would roll the node back too, unless an operator has drained it.
    if request.seen.is_some() && !node.status.is_drained_to_return {
        return Ok(Some(Hold::MissingHistory));
    }
    if !node.status.is_returning {
        return Ok(None);
    }

    let mut reasons = Vec::new();
    let services = manager.read(|state| request.running.unknown_services(state, node));
    if !services.is_empty() {
        let noun = if services.len() == 1 {
            "service"
        } else {
            "services"
        };
        reasons.push(format!(
            "the managers do not know the {noun} {}",
            list_names(services)
        ));
    }
    reasons.extend(reattach(manager, node.id, &request.running).await?);

    // The names come from the node, which we do not trust, and are shown to operators.
    let text = printable(&reasons.join("; "), MAX_REASON_LEN);
    Ok((!reasons.is_empty()).then_some(Hold::Workloads(text)))
}

/// Requests the node's attachments again, and returns the first refusal. It carries on after one, because the
/// held node keeps using the other addresses, which must not be given away.
async fn reattach(
    manager: &ManagerCore,
    node: NodeId,
    running: &RunningWorkloads,
) -> Result<Option<String>, RequestError> {
    let mut first_refusal = None;
    for request in &running.attachments {
        let refusal = match manager.read(|state| running.reattach(state, node, request)) {
            Ok(Some(operation)) => refusal_in(manager.propose_for(node, operation).await?.value),
            Ok(None) => None,
            Err(error) => Some(error),
        };

        if first_refusal.is_none()
            && let Some(error) = refusal
        {
            let subnets = running.subnets.get(&request.network).into_iter().flatten();
            let subnets = list_names(subnets.map(ToString::to_string));
            let reason = wording().message(&error);
            first_refusal = Some(format!(
                "{} cannot be attached to {} ({subnets}): {reason}",
                request.name, request.network
            ));
        }
    }
    Ok(first_refusal)
}

fn refusal_in(reply: ReplyValue) -> Option<RequestError> {
    let ReplyValue::Refused(mut refused) = reply else {
        return None;
    };
    refused.pop().map(|(_, error)| error)
}

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_REASON_LEN: usize = 600;
