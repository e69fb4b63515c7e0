//! Serves the manager port: authorizes each peer against the cluster state, then dispatches on its `Hello`.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, Weak},
    time::Duration,
};

use ipnet::IpNet;
use overlay_dataplane::host::gateway_candidates;
use swarm_io::is_new_failure;
use swarm_state::{NodeId, Version};
use tracing::Instrument;

use super::{
    access, certificates, control, greeting, joins, logs, raft_member::ManagerCore, raft_transport,
    relay, returns, session,
};
use crate::{
    clock,
    kind::kind_of,
    rpc::{
        Accepted, Connection, Listener,
        greeting::Refusal,
        messages::{Denial, Hello, IssueReply, Location, RootCaReply},
    },
    security::{CertRole, PeerIdentity},
};

/// A control connection without a request is closed after this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// An idle Raft connection is closed after this long. Heartbeats are far more frequent.
const RAFT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Grace period for a removed member to finish its message, so that Raft can reply that it was removed.
const FORMER_MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// Each connection has its own buffers, so this bounds the memory that a worker can make us allocate. A healthy worker
/// needs one connection for its session, and briefly one or two more.
const MAX_CONNECTIONS_PER_WORKER: usize = 16;

/// Accepts connections until the manager stops.
pub(super) async fn run(manager: Arc<ManagerCore>, mut listener: Listener) {
    let mut workers = WorkerConnections::default();
    loop {
        let accepted = listener.accept().await;

        let mut slot = None;
        if let Some(node) = charged_node(&manager, &accepted) {
            slot = workers.admit(node);
            if slot.is_none() {
                if is_new_failure(manager.node, node) {
                    tracing::warn!(%node, "rejected a connection: the node has too many");
                }
                continue;
            }
        }

        let span = tracing::debug_span!(
            "peer",
            id = accepted.connection.peer().map(|peer| display(peer.node_id)),
            remote = %accepted.connection.remote_addr(),
            purpose = kind_of(&accepted.hello)
        );
        let serving = serve_while_trusted(Arc::clone(&manager), accepted);
        manager.tasks.spawn("connection", async move {
            serving.instrument(span).await;
            drop(slot);
        });
    }
}

/// The node whose limit a connection counts against. Only managers may have any number of connections. Those
/// without a certificate are limited by the listener.
fn charged_node(manager: &ManagerCore, accepted: &Accepted) -> Option<NodeId> {
    let peer = accepted.connection.peer()?;
    if accepted.hello.required_role() != Some(CertRole::Manager) || !is_raft_member(manager, peer) {
        return Some(peer.node_id);
    }

    // Otherwise a worker could have as many sessions again through each follower.
    if let Hello::SessionOf { node } = accepted.hello {
        return Some(node);
    }
    None
}

/// Counts the open connections of each node, as references to one `Arc` per node.
#[derive(Default)]
struct WorkerConnections(BTreeMap<NodeId, Weak<()>>);

impl WorkerConnections {
    /// Returns a slot that is in use until it is dropped, or `None` if the node has no free one.
    fn admit(&mut self, node: NodeId) -> Option<Arc<()>> {
        if let Some(slot) = self.0.get(&node).and_then(Weak::upgrade) {
            // The count includes the reference that we have just created.
            return (Arc::strong_count(&slot) <= MAX_CONNECTIONS_PER_WORKER).then_some(slot);
        }

        self.0.retain(|_, slots| slots.strong_count() > 0);
        let slot = Arc::new(());
        self.0.insert(node, Arc::downgrade(&slot));
        Some(slot)
    }
}

/// Serves a connection, closing it if a root rotation leaves the peer's certificate untrusted.
async fn serve_while_trusted(manager: Arc<ManagerCore>, Accepted { connection, hello }: Accepted) {
    let certificates = connection.peer_certificates();
    let config = connection.accepted_with().cloned();
    let remote = connection.remote_addr();
    let is_distrusted = async {
        // A peer without a certificate has no trust to lose, so a rotation does not affect it.
        if certificates.is_empty() {
            pending::<()>().await;
        }
        manager.distrusts(&certificates, config.as_ref()).await;
    };

    tokio::select! {
        () = serve(Arc::clone(&manager), connection, hello) => {}
        () = is_distrusted => {
            tracing::info!(%remote, "closed a connection: its certificate authority was replaced");
        }
    }
}

