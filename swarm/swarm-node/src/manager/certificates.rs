//! Signs and renews the certificates of nodes.

use std::sync::Arc;

use overlay_dataplane::health::Pace;
use swarm_diagnosis::wording::wording;
use swarm_state::{
    NodeId, Operation, RequestError,
    object::{Cluster, Renewal},
};

use super::{
    access::{self, Standing, last_renewal},
    raft_member::ManagerCore,
};
use crate::{
    clock,
    rpc::messages::{Denial, Hello, IssueReply, Issued, RenewRequest},
    security::{
        CaError, CertRole, IdentityError, NodeCertificate, NodeIdentity, NodeKey, PeerIdentity,
        RootCa, Validity,
    },
};

/// Renews a node's certificate, taking the role from the cluster state rather than from the old certificate.
///
/// Expired certificates are accepted, so that a swarm recovers after all its nodes have been off for a long
/// time. Removed nodes gain nothing from this, because they are checked against up-to-date state. To limit
/// the value of a stolen copy, an expired certificate is rejected once the node has renewed a newer one.
pub(super) async fn renew(
    manager: &Arc<ManagerCore>,
    peer: &PeerIdentity,
    request: &RenewRequest,
) -> IssueReply {
    let node = peer.node_id;

    // Each renewal appends a small entry. Waiting here holds up one of the node's few connections, whereas
    // background tasks could pile up.
    manager.throttle.pace_entry(node, 0).await;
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

    // Ask again, because the barrier may have brought in a removal or a role change.
    let hello = Hello::RenewCertificate(request.clone());
    if let Err(denial) = access::admit(manager, Some(peer), &hello).await {
        return deny(denial);
    }
    let Some(last) = last_renewal(manager, node) else {
        return deny(Denial::UnknownNode);
    };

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
        tokio::time::sleep(Pace::SLOW / 2).await;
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

pub(super) fn sign(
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

pub(super) fn deny(denial: Denial) -> IssueReply {
    if denial == Denial::Removed {
        return IssueReply::Removed;
    }
    refuse(&denial.to_string())
}

pub(super) fn refuse(reason: &str) -> IssueReply {
    IssueReply::Refused {
        reason: reason.to_owned(),
        cause: None,
    }
}

pub(super) fn refuse_because(error: RequestError) -> IssueReply {
    IssueReply::Refused {
        reason: wording().message(&error),
        cause: Some(error),
    }
}

pub(super) const NO_CLUSTER: &str =
    "this manager has not received the cluster's state yet; try again";
