//! Serves the manager port: authorizes each peer against the cluster state, then dispatches on its `Hello`.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, Weak},
    time::Duration,
};

use ipnet::IpNet;
use overlay_dataplane::host::gateway_candidates;
use ring::digest;
use swarm_diagnosis::wording::wording;
use swarm_io::is_new_failure;
use swarm_state::{
    NewNode, NodeId, Operation, RequestError, RequestErrorKind, State, Version,
    object::{Cluster, Renewal},
    spec::NodeRole,
};
use tracing::Instrument;

use super::{
    control, fence, logs, nat, raft_member::ManagerCore, raft_transport, relay, returns, session,
};
use crate::{
    clock,
    kind::kind_of,
    rpc::{
        Accepted, Connection, Listener,
        messages::{
            Hello, IssueReply, IssueRequest, Issued, Location, RenewRequest, RootCaReply,
            WITHDRAWAL_PERIOD,
        },
    },
    security::{
        CaError, CertRole, IdentityError, JoinToken, NodeCertificate, NodeIdentity, NodeKey,
        PeerIdentity, RootCa, Validity,
    },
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

        // Limit the connections of workers only. A peer without a certificate has no node id to count by.
        let mut slot = None;
        if let Some(peer) = accepted.connection.peer()
            && accepted.hello.required_role() != Some(CertRole::Manager)
        {
            slot = workers.admit(peer.node_id);
            if slot.is_none() {
                if is_new_failure(manager.node, peer.node_id) {
                    tracing::warn!(node = %peer.node_id, "rejected a connection: the node has too many");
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
    let peer = connection.peer().map(|peer| peer.node_id);
    if !fence::welcome(&manager, &mut connection, &hello).await {
        return;
    }

    // The listener checks only the dates, which a wrong clock can make valid again. A renewal is told the reason.
    let is_revived = connection
        .peer()
        .is_some_and(|peer| is_superseded(&manager, peer));
    if is_revived && !matches!(hello, Hello::RenewCertificate(_)) {
        if is_new_failure((manager.node, peer), "superseded") {
            tracing::warn!(node = ?peer, "rejected a connection: the node has had a newer certificate");
        }
        return;
    }

    // Raft connections are authorized per message instead, so that a removed member can be told of its removal.
    let is_raft = matches!(hello, Hello::Raft);
    if !is_raft && !is_allowed(&manager, peer, &hello) {
        return;
    }

    match hello {
        Hello::RootCa => {
            let ca_pem = root_certificate(&manager);
            let _ = connection.send(&RootCaReply { ca_pem }).await;
        }
        Hello::Locate => {
            let location = locate(&manager, &connection);
            let _ = connection.send(&location).await;
        }
        Hello::IssueCertificate(request) => {
            let reply = issue(&manager, &connection, request).await;
            if let IssueReply::Refused { reason, .. } = &reply {
                tracing::debug!(reason, "refused a new node");
            }
            let _ = connection.send(&reply).await;
        }
        Hello::RenewCertificate(request) => {
            let reply = renew(&manager, connection.peer(), &request).await;
            let _ = connection.send(&reply).await;
        }
        Hello::Raft => serve_raft(&manager, connection).await,
        Hello::Session => {
            if let Some(node) = peer {
                session::serve(manager, connection, node).await;
            }
        }
        Hello::RelayedSession => {
            if let Some(node) = peer {
                relay::serve(manager, connection, node).await;
            }
        }
        Hello::SessionOf { node } => {
            tokio::select! {
                () = session::serve(Arc::clone(&manager), connection, node) => {}
                () = loses_control(&manager, peer) => {}
            }
        }
        Hello::Control => serve_control(manager, connection).await,
        Hello::Logs => {
            tokio::select! {
                () = logs::serve_follower(&manager, connection) => {}
                () = loses_control(&manager, peer) => {}
            }
        }
        Hello::Return => {
            if let Some(node) = peer
                && let Err(error) = returns::serve(&manager, connection, node).await
                && is_new_failure(node, &error)
            {
                tracing::info!(%node, %error, "a node's return was interrupted");
            }
        }
        Hello::Withdraw => withdraw(&manager, connection).await,
        Hello::Greet => {}
        Hello::Duplicate => {
            if let (Some(node), Some(greeting)) = (peer, connection.greeting) {
                manager.duplicates.record(node, greeting.addr.ip());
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
async fn serve_raft(manager: &ManagerCore, mut connection: Connection) {
    // The listener has already checked that the peer has a manager certificate.
    let Some(peer) = connection.peer().cloned() else {
        return;
    };
    if !is_raft_member(manager, &peer) {
        return receive_raft_messages(manager, connection, &peer).await;
    }

    // Lifting the size limit would let a removed member stream one endless message and never reach the
    // per-message check, so watch its membership as well.
    connection.accept_any_length();
    tokio::select! {
        () = receive_raft_messages(manager, connection, &peer) => {}
        () = loses_membership(manager, &peer) => {}
    }
}

/// Returns a short time after the peer has left the Raft group.
async fn loses_membership(manager: &ManagerCore, peer: &PeerIdentity) {
    manager.wait_while(|| is_raft_member(manager, peer)).await;
    tokio::time::sleep(FORMER_MEMBER_TIMEOUT).await;
}

async fn receive_raft_messages(manager: &ManagerCore, connection: Connection, peer: &PeerIdentity) {
    let (mut reader, _writer) = connection.split();
    let is_member = is_raft_member(manager, peer);
    loop {
        let mut report_progress = manager.raft.progress_reporter();
        let received = reader.assemble(Some(RAFT_IDLE_TIMEOUT), |partial| {
            if is_member {
                manager.catching_up.note();
                report_progress(partial);
            }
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

fn is_raft_member(manager: &ManagerCore, peer: &PeerIdentity) -> bool {
    is_promotion_unknown(manager, peer) || is_allowed(manager, Some(peer.node_id), &Hello::Raft)
}

/// Answers one request of another manager.
async fn serve_control(manager: Arc<ManagerCore>, mut connection: Connection) {
    let peer = connection.peer().map(|peer| peer.node_id);
    connection.accept_any_length();
    let received = tokio::select! {
        received = connection.recv(REQUEST_TIMEOUT) => received,
        () = loses_control(&manager, peer) => return,
    };
    let Ok(request) = received else {
        return;
    };

    // The peer may have been demoted or removed while we were waiting for the request.
    if !is_allowed(&manager, peer, &Hello::Control) {
        return;
    }

    control::serve(manager, connection, request).await;
}

/// Waits until the peer is demoted or removed.
async fn loses_control(manager: &ManagerCore, peer: Option<NodeId>) {
    manager
        .wait_while(|| is_allowed(manager, peer, &Hello::Control))
        .await;
}

/// Whether the peer's manager certificate is newer than any that our state has recorded, so that it cannot
/// know of its promotion. We have to accept such a peer: it may be the leader by now, and only its messages
/// can bring us up to date.
fn is_promotion_unknown(manager: &ManagerCore, peer: &PeerIdentity) -> bool {
    peer.role == CertRole::Manager
        && last_renewal(manager, peer.node_id).is_some_and(|last| peer.generation > last.issued)
}

/// Checks the peer against the cluster state, because it may have been removed or demoted since its
/// certificate was issued or the connection was opened.
///
/// A removed node may still open a session or ask for a certificate, since that is how it learns of its removal.
/// A demoted manager stays in the Raft group until another manager is the leader, and then finds out from the
/// reply to its next Raft message.
fn is_allowed(manager: &ManagerCore, peer: Option<NodeId>, hello: &Hello) -> bool {
    let Some(node) = peer else { return true };
    let Standing {
        removed,
        demoted,
        in_raft_group,
    } = Standing::of(node, manager);

    let allowed = match hello {
        Hello::Session
        | Hello::RelayedSession
        | Hello::RenewCertificate(_)
        | Hello::Greet
        | Hello::Return
        | Hello::Withdraw
        | Hello::IssueCertificate(_)
        | Hello::Duplicate => true,
        // A member's own vote may be needed to commit its removal.
        Hello::Raft => in_raft_group || (!removed && !demoted),
        Hello::Control | Hello::Logs | Hello::SessionOf { .. } => !removed && !demoted,
        Hello::RootCa | Hello::Locate => !removed,
    };
    if !allowed && is_new_failure((manager.node, node), removed) {
        tracing::info!(
            %node,
            removed,
            demoted,
            "rejected a connection: the node has been removed or demoted"
        );
    }
    allowed
}

/// The facts in the cluster state that determine what a node may do.
struct Standing {
    removed: bool,
    /// Whether the node's desired role is `worker`.
    demoted: bool,
    in_raft_group: bool,
}

impl Standing {
    fn of(id: NodeId, manager: &ManagerCore) -> Self {
        let mut standing = manager.read(|state| {
            let node = state.node(id);
            Self {
                removed: state.was_removed(id),
                demoted: node.is_some_and(|node| node.spec.role == NodeRole::Worker),
                in_raft_group: node.is_some_and(|node| node.manager.is_some()),
            }
        });

        // A new member is in the group before the state lists it as a manager.
        if !standing.in_raft_group {
            standing.in_raft_group = manager.members().iter().any(|member| member.node == id);
        }
        standing
    }

    /// The role for the node's next certificate. A demoted manager keeps the manager role until it has left
    /// the Raft group, because the other members would reject a worker's certificate, and the last manager
    /// has no one to hand over to.
    const fn role(&self) -> CertRole {
        if self.demoted && !self.in_raft_group {
            CertRole::Worker
        } else {
            CertRole::Manager
        }
    }
}

/// Issues a joining node's first certificate. Rejections use Docker's messages.
async fn issue(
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
    if request.returning.is_some()
        && let Err(error) =
            manager.read(|state| returns::check_identity(state, connection, id, role))
    {
        return refuse_because(error);
    }
    if let Err(error) = fence::check_version(manager, id, request.version, None) {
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
    if result.is_ok() && request.returning.is_some() {
        let renewal = Renewal {
            presented: generation,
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
async fn withdraw(manager: &ManagerCore, mut connection: Connection) {
    let Some(id) = connection.peer().map(|peer| peer.node_id) else {
        return;
    };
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

fn refuse(reason: &str) -> IssueReply {
    IssueReply::Refused {
        reason: reason.to_owned(),
        cause: None,
    }
}

fn refuse_because(error: RequestError) -> IssueReply {
    IssueReply::Refused {
        reason: wording().message(&error),
        cause: Some(error),
    }
}

const WRONG_TOKEN: &str = "A valid join token is necessary to join this cluster";
const NO_CLUSTER: &str = "this manager has not received the cluster's state yet; try again";

/// Renews a node's certificate, taking the role from the cluster state rather than from the old certificate.
///
/// Expired certificates are accepted, so that a swarm recovers after all its nodes have been off for a long
/// time. Removed nodes gain nothing from this, because they are checked against up-to-date state. To limit
/// the value of a stolen copy, an expired certificate is rejected once the node has renewed a newer one.
async fn renew(
    manager: &Arc<ManagerCore>,
    peer: Option<&PeerIdentity>,
    request: &RenewRequest,
) -> IssueReply {
    let Some(peer) = peer else {
        return refuse(UNKNOWN_NODE);
    };
    let node = peer.node_id;

    // Each renewal appends a small entry. Waiting here holds up one of the node's few connections, whereas
    // background tasks could pile up.
    manager.log_throttle.pace(node, 0).await;
    let has_expired = !peer.is_valid_at(clock::system_now());

    // Stale state is dangerous in these two cases. It could grant rights that the node has lost, or wrongly
    // demote it, and a manager deletes its Raft log when it receives a worker's certificate.
    let standing = Standing::of(node, manager);
    let is_manager = standing.in_raft_group || peer.role == CertRole::Manager;
    let is_being_demoted = standing.demoted && is_manager;
    if (has_expired || is_being_demoted)
        && let Err(error) = manager.raft.read_barrier().await
    {
        return refuse(&error.to_string());
    }

    if manager.read(|state| state.was_removed(node)) {
        return IssueReply::Removed;
    }
    let Some(last) = last_renewal(manager, node) else {
        return refuse(UNKNOWN_NODE);
    };
    if is_superseded(manager, peer) {
        return refuse("the certificate has expired, and the node has had a newer one");
    }

    // Look up the standing again, because the barrier may have brought in a role change.
    let role = Standing::of(node, manager).role();
    let renewal = Renewal {
        presented: peer.generation,
        issued: last.issued.max(peer.generation).saturating_add(1),
        outdated_below: if has_expired {
            peer.generation.saturating_add(1)
        } else {
            0
        },
        date: clock::now(),
    };
    let issued = match sign(manager, node, role, renewal.issued, &request.csr_pem) {
        Ok(issued) => issued,
        Err(reason) => return refuse(&reason),
    };

    // An unrecorded manager certificate would pass for a promotion, even after a demotion.
    let record = Operation::RenewCertificate { node, renewal };
    if role == CertRole::Manager {
        return match manager.propose(record).await {
            Ok(_) => IssueReply::Issued(issued),
            Err(error) => refuse_because(error),
        };
    }

    // A worker need not wait for the record. If that fails, the next renewal makes up for it.
    let proposer = Arc::clone(manager);
    manager.tasks.spawn("certificate record", async move {
        if let Err(error) = proposer.propose(record).await {
            tracing::debug!(%node, %error, "cannot record a renewal");
        }
    });
    IssueReply::Issued(issued)
}

/// Whether the certificate is or has been out of date, and the node has presented a later one.
fn is_superseded(manager: &ManagerCore, peer: &PeerIdentity) -> bool {
    let last = last_renewal(manager, peer.node_id).unwrap_or_default();
    if peer.is_valid_at(clock::system_now()) {
        last.revokes(peer.generation, clock::timestamp(peer.not_after))
    } else {
        peer.generation < last.presented
    }
}

/// Returns `None` if the node is unknown.
fn last_renewal(manager: &ManagerCore, node: NodeId) -> Option<Renewal> {
    manager.read(|state| Some(state.node(node)?.renewal))
}

const UNKNOWN_NODE: &str = "the node is not part of this cluster";

/// Lets a manager sign its own renewal, since it cannot reach the others with an expired certificate. This
/// grants no new rights: the manager already holds the CA key, and its peers check its role against the
/// cluster state.
pub(crate) fn renew_own_certificate(
    manager: &Arc<ManagerCore>,
    key: &NodeKey,
) -> Result<NodeIdentity, IssueError> {
    if manager.read(|state| state.node(manager.node).is_none()) {
        return Err(IssueError::Refused(NO_CLUSTER.to_owned()));
    }

    let role = Standing::of(manager.node, manager).role();

    // No log records this certificate, so it stays in the generation of the one that it replaces.
    let generation = manager.credentials().identity.subject().generation;
    let issued =
        sign(manager, manager.node, role, generation, &key.csr()?).map_err(IssueError::Refused)?;
    let identity = NodeIdentity::new(issued.ca_pem, issued.cert_pem, key.pem())?;

    let record = record_outdated(Arc::clone(manager), generation);
    manager.tasks.spawn("certificate record", record);
    Ok(identity)
}

/// Records that this manager's certificate was out of date, once there is a leader.
async fn record_outdated(manager: Arc<ManagerCore>, generation: u64) {
    let node = manager.node;
    let renewal = Renewal {
        outdated_below: generation.saturating_add(1),
        ..Renewal::default()
    };
    while manager
        .propose(Operation::RenewCertificate { node, renewal })
        .await
        .is_err()
    {
        tokio::time::sleep(REQUEST_TIMEOUT).await;
    }
}

/// Why a manager could not renew its own certificate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IssueError {
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Key(#[from] CaError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

fn sign(
    manager: &ManagerCore,
    node_id: NodeId,
    role: CertRole,
    generation: u64,
    csr_pem: &str,
) -> Result<Issued, String> {
    let cluster = manager
        .read(|state| state.cluster().cloned())
        .ok_or(NO_CLUSTER)?;
    issue_certificate(&cluster, node_id, role, generation, csr_pem)
}

/// Signs a node certificate with the cluster's issuing CA.
pub(crate) fn issue_certificate(
    cluster: &Cluster,
    node_id: NodeId,
    role: CertRole,
    generation: u64,
    csr_pem: &str,
) -> Result<Issued, String> {
    let cluster_id = cluster.id;
    let root = &cluster.root_ca;
    let issuer = root.issuer();
    let ca =
        RootCa::from_pem(&issuer.certificate, &issuer.key).map_err(|error| error.to_string())?;

    let subject = NodeCertificate {
        node_id,
        role,
        cluster_id,
        generation,
    };
    let validity = Validity::new(clock::system_now(), cluster.spec.certificate_lifetime());
    let certificate = ca
        .sign_csr(csr_pem, &subject, validity)
        .map_err(|error| error.to_string())?;

    // Append the cross-signed chain for peers that still trust only the previous root.
    let cert_pem = certificate + &issuer.cross_signed;
    Ok(Issued {
        node_id,
        cluster_id,
        cert_pem,
        ca_pem: root.certificate.clone(),
    })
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