async fn serve(manager: Arc<ManagerCore>, mut connection: Connection, hello: Hello) {
    if let Err(denial) = access::admit(&manager, connection.peer(), &hello).await {
        return turn_away(&manager, connection, &hello, denial).await;
    }

    let refusal = greeting::note_greeting(&manager, &connection, &hello).await;
    if greeting::welcome(&manager, &mut connection, &hello, refusal).await {
        dispatch(manager, connection, hello).await;
    }
}

/// Tells the peer why it is not served, in the form that it expects.
async fn turn_away(
    manager: &ManagerCore,
    mut connection: Connection,
    hello: &Hello,
    denial: Denial,
) {
    let node = connection.peer().map(|peer| peer.node_id);
    if is_new_failure((manager.node, node), denial) {
        tracing::info!(reason = %denial, node = node.map(display), "rejected a connection");
    }

    let wants_certificate = matches!(
        hello,
        Hello::IssueCertificate(_) | Hello::RenewCertificate(_)
    );
    let is_former_member = matches!(hello, Hello::Raft) && denial != Denial::Superseded;
    let refusal = (!wants_certificate && !is_former_member).then_some(Refusal::Denied(denial));
    if !greeting::welcome(manager, &mut connection, hello, refusal).await {
        return;
    }

    if wants_certificate {
        let _ = connection.send(&certificates::deny(denial)).await;
    } else if let Ok(message) = connection.recv_bytes(FORMER_MEMBER_TIMEOUT).await {
        // Raft only replies that this member was removed.
        manager.raft.receive_from_former_member(message);
    }
}

async fn dispatch(manager: Arc<ManagerCore>, mut connection: Connection, hello: Hello) {
    match (hello, connection.peer().cloned()) {
        (Hello::RootCa, _) => {
            let ca_pem = root_certificate(&manager);
            let _ = connection.send(&RootCaReply { ca_pem }).await;
        }
        (Hello::Locate, _) => {
            let location = locate(&manager, &connection);
            let _ = connection.send(&location).await;
        }
        (Hello::IssueCertificate(request), _) => {
            let reply = joins::issue(&manager, &connection, request).await;
            if let IssueReply::Refused { reason, .. } = &reply {
                tracing::debug!(reason, "refused a new node");
            }
            let _ = connection.send(&reply).await;
        }
        (_, None) => debug_assert!(false, "a peer was admitted without a certificate"),
        (Hello::RenewCertificate(request), Some(peer)) => {
            let reply = certificates::renew(&manager, &peer, &request).await;
            let _ = connection.send(&reply).await;
        }
        (Hello::Raft, Some(peer)) => serve_raft(&manager, connection, &peer).await,
        (Hello::Session, Some(peer)) => session::serve(manager, connection, peer.node_id).await,
        (Hello::RelayedSession, Some(peer)) => {
            relay::serve(manager, connection, peer.node_id).await
        }
        (Hello::SessionOf { node }, Some(peer)) => {
            tokio::select! {
                () = session::serve(Arc::clone(&manager), connection, node) => {}
                () = loses_control(&manager, &peer) => {}
            }
        }
        (Hello::Control, Some(peer)) => serve_control(manager, connection, &peer).await,
        (Hello::Logs, Some(peer)) => {
            tokio::select! {
                () = logs::serve_follower(&manager, connection) => {}
                () = loses_control(&manager, &peer) => {}
            }
        }
        (Hello::Return, Some(peer)) => {
            let is_member = || access::check(&manager, Some(&peer), &Hello::Return).is_ok();
            tokio::select! {
                () = returns::serve(&manager, connection, peer.node_id) => {}
                () = manager.wait_while(is_member) => {}
            }
        }
        (Hello::Withdraw, Some(peer)) => joins::withdraw(&manager, connection, peer.node_id).await,
        (Hello::Greet, Some(_)) => {}
        (Hello::Duplicate, Some(peer)) => {
            if let Some(greeting) = connection.greeting {
                manager.duplicates.record(peer.node_id, greeting.addr.ip());
            }
        }
    }
}

