//! `docker swarm join`: this node becomes a worker or a manager of an existing swarm.

use std::{io::ErrorKind, net::SocketAddr};

use swarm_state::{Change, RequestError, RequestErrorKind, spec::Availability};
use tokio::sync::broadcast;

use super::{
    active::ActiveNode,
    advertise,
    errors::{JOIN_TIMEOUT, internal, invalid_argument, unavailable},
    init::parse_availability,
    manager,
    state_file::{StateFile, delete_incomplete, delete_membership},
};
use crate::{
    config::{JoinRequest, NodeConfig},
    credentials::Credentials,
    rpc::{DialError, EnrollmentError, enrollment, messages::IssueRequest},
    security::{CertRole, JoinToken, NodeIdentity, NodeKey},
};

/// Why a node could not join.
#[derive(Debug)]
pub(super) enum JoinError {
    /// No manager could be reached. The node tries again in the background.
    Unreachable,
    Rejected(RequestError),
    /// The node got a certificate, but could not start with it. Another attempt would add another
    /// node to the swarm.
    Failed(RequestError),
}

impl From<RequestError> for JoinError {
    fn from(error: RequestError) -> Self {
        Self::Rejected(error)
    }
}

impl From<JoinError> for RequestError {
    fn from(error: JoinError) -> Self {
        match error {
            JoinError::Unreachable => unavailable(JOIN_TIMEOUT),
            JoinError::Rejected(error) | JoinError::Failed(error) => error,
        }
    }
}

impl JoinError {
    /// Whether a later attempt can succeed.
    pub(super) fn is_temporary(&self) -> bool {
        match self {
            Self::Unreachable => true,
            Self::Failed(_) => false,
            Self::Rejected(error) => error.kind == RequestErrorKind::Unavailable,
        }
    }
}

/// Joins a swarm. After an error the node is in no swarm.
pub(super) async fn join(
    config: &NodeConfig,
    request: &JoinRequest,
    changes: broadcast::Sender<Change>,
) -> Result<ActiveNode, JoinError> {
    let availability = parse_availability(&request.availability)?;
    if request.token.is_empty() {
        let text = "A valid join token is necessary to join this cluster";
        return Err(RequestError::rpc(RequestErrorKind::InvalidArgument, text).into());
    }
    let token: JoinToken = request.token.parse().map_err(internal)?;

    let managers: Vec<SocketAddr> = request
        .remote_addrs
        .iter()
        .filter_map(|addr| manager_addr(addr, config.manager_port))
        .collect();
    let first = managers
        .first()
        .ok_or_else(|| invalid_argument("at least one RemoteAddr is required to join"))?;
    let state = advertise::resolve(
        &request.listen_addr,
        &request.advertise_addr,
        &request.data_path_addr,
        config.manager_port,
        Some(first.ip()),
    )?;

    // The manager adds the node to the swarm when it issues the certificate, so everything that can
    // be checked comes before.
    let (identity, peer) = request_certificate(&managers, &token, availability).await?;

    delete_incomplete(&config.data_dir)?;
    let node = start_node(config, identity, peer, state, changes).await;
    if node.is_err() {
        delete_membership(&config.data_dir);
    }
    node.map_err(JoinError::Failed)
}

/// `host:port`; the port is optional.
fn manager_addr(text: &str, default_port: u16) -> Option<SocketAddr> {
    if let Ok(addr) = text.parse() {
        return Some(addr);
    }
    let ip = text.parse().ok()?;
    Some(SocketAddr::new(ip, default_port))
}

/// Requests a certificate from each manager in turn. Returns it with the address of the manager
/// that issued it.
async fn request_certificate(
    managers: &[SocketAddr],
    token: &JoinToken,
    availability: Availability,
) -> Result<(NodeIdentity, SocketAddr), JoinError> {
    let mut last_error = JoinError::Unreachable;
    for addr in managers {
        match enroll(*addr, token, availability).await {
            Ok(identity) => return Ok((identity, *addr)),
            Err(error) => {
                tracing::warn!(manager = %addr, %error, "cannot get a certificate");
                last_error = join_error(error);
            }
        }
    }
    Err(last_error)
}

async fn enroll(
    manager: SocketAddr,
    token: &JoinToken,
    availability: Availability,
) -> Result<NodeIdentity, EnrollmentError> {
    // The token is sent only to a manager whose root certificate has the token's digest.
    let ca_pem = enrollment::fetch_root_ca(manager, token).await?;

    let key = NodeKey::generate()?;
    let request = IssueRequest {
        token: token.to_string(),
        availability,
        ..IssueRequest::default()
    };
    enrollment::request_certificate(manager, &ca_pem, &key, request).await
}

/// Docker's kind and text of each error.
fn join_error(error: EnrollmentError) -> JoinError {
    match error {
        EnrollmentError::Dial(DialError::Timeout { .. }) => JoinError::Unreachable,
        EnrollmentError::Dial(DialError::Connect { source, .. })
            if matches!(
                source.kind(),
                ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable
            ) =>
        {
            JoinError::Unreachable
        }
        EnrollmentError::Dial(error) => {
            let text =
                format!("connection error: desc = \"transport: Error while dialing {error}\"");
            RequestError::rpc(RequestErrorKind::Unavailable, text).into()
        }
        EnrollmentError::Refused { reason } => invalid_argument(reason).into(),
        error @ (EnrollmentError::WrongCluster { .. }
        | EnrollmentError::Removed
        | EnrollmentError::Unusable(_)
        | EnrollmentError::WrongNode { .. }
        | EnrollmentError::Frame(_)
        | EnrollmentError::Tls(_)
        | EnrollmentError::Key(_)) => internal(error).into(),
    }
}

async fn start_node(
    config: &NodeConfig,
    identity: NodeIdentity,
    peer: SocketAddr,
    mut state: StateFile,
    changes: broadcast::Sender<Change>,
) -> Result<ActiveNode, RequestError> {
    state.managers = vec![peer.to_string()];
    let role = identity.subject().role;
    let credentials = Credentials::new(identity).map_err(internal)?;

    let manager = match role {
        CertRole::Manager => {
            Some(manager::join(config, &credentials, peer, &mut state, changes).await?)
        }
        CertRole::Worker => None,
    };

    ActiveNode::start_new(config, credentials, &state, manager).await
}
