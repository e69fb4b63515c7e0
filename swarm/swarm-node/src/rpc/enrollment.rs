//! Certificate enrollment. A node authenticates with a join token to obtain its first certificate, and with
//! its current certificate to renew it.
//!
//! ```text
//!   node                                      manager
//!    │ ── any certificate accepted ── RootCa ──▶ │
//!    │ ◀───────────────────────────── ca_pem ─── │   digest compared with the token's
//!    │ ── manager of that root ────── Locate ──▶ │
//!    │ ◀──────────────── its address, and ours ─ │   compared with the advertised addresses
//!    │ ── manager of that root ─── csr, token ─▶ │
//!    │ ◀──────────── node id, cert, cluster id ─ │   checked against key and root
//! ```

use std::{io, net::SocketAddr, time::Duration};

use swarm_io::addresses::DialTarget;
use swarm_state::{ClusterId, NodeId, Version};

#[cfg(feature = "unstable")]
use super::messages::RenewRequest;
use super::{
    connection::{Connection, DialError},
    frames::FrameError,
    messages::{Hello, IssueReply, IssueRequest, Location, RootCaReply},
};
use crate::security::{
    CaDigest, CaError, IdentityError, JoinToken, NodeIdentity, NodeKey, PeerIdentity, TlsError,
    tls::{self, check_chain},
};

const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The manager replies after a quorum has stored the new node.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Downloads the root certificate from the manager at `addr` and compares its digest with the
/// token's.
///
/// # Errors
/// The manager cannot be reached within 5 s, does not reply within 10 s, or has another root
/// certificate.
pub async fn fetch_root_ca(addr: SocketAddr, token: &JoinToken) -> Result<String, EnrollmentError> {
    let mut connection = Connection::dial_unverified(addr, DIAL_TIMEOUT).await?;
    connection.send(&Hello::RootCa).await?;
    let RootCaReply { ca_pem } = connection.recv(REPLY_TIMEOUT).await?;

    if CaDigest::of(&ca_pem) != token.digest() {
        return Err(EnrollmentError::WrongCluster {
            expected: token.digest(),
        });
    }
    Ok(ca_pem)
}

/// Asks a manager for its own addresses and for the source address it sees us connect from. `ca_pem` comes
/// from [`fetch_root_ca`].
///
/// # Errors
/// The manager is unreachable, or its certificate was not issued by this root.
pub async fn locate(
    manager: impl Into<DialTarget>,
    ca_pem: &str,
) -> Result<Location, EnrollmentError> {
    let config = tls::client_config_anonymous(ca_pem)?;
    let mut connection = Connection::dial(manager, config, tls::SERVER_NAME, DIAL_TIMEOUT).await?;

    connection.send(&Hello::Locate).await?;
    Ok(connection.recv(REPLY_TIMEOUT).await?)
}

/// Requests a certificate for `key` from the manager at `addr`. `ca_pem` comes from
/// [`fetch_root_ca`]; this function sets the request's `csr_pem` if it is empty. Repeating a
/// request with the same `csr_pem` adds no second node.
///
/// # Errors
/// The manager is unreachable or rejects the request, or the certificate doesn't match the key and the root.
pub async fn request_certificate(
    addr: impl Into<DialTarget>,
    ca_pem: &str,
    key: &NodeKey,
    mut request: IssueRequest,
) -> Result<NodeIdentity, EnrollmentError> {
    if request.csr_pem.is_empty() {
        request.csr_pem = key.csr()?;
    }
    let config = tls::client_config_anonymous(ca_pem)?;
    let mut connection = Connection::dial(addr, config, tls::SERVER_NAME, DIAL_TIMEOUT).await?;

    connection.send(&Hello::IssueCertificate(request)).await?;
    let reply = connection.recv(REPLY_TIMEOUT).await?;
    checked_identity(reply, key, None)
}

/// Like [`request_certificate`], for a node that keeps its id. Its `present` certificate proves that id,
/// even to the CA before a rotation, which has cross-signed its successor.
pub(crate) async fn request_readmission(
    addr: DialTarget,
    ca_pem: &str,
    present: &NodeIdentity,
    token: &JoinToken,
) -> Result<NodeIdentity, EnrollmentError> {
    // The manager would end the handshake over a foreign certificate. Without one, it says what to do.
    let proof = present
        .with_root(ca_pem)
        .map_err(EnrollmentError::Unusable)?;
    let config = if tls::is_issued_below(ca_pem, &tls::chain_and_key(&proof)?.0) {
        tls::client_config(&proof)?
    } else {
        tls::client_config_anonymous(ca_pem)?
    };
    let mut connection = Connection::dial(addr, config, tls::SERVER_NAME, DIAL_TIMEOUT).await?;

    let key = NodeKey::generate()?;
    let request = IssueRequest {
        csr_pem: key.csr()?,
        token: token.to_string(),
        returning: Some(present.subject().node_id),
        version: Version::current(),
        ..IssueRequest::default()
    };
    connection.send(&Hello::IssueCertificate(request)).await?;
    receive_renewed(connection, present, &key).await
}

