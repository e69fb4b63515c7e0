//! The first frame of every connection, and the messages of certificate enrollment.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use swarm_state::{
    ClusterId, NodeId, Timestamp, Version, object::HostNetworks, spec::Availability,
};

use crate::epoch::Statement;
#[cfg(feature = "manager")]
use crate::security::{CertRole, PeerIdentity, RoleError};

/// The purpose of a connection: its first frame, sent by the side that dialled.
///
/// In JSON the variant is the field `hello`: `{"hello":"root_ca"}`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(tag = "hello", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Hello {
    /// Requests the root certificate of the cluster. Answered by [`RootCaReply`].
    RootCa,
    /// Requests the information that a joining node needs to select its addresses. Answered by [`Location`].
    Locate,
    /// Requests a first certificate with a join token. Answered by [`IssueReply`].
    IssueCertificate(IssueRequest),
    /// Requests a certificate for a new key. Answered by [`IssueReply`].
    RenewCertificate(RenewRequest),
    /// Carries Raft messages.
    Raft,
    /// Carries a worker's session.
    Session,
    /// Carries the session of a worker that cannot reach the leader, for a follower to relay.
    RelayedSession,
    /// Carries a worker's session that the sending manager is relaying.
    SessionOf {
        /// The worker, whose certificate that manager has verified.
        node: NodeId,
    },
    /// Carries another manager's request to the leader.
    Control,
    /// Carries another manager's requests for task logs.
    Logs,
    /// Says what a node from another epoch or history runs, before its first session.
    Return,
    /// Only exchanges epochs, then closes.
    Greet,
    /// Reports that the sender is a clone and has stopped, then closes.
    Duplicate,
    /// Takes back a join that has failed. Answered by whether the node is now removed.
    Withdraw,
}

impl Hello {
    /// Returns the minimum role for this kind of connection, or `None` if no certificate is required.
    #[cfg(feature = "manager")]
    pub fn required_role(&self) -> Option<CertRole> {
        match self {
            Self::RootCa | Self::Locate | Self::IssueCertificate(_) => None,
            Self::RenewCertificate(_)
            | Self::Session
            | Self::RelayedSession
            | Self::Greet
            | Self::Return
            | Self::Withdraw
            | Self::Duplicate => Some(CertRole::Worker),
            Self::Raft | Self::Control | Self::Logs | Self::SessionOf { .. } => {
                Some(CertRole::Manager)
            }
        }
    }

    /// Checks that `peer` may open a connection for this purpose.
    ///
    /// # Errors
    /// The peer has no certificate, or its role is not sufficient.
    #[cfg(feature = "manager")]
    pub fn authorise(&self, peer: Option<&PeerIdentity>) -> Result<(), RoleError> {
        match (self.required_role(), peer) {
            (None, _) => Ok(()),
            (Some(required), Some(peer)) => peer.require(required),
            (Some(required), None) => Err(RoleError {
                required,
                actual: None,
            }),
        }
    }
}

/// Why a manager does not serve a peer, whatever its certificate says.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(
    feature = "unstable",
    expect(missing_docs, reason = "the messages explain them")
)]
pub enum Denial {
    #[error("this node was removed from the swarm")]
    Removed,
    #[error("the node is not part of this cluster")]
    UnknownNode,
    #[error("the manager has no leader that could confirm the node's membership")]
    NoLeader,
    #[error("the node is not a manager")]
    NotManager,
    #[error("the certificate has expired, and the node has had a newer one")]
    Superseded,
    #[error(
        "the node has no certificate that proves its id to these managers; it has to leave, and join as a new node"
    )]
    UnprovenId,
}

/// A node's request for its first certificate. `Debug` omits the token.
#[derive(Clone, Default, Deserialize, Serialize)]
pub struct IssueRequest {
    /// Certificate signing request for the node's key.
    pub csr_pem: String,
    /// Join token, as the user entered it.
    pub token: String,
    /// Whether the scheduler may assign tasks to the node.
    pub availability: Availability,
    /// The node's addresses and gateway bridge subnet. The request is rejected if they conflict with the swarm.
    pub networks: Box<HostNetworks>,
    /// A TCP port on which a node behind NAT is listening. The manager connects to it at the node's
    /// public address, and rejects the node if that fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub callback_port: Option<u16>,
    /// The id that the node wants to keep, if it comes from another epoch. Its certificate has to prove it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub returning: Option<NodeId>,
    /// The version of the node.
    #[serde(default = "Version::unknown")]
    pub version: Version,
}

impl fmt::Debug for IssueRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IssueRequest")
            .field("availability", &self.availability)
            .finish_non_exhaustive()
    }
}

/// A renewal request. The node is identified by the certificate that it presented in the TLS handshake.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct RenewRequest {
    /// Certificate signing request for the node's new key.
    pub csr_pem: String,
}

/// Answer to [`Hello::RootCa`].
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct RootCaReply {
    /// The root certificate. Join tokens contain the digest of exactly these bytes.
    pub ca_pem: String,
}

/// Answer to [`Hello::Locate`].
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Location {
    /// The version of the manager.
    #[serde(default = "Version::unknown")]
    pub version: Version,
    /// The address that the manager advertises.
    pub manager: SocketAddr,
    /// The manager's advertised data path address.
    pub data_path: IpAddr,
    /// The client's source address as the manager sees it.
    pub client: IpAddr,
    /// The candidate gateway bridge subnets that overlap a swarm network or a node's address.
    pub used_gateways: Vec<IpNet>,
    /// The manager's clock.
    #[serde(default)]
    pub time: Timestamp,
    /// The manager's epoch. Like the next field it is optional, so that a distant version is refused as such.
    #[serde(default)]
    pub(crate) statement: Statement,
    pub(crate) cluster: Option<ClusterId>,
}

/// Answer to [`Hello::IssueCertificate`] and [`Hello::RenewCertificate`].
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(tag = "reply", rename_all = "snake_case")]
pub enum IssueReply {
    /// The certificate.
    Issued(Issued),
    /// The node was removed from the cluster.
    Removed,
    /// The manager rejected the request.
    Refused {
        /// The reason, for the user.
        reason: String,
        /// The structured error, whose kind tells a joining node whether to retry.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cause: Option<swarm_state::RequestError>,
    },
}

/// An issued certificate.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Issued {
    /// Id of the node in the cluster.
    pub node_id: NodeId,
    /// Id of the cluster.
    pub cluster_id: ClusterId,
    /// The node's certificate.
    pub cert_pem: String,
    /// The root certificate; several during a rotation.
    pub ca_pem: String,
}

/// How long a node that has registered may still take back its join.
pub(crate) const WITHDRAWAL_PERIOD: Duration = Duration::from_secs(3600);