/// Returns the root certificate from the cluster state or, on a new manager without state, from its own identity.
fn root_certificate(manager: &ManagerCore) -> String {
    let stored = manager.read(|state| Some(state.cluster()?.root_ca.certificate.clone()));
    stored.unwrap_or_else(|| manager.credentials().identity.ca_pem().to_owned())
}

fn locate(manager: &ManagerCore, connection: &Connection) -> Location {
    let used_gateways = manager.read(|state| {
        gateway_candidates()
            .map(|candidate| IpNet::V4(candidate.trunc()))
            .filter(|subnet| state.is_used_by_swarm(*subnet))
            .collect()
    });

    let credentials = manager.credentials();
    let addresses = credentials.addresses;
    Location {
        version: Version::current(),
        manager: addresses.manager_addr(),
        data_path: addresses.data_path.advertised,
        time: clock::now(),
        client: connection.remote_addr().ip().to_canonical(),
        used_gateways,
        statement: credentials.epochs.statement(),
        cluster: Some(credentials.identity.subject().cluster_id),
    }
}

/// Passes the messages of another manager to Raft.
async fn serve_raft(manager: &ManagerCore, mut connection: Connection, peer: &PeerIdentity) {
    // Lifting the size limit would let a removed member stream one endless message and never reach the
    // per-message check, so watch its membership as well.
    connection.accept_any_length();
    tokio::select! {
        () = receive_raft_messages(manager, connection, peer) => {}
        () = loses_membership(manager, peer) => {}
    }
}

/// Returns a short time after the peer has left the Raft group.
async fn loses_membership(manager: &ManagerCore, peer: &PeerIdentity) {
    manager.wait_while(|| is_raft_member(manager, peer)).await;
    tokio::time::sleep(FORMER_MEMBER_TIMEOUT).await;
}

async fn receive_raft_messages(manager: &ManagerCore, connection: Connection, peer: &PeerIdentity) {
    let (mut reader, _writer) = connection.split();
    loop {
        let mut report_progress = manager.raft.progress_reporter();
        let received = reader.assemble(Some(RAFT_IDLE_TIMEOUT), |partial| {
            manager.catching_up.note();
            report_progress(partial);
        });
        let Ok(message) = received.await else { break };

        if !is_raft_member(manager, peer) {
            manager.raft.receive_from_former_member(message);
            return;
        }
        tracing::trace!(len = message.len(), "received a Raft message");
        manager.raft.receive(message);
    }

    // The connection has closed or gone silent. If it was the leader's and its process has exited, we can start an
    // election without waiting for the timeout.
    raft_transport::check_process(manager, peer.node_id).await;
}

/// Answers one request of another manager.
async fn serve_control(manager: Arc<ManagerCore>, mut connection: Connection, peer: &PeerIdentity) {
    connection.accept_any_length();
    let received = tokio::select! {
        received = connection.recv(REQUEST_TIMEOUT) => received,
        () = loses_control(&manager, peer) => return,
    };
    let Ok(request) = received else {
        return;
    };

    // The peer may have been demoted or removed while we were waiting for the request.
    if !has_control(&manager, peer) {
        return;
    }

    control::serve(manager, connection, request).await;
}

/// Waits until the peer is demoted or removed.
async fn loses_control(manager: &ManagerCore, peer: &PeerIdentity) {
    manager.wait_while(|| has_control(manager, peer)).await;
}

fn has_control(manager: &ManagerCore, peer: &PeerIdentity) -> bool {
    access::check(manager, Some(peer), &Hello::Control).is_ok()
}

fn is_raft_member(manager: &ManagerCore, peer: &PeerIdentity) -> bool {
    access::check(manager, Some(peer), &Hello::Raft).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_has_a_limited_number_of_connections() {
        let [greedy, other] = [1, 2].map(|byte| NodeId::from_random([byte; 16]));
        let mut workers = WorkerConnections::default();

        let mut slots = Vec::from_iter((0..100).filter_map(|_| workers.admit(greedy)));
        assert_eq!(slots.len(), MAX_CONNECTIONS_PER_WORKER);
        assert!(workers.admit(other).is_some());

        slots.pop();
        assert!(workers.admit(greedy).is_some());
    }
}