/// Requests a certificate for the new `key` from the manager at `addr`, authenticating with the current
/// `identity`. The new certificate carries the role recorded in the cluster state.
///
/// # Errors
/// The manager is unreachable or rejects the request, or the certificate is for a different node.
#[cfg(feature = "unstable")]
pub async fn renew_certificate(
    addr: impl Into<DialTarget>,
    identity: &NodeIdentity,
    key: &NodeKey,
) -> Result<NodeIdentity, EnrollmentError> {
    let config = tls::client_config(identity)?;
    let mut connection = Connection::dial(addr, config, tls::SERVER_NAME, DIAL_TIMEOUT).await?;

    let request = RenewRequest {
        csr_pem: key.csr()?,
    };
    connection.send(&Hello::RenewCertificate(request)).await?;
    receive_renewed(connection, identity, key).await
}

/// Receives the answer to [`Hello::RenewCertificate`].
pub(crate) async fn receive_renewed(
    mut connection: Connection,
    identity: &NodeIdentity,
    key: &NodeKey,
) -> Result<NodeIdentity, EnrollmentError> {
    let reply = connection.recv(REPLY_TIMEOUT).await?;
    checked_identity(reply, key, Some(identity))
}

/// Why enrollment failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EnrollmentError {
    /// The manager's root certificate does not match the join token, so either the manager belongs to a
    /// different cluster or the connection was intercepted.
    #[error("remote CA does not match fingerprint. Expected: {expected}")]
    WrongCluster {
        /// The digest in the token.
        expected: CaDigest,
    },
    /// This node was removed from the cluster.
    #[error("this node was removed from the swarm")]
    Removed,
    /// The manager refused.
    #[error("{reason}")]
    Refused {
        /// The manager's reason.
        reason: String,
        /// The structured error, if the manager sent one.
        cause: Option<swarm_state::RequestError>,
    },
    /// The issued certificate does not match this node's key.
    #[error("the manager issued an unusable certificate: {0}")]
    Unusable(#[source] IdentityError),
    /// The issued certificate is for a different node or cluster than the reply or our current certificate.
    #[error(
        "the manager issued a certificate for node {node_id} of cluster {cluster_id} \
         to another node"
    )]
    WrongNode {
        /// Node id in the certificate.
        node_id: NodeId,
        /// Cluster id in the certificate.
        cluster_id: ClusterId,
    },
    /// No connection.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// The connection failed before the reply arrived.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The root certificate or the current identity is unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The key cannot sign a request.
    #[error(transparent)]
    Key(#[from] CaError),
}

impl EnrollmentError {
    /// Whether the TCP connection succeeded but was then dropped or left waiting. That is what an overloaded
    /// manager looks like, so it is worth retrying.
    pub(crate) fn is_overload(&self) -> bool {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, TimedOut, UnexpectedEof};

        if let Self::Dial(DialError::Tls { source, .. }) | Self::Frame(FrameError::Io(source)) =
            self
        {
            return matches!(
                source.kind(),
                BrokenPipe | ConnectionReset | TimedOut | UnexpectedEof
            );
        }
        matches!(
            self,
            Self::Dial(DialError::Stalled { .. })
                | Self::Frame(FrameError::Closed | FrameError::Timeout { .. })
        )
    }
}

fn checked_identity(
    reply: IssueReply,
    key: &NodeKey,
    present: Option<&NodeIdentity>,
) -> Result<NodeIdentity, EnrollmentError> {
    let issued = match reply {
        IssueReply::Issued(issued) => issued,
        IssueReply::Removed => return Err(EnrollmentError::Removed),
        IssueReply::Refused { reason, cause } => {
            return Err(EnrollmentError::Refused { reason, cause });
        }
    };

    let identity = NodeIdentity::new(issued.ca_pem, issued.cert_pem, key.pem())
        .map_err(EnrollmentError::Unusable)?;
    check_chain(&identity)?;

    let PeerIdentity {
        node_id,
        cluster_id,
        ..
    } = *identity.subject();

    // The reply and the certificate must agree, and a renewal must not change who we are.
    let matches_reply = node_id == issued.node_id && cluster_id == issued.cluster_id;
    let matches_present = present
        .map(NodeIdentity::subject)
        .is_none_or(|present| node_id == present.node_id && cluster_id == present.cluster_id);
    if !matches_reply || !matches_present {
        return Err(EnrollmentError::WrongNode {
            node_id,
            cluster_id,
        });
    }
    Ok(identity)
}
