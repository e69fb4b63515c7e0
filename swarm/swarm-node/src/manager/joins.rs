//! Admits the nodes that present a join token, and removes those whose join has failed.

use aws_lc_rs::digest;
use swarm_state::{
    NewNode, NodeId, Operation, RequestError, RequestErrorKind, State, object::Renewal,
    spec::NodeRole,
};

use super::{
    access::last_renewal,
    certificates::{NO_CLUSTER, refuse, refuse_because, sign},
    greeting, nat,
    raft_member::ManagerCore,
};
use crate::{
    clock,
    rpc::{
        Connection,
        messages::{IssueReply, IssueRequest, WITHDRAWAL_PERIOD},
    },
    security::{CertRole, JoinToken},
};

/// Issues a joining node's first certificate. Rejections use Docker's messages.
pub(super) async fn issue(
    manager: &ManagerCore,
    connection: &Connection,
    request: IssueRequest,
) -> IssueReply {
    let role = match admit(manager, &request.token).await {
        Ok(role) => role,
        Err(error) => return refuse_because(error),
    };

    let id = request
        .returning
        .unwrap_or_else(|| manager.read(|state| new_node_id(state, &request)));
    if let Err(error) = greeting::check_version(manager, id, request.version, None) {
        return refuse(&error.to_string());
    }

    // Call back only after the token check, so that strangers cannot make the manager open connections.
    if let Some(port) = request.callback_port {
        let public = connection.remote_addr().ip().to_canonical();
        let target = manager
            .credentials()
            .addresses
            .target((public, port).into());
        if let Err(error) = nat::check_reachable(target).await {
            return refuse_because(error);
        }
    }

    // Sign before proposing, so that an invalid CSR does not leave a node behind in the cluster state.
    let cert_role = CertRole::from(role);
    let last = last_renewal(manager, id).unwrap_or_default();
    let generation = match request.returning {
        Some(_) => last.generation_after_loss(clock::now()),
        None => last.issued,
    };
    let issued = match sign(manager, id, cert_role, generation, &request.csr_pem) {
        Ok(issued) => issued,
        Err(reason) => return refuse(&reason),
    };

    let remote = connection.remote_addr();
    let node = NewNode {
        id,
        role,
        availability: request.availability,
        hostname: String::new(),
        addr: Some(remote.ip().to_canonical()),
        networks: request.networks,
    };
    let operation = match request.returning {
        Some(_) => Operation::ReadmitNode { node },
        None => Operation::JoinNode { node },
    };
    let mut result = manager.propose(operation).await;
    if result.is_ok()
        && request.returning.is_some()
        && let Some(peer) = connection.peer()
    {
        let renewal = Renewal {
            presented: peer.generation,
            issued: generation,
            outdated_below: 0,
            date: clock::now(),
        };
        result = manager
            .propose(Operation::RenewCertificate { node: id, renewal })
            .await;
    }
    match result {
        Ok(_) => {
            tracing::info!(node = %id, %cert_role, %remote, "issued a certificate to a new node");
            IssueReply::Issued(issued)
        }
        Err(error) => refuse_because(error),
    }
}

/// Derives the node id from the request, so that a node that retries after a lost reply doesn't join twice.
/// The id is unique because the CSR contains a fresh key, and hashing the token ties it to a role.
fn new_node_id(state: &State, request: &IssueRequest) -> NodeId {
    let mut hash = digest::Context::new(&digest::SHA256);
    hash.update(request.token.as_bytes());
    hash.update(request.csr_pem.as_bytes());

    // If the retry comes after the leader has abandoned the join, it needs the next id.
    loop {
        let bytes = hash.clone().finish().as_ref().first_chunk().copied();
        let id = NodeId::from_random(bytes.unwrap_or_else(clock::random));
        if !state.was_removed(id) {
            return id;
        }
        hash.update(&[0]);
    }
}

/// Removes a node whose join has failed. Only an operator can remove an established one.
pub(super) async fn withdraw(manager: &ManagerCore, mut connection: Connection, id: NodeId) {
    let now = manager.time();
    let removal = manager.read(|state| {
        let node = state.node(id)?;
        if node.is_joining() {
            return Some(Operation::AbandonJoin { id });
        }
        let is_new = now.since(node.meta.created_at) < WITHDRAWAL_PERIOD;
        (is_new && node.manager.is_none()).then_some(Operation::RemoveNode { id, force: true })
    });

    if let Some(removal) = removal
        && manager.propose_for(id, removal).await.is_ok()
    {
        tracing::info!(node = %id, "removed a node whose join has failed");
    }
    let is_removed = manager.read(|state| state.was_removed(id));
    let _ = connection.send(&is_removed).await;
}

/// Returns the role that a token grants.
async fn admit(manager: &ManagerCore, token: &str) -> Result<NodeRole, RequestError> {
    // The first check keeps strangers from causing Raft traffic. The second one catches a rotation that this
    // manager had not applied yet.
    check_token(manager, token)?;
    manager.read_barrier().await?;
    check_token(manager, token)
}

fn check_token(manager: &ManagerCore, token: &str) -> Result<NodeRole, RequestError> {
    let Some(tokens) = manager.read(|state| Some(state.cluster()?.tokens.clone())) else {
        return Err(RequestError::new(RequestErrorKind::Unavailable, NO_CLUSTER));
    };

    // The node does not ask for a role. It is implied by which of the two tokens it presents.
    for (role, lasting) in [
        (NodeRole::Manager, tokens.manager),
        (NodeRole::Worker, tokens.worker),
    ] {
        if let (Ok(lasting), Ok(token)) = (lasting.parse::<JoinToken>(), token.parse::<JoinToken>())
            && let Some(expiry_ms) = lasting.expiry_ms_of(&token)
        {
            if expiry_ms <= manager.time().as_millis() {
                let text =
                    "the ticket has expired by the managers' clocks; get a new one from a manager";
                return Err(RequestError::new(RequestErrorKind::InvalidArgument, text));
            }
            return Ok(role);
        }
    }
    Err(RequestError::rpc(
        RequestErrorKind::InvalidArgument,
        WRONG_TOKEN,
    ))
}

const WRONG_TOKEN: &str = "A valid join token is necessary to join this cluster";
