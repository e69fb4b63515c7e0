//! `docker swarm join`: this node becomes a worker or a manager of an existing swarm.

use std::{
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use ipnet::{IpNet, Ipv4Net};
use swarm_diagnosis::wording::{Setting, wording};
use swarm_io::{addresses::NodeAddresses, is_new_failure};
use swarm_state::{RequestError, RequestErrorKind, Version, spec::Availability};
use tokio::{net::lookup_host, time::sleep};

use super::{
    Membership, RawNode, Subject, Transition,
    active::ActiveNode,
    advertise::{self, AddressOptions},
    host_check::check_host,
};
use crate::{
    clock,
    config::{JoinRequest, NodeConfig},
    credentials::Credentials,
    errors::{internal, invalid_argument, unavailable},
    launch::{Launch, parse_availability, read_networks},
    manager,
    rpc::{
        DialError, DialTarget, EnrollmentError, FrameError, enrollment,
        messages::{Denial, Hello, IssueRequest, Location, WITHDRAWAL_PERIOD},
    },
    security::{
        CertRole, JoinToken, NodeIdentity, NodeKey, identity::MAX_CLOCK_SKEW, tls::rough_duration,
    },
    state_file::{StateFile, delete_incomplete, delete_membership},
};

/// Why a node could not join.
#[derive(Debug)]
pub(super) enum JoinError {
    /// No manager could be reached. The node tries again in the background.
    Unreachable {
        /// The address of this host.
        local: IpAddr,
    },
    /// A manager accepted the connection but did not respond in time. The node retries, first while the
    /// caller waits and then in the background.
    Busy,
    Rejected(RequestError),
    /// The node was issued a certificate but failed to start. Each retry would add and remove a node.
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
            JoinError::Unreachable { local } => unavailable(timeout_text(local)),
            JoinError::Busy => {
                unavailable(format!("{} {MANAGER_IS_BUSY}", wording().join_timeout()))
            }
            JoinError::Rejected(error) => error,
            JoinError::Failed(mut error) => {
                // A program that retried automatically would add and remove a node each time, which rotates all keys.
                if matches!(
                    error.kind,
                    RequestErrorKind::Unavailable | RequestErrorKind::OutcomeUnknown
                ) {
                    error.kind = RequestErrorKind::NeedsOperator;
                }
                error
            }
        }
    }
}

impl JoinError {
    /// Whether a later attempt can succeed.
    fn is_temporary(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Busy => true,
            Self::Failed(_) => false,
            Self::Rejected(error) => error.kind == RequestErrorKind::Unavailable,
        }
    }
}

impl RawNode {
    /// Joins a swarm, after cancelling any join that is pending in the background. Fails on a node that was removed.
    pub(crate) async fn join_replacing_pending(
        &self,
        request: JoinRequest,
    ) -> Result<(), RequestError> {
        self.in_turn(Subject::Entry, async move |node| {
            let transition = node.begin_transition().await?;
            node.membership().check_not_removed()?;
            if let Membership::Pending(_) = node.membership() {
                transition.set_membership(Membership::Inactive);
            }
            node.join_now(&transition, request).await
        })
        .await
    }

    pub(super) async fn join_now(
        &self,
        transition: &Transition,
        request: JoinRequest,
    ) -> Result<(), RequestError> {
        self.membership().check_not_in_swarm()?;
        check_host(&self.inner.config).await?;

        // Generate the key once for all attempts. The manager derives the node id from the CSR, so a retry after a lost
        // reply does not add a second node.
        let key = NewKey::generate()?;
        match join_with_retries(&self.launch(), &request, &key).await {
            Ok(node) => self.activate(transition, node),
            Err(error @ (JoinError::Unreachable { .. } | JoinError::Busy)) => {
                let retry = self.unowned().join_later(request, key);
                let joining = self.inner.tasks.spawn("join", retry);
                transition.set_membership(Membership::Pending(Arc::new(joining)));
                return Err(error.into());
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    async fn join_later(self, request: JoinRequest, key: NewKey) {
        loop {
            sleep(REJOIN_INTERVAL).await;

            // Whoever aborts this task is a transition too, so no attempt is interrupted halfway.
            let Ok(transition) = self.begin_transition().await else {
                return;
            };
            match join(&self.launch(), &request, &key).await {
                Ok(node) => return self.activate(&transition, node),
                Err(error) if error.is_temporary() => {}
                Err(error) => {
                    let reason = RequestError::from(error);
                    tracing::error!(error = reason.message, "cannot join the swarm");
                    return transition.set_membership(Membership::Rejected(reason));
                }
            }
        }
    }
}

/// Delay between background join attempts.
const REJOIN_INTERVAL: Duration = Duration::from_secs(5);

/// How long the caller waits for a busy manager, as in Docker.
const BUSY_TIMEOUT: Duration = Duration::from_secs(20);

/// The joining node's key. Every attempt sends the same CSR, which lets the manager recognize a retry.
struct NewKey {
    key: NodeKey,
    csr_pem: String,
}

impl NewKey {
    fn generate() -> Result<Self, RequestError> {
        let key = NodeKey::generate().map_err(internal)?;
        let csr_pem = key.csr().map_err(internal)?;
        Ok(Self { key, csr_pem })
    }
}

/// Repeats the attempt while the manager is busy, for at most [`BUSY_TIMEOUT`].
async fn join_with_retries(
    launch: &Launch,
    request: &JoinRequest,
    key: &NewKey,
) -> Result<ActiveNode, JoinError> {
    let start = clock::instant();
    loop {
        match join(launch, request, key).await {
            Err(JoinError::Busy) if start.elapsed() < BUSY_TIMEOUT => {}
            result => return result,
        }

        // Up to a second of jitter avoids a thundering herd when many nodes join together.
        let [fraction] = clock::random();
        sleep(Duration::from_millis(4) * fraction.into()).await;
    }
}

/// Makes one join attempt. On error, no membership is left on this host.
async fn join(
    launch: &Launch,
    request: &JoinRequest,
    key: &NewKey,
) -> Result<ActiveNode, JoinError> {
    let config = &launch.config;
    let availability = parse_availability(&request.availability)?;

    if request.token.is_empty() {
        let text = "A valid join token is necessary to join this cluster";
        return Err(RequestError::rpc(RequestErrorKind::InvalidArgument, text).into());
    }
    let token: JoinToken = request.token.parse().map_err(internal)?;

    let managers = manager_addresses(request, config.manager_port).await?;

    let enrollment = Enrollment {
        config,
        options: request.into(),
        token,
        availability,
        key,
    };

    // An interrupted attempt may have left a certificate or a Raft log, which the new node must not pick up.
    delete_incomplete(&config.data_dir).await?;
    let enrolled = enrollment.with_any_of(&managers).await?;

    let node = start_node(launch, enrolled).await;
    if node.is_err() {
        delete_membership(&config.data_dir).await;
    }
    node.map_err(JoinError::Failed)
}

/// Resolves each `host[:port]` of the request.
pub(super) async fn manager_addresses(
    request: &JoinRequest,
    default_port: u16,
) -> Result<Vec<SocketAddr>, RequestError> {
    let mut managers = Vec::new();
    for text in &request.remote_addrs {
        let (host, port) = advertise::split_port(text);
        let found = lookup_host((host, port.unwrap_or(default_port))).await;
        managers.extend(found.map_err(|error| {
            invalid_argument(format!(
                "cannot resolve the manager's address {text}: {error}"
            ))
        })?);
    }
    Ok(managers)
}

/// A joining node's request for its first certificate.
struct Enrollment<'a> {
    config: &'a NodeConfig,
    options: AddressOptions<'a>,
    token: JoinToken,
    availability: Availability,
    key: &'a NewKey,
}

/// A node that the managers have added to the swarm.
struct Enrolled {
    identity: NodeIdentity,
    state: StateFile,
    /// The advertised address of the manager that issued the certificate.
    manager: SocketAddr,
}

impl Enrollment<'_> {
    /// Tries each manager in turn.
    async fn with_any_of(&self, managers: &[SocketAddr]) -> Result<Enrolled, JoinError> {
        let mut failure: Option<JoinError> = None;
        for addr in managers {
            tracing::debug!(manager = %addr, "asking for a certificate");
            match self.with(*addr).await {
                Ok(enrolled) => return Ok(enrolled),
                // Keep a definite rejection, which tells the user more than another manager's timeout.
                Err(_) if failure.as_ref().is_some_and(|error| !error.is_temporary()) => {}
                Err(error) => failure = Some(error),
            }
        }

        let text = "at least one RemoteAddr is required to join";
        Err(failure.unwrap_or_else(|| invalid_argument(text).into()))
    }

    /// Enrolls with the manager at `addr`. Issuing the certificate adds the node to the swarm, so all other
    /// checks come first.
    async fn with(&self, addr: SocketAddr) -> Result<Enrolled, JoinError> {
        // Resolve the options before dialling, so that mistakes are reported even if the manager is unreachable.
        let first_guess = self.resolve(addr).await?.addresses.control.local;
        let failed = |error| join_error(addr, first_guess, error);

        // The token contains the digest of the root certificate. Verify the manager against it before revealing the
        // token's secret.
        let ca_pem = enrollment::fetch_root_ca(addr, &self.token)
            .await
            .map_err(failed)?;
        let location = enrollment::locate(addr, &ca_pem).await.map_err(failed)?;
        Version::current()
            .check_member(location.version)
            .map_err(|error| RequestError::rpc(RequestErrorKind::FailedPrecondition, error))?;
        check_clock(&location)?;

        let mut state = self.select_addresses(addr, &location, &ca_pem).await?;

        // From the inside, masquerading looks just like 1:1 NAT. To tell them apart, keep the gossip
        // port open during the request, and ask the manager to connect to it.
        let port = self.config.gossip_port;
        let _listener = advertise::check_gossip_port(&state.addresses, port).await?;
        let is_behind_nat =
            state.addresses.control.is_behind_nat() && state.addresses.data_path.is_behind_nat();

        let target = target(&state.addresses, &location);
        let issued = loop {
            // The route lists could exceed the size limit for unauthenticated messages, so they follow in the
            // first session.
            let mut networks = read_networks(state.worker_config(self.config)).await?;
            networks.attached.clear();
            networks.routed.clear();
            let gateway = networks.gateway;

            let request = IssueRequest {
                csr_pem: self.key.csr_pem.clone(),
                token: self.token.to_string(),
                availability: self.availability,
                networks: Box::new(networks),
                returning: None,
                callback_port: is_behind_nat.then_some(port),
                version: Version::current(),
            };
            let issued =
                enrollment::request_certificate(target, &ca_pem, &self.key.key, request).await;

            // The location only covers the default gateway subnets, not those of the engine's address pools. If the
            // same range is refused twice, the user has chosen the subnet, or there is no other.
            let refusal = issued.as_ref().err().zip(gateway);
            match refusal.and_then(|(error, gateway)| range_to_avoid(error, gateway)) {
                Some(range) if !state.swarm_networks.contains(&range) => {
                    state.swarm_networks.push(range);
                }
                Some(_) | None => break issued,
            }
        };

        Ok(Enrolled {
            identity: issued.map_err(failed)?,
            state,
            manager: location.manager,
        })
    }

    /// Selects this node's addresses, and tests them by connecting to the address that the manager advertises.
    async fn select_addresses(
        &self,
        addr: SocketAddr,
        location: &Location,
        ca_pem: &str,
    ) -> Result<StateFile, JoinError> {
        // Resolve again, because the route to the advertised address may start from a different local address
        // than the route to `addr`.
        let mut state = self.resolve(location.manager).await?;
        state.swarm_networks.clone_from(&location.used_gateways);
        let statement = location.statement.clone();
        state.epoch.enter(statement.status.chain, statement.origin);
        check_ip_versions(&state.addresses, location)?;

        // Connect from the selected address to learn which source address the manager sees, which reveals any NAT.
        let source = state.addresses.control.local;
        let seen = match enrollment::locate(target(&state.addresses, location), ca_pem).await {
            Ok(location) => location.client,
            Err(error) if error.is_overload() => return Err(JoinError::Busy),
            // This very pair of addresses worked a moment ago, so don't blame the advertised address.
            Err(error) if (location.manager, location.client) == (addr, source) => {
                return Err(join_error(addr, source, error));
            }
            Err(error) => {
                let problem = format!(
                    "the manager at {addr} advertises {}, which this node cannot reach from \
                     {source} ({error})",
                    location.manager
                );
                let text = if location.manager.ip().is_loopback() {
                    wording().loopback_manager(&problem)
                } else {
                    wording().unreachable_manager(&problem)
                };
                return Err(unavailable(text).into());
            }
        };

        advertise::confirm(&mut state.addresses, self.options, seen)?;
        Ok(state)
    }

    async fn resolve(&self, manager: SocketAddr) -> Result<StateFile, RequestError> {
        advertise::resolve(self.options, self.config.manager_port, Some(manager.ip())).await
    }
}

/// Targets the manager's advertised address from this node's local control address.
const fn target(addresses: &NodeAddresses, location: &Location) -> DialTarget {
    DialTarget {
        addr: location.manager,
        source: Some(addresses.control.local),
    }
}

/// If the manager has refused the subnet of the gateway bridge, returns the /16 around it, because the
/// swarm's networks and nodes lie close together.
fn range_to_avoid(error: &EnrollmentError, gateway: IpNet) -> Option<IpNet> {
    // Only the text tells this refusal from others.
    let EnrollmentError::Refused { reason, .. } = error else {
        return None;
    };
    if !reason.contains(&format!("the subnet {gateway} of the node's")) {
        return None;
    }

    let range = IpNet::new(gateway.addr(), gateway.prefix_len().min(16)).ok()?;
    Some(range.trunc())
}

/// Checks that a certificate which the manager issues now would be valid by our clock.
fn check_clock(location: &Location) -> Result<(), RequestError> {
    let lag = location.time.since(clock::now());
    if lag >= MAX_CLOCK_SKEW {
        return Err(unavailable(format!(
            "the clocks differ: this host's is {} behind that of the manager at {}",
            rough_duration(lag),
            location.manager
        )));
    }
    Ok(())
}

/// Checks that our addresses match the swarm's IP versions, because neither gossip nor the tunnels can mix them.
fn check_ip_versions(addresses: &NodeAddresses, location: &Location) -> Result<(), RequestError> {
    let pairs = [
        (Setting::Advertise, addresses.control, location.manager.ip()),
        (Setting::DataPath, addresses.data_path, location.data_path),
    ];

    for (option, own, of_manager) in pairs {
        if own.advertised.is_ipv4() != of_manager.is_ipv4() {
            return Err(advertise::needs_setting(
                option,
                &format!(
                    "this node's address {} has a different IP version from the manager's \
                     {of_manager} - specify one of that version",
                    own.advertised
                ),
            ));
        }
    }
    Ok(())
}

/// Builds the timeout message, with a hint if our address is in one of the swarm's default subnets. A manager
/// that routes such an address locally cannot reply to us at all, so it has no way to report the conflict
/// itself.
fn timeout_text(local: IpAddr) -> String {
    let timeout = wording().join_timeout();
    let defaults = [
        (DEFAULT_INGRESS, "ingress".to_owned()),
        (DEFAULT_GATEWAY, wording().gateway_bridge()),
    ];

    for (subnet, network) in defaults {
        if IpNet::V4(subnet).contains(&local) {
            return format!(
                "{timeout} This node's address {local} is in the default subnet of \
                 {network}: if the manager uses {subnet} for it, give {network} another subnet."
            );
        }
    }
    timeout
}

const MANAGER_IS_BUSY: &str =
    "The manager accepts connections, but is too busy to answer or is not running.";

const DEFAULT_INGRESS: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 24);
const DEFAULT_GATEWAY: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(172, 18, 0, 0), 16);

/// Maps an enrollment failure to the error kind that Docker uses.
pub(super) fn join_error(manager: SocketAddr, local: IpAddr, error: EnrollmentError) -> JoinError {
    if error.is_overload() {
        if is_new_failure((local, manager), &error) {
            tracing::info!(%manager, %error, "the manager is busy");
        }
        return JoinError::Busy;
    }
    if is_new_failure((local, manager), &error) {
        tracing::warn!(%manager, %error, "cannot get a certificate");
    }

    match error {
        EnrollmentError::Dial(DialError::Timeout { .. }) => JoinError::Unreachable { local },
        EnrollmentError::Dial(DialError::Connect { source, .. })
            if matches!(
                source.kind(),
                ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable
            ) =>
        {
            JoinError::Unreachable { local }
        }
        EnrollmentError::Dial(error @ DialError::Protocol { .. }) => {
            RequestError::new(RequestErrorKind::NeedsOperator, error.to_string()).into()
        }
        EnrollmentError::Dial(error) => unavailable(wording().cannot_dial(manager, &error)).into(),
        EnrollmentError::Refused { reason, cause } => match cause {
            Some(cause) if cause.kind == RequestErrorKind::Unavailable => cause.into(),
            // Asking again with the same key settles whether the node was added.
            Some(cause) if cause.kind == RequestErrorKind::OutcomeUnknown => JoinError::Busy,
            Some(cause) => invalid_argument(wording().message(&cause)).into(),
            None => invalid_argument(reason).into(),
        },
        error @ EnrollmentError::Frame(FrameError::Io(_)) => unavailable(error.to_string()).into(),
        error @ EnrollmentError::WrongCluster { .. } => {
            let text = format!(
                "{error}. The token belongs to another swarm, or the swarm's CA has been rotated; \
                 get a new join token from a manager"
            );
            RequestError::new(RequestErrorKind::WrongSwarm, text).into()
        }
        error @ EnrollmentError::Removed => invalid_argument(error.to_string()).into(),
        error @ (EnrollmentError::Unusable(_)
        | EnrollmentError::WrongNode { .. }
        | EnrollmentError::Frame(_)
        | EnrollmentError::Tls(_)
        | EnrollmentError::Key(_)) => internal(error).into(),
    }
}

async fn start_node(launch: &Launch, enrolled: Enrolled) -> Result<ActiveNode, RequestError> {
    let Enrolled {
        identity,
        mut state,
        manager: peer,
    } = enrolled;

    state.managers = vec![peer];
    let role = identity.subject().role;
    tracing::debug!(node = %identity.subject().node_id, %role, "received a certificate");
    let credentials = state.credentials(&launch.config, identity).await?;

    let started = async {
        let manager = match role {
            CertRole::Manager => Some(manager::join(launch, &credentials, peer, &mut state).await?),
            CertRole::Worker => None,
        };
        ActiveNode::start_new(launch, credentials.clone(), &state, manager).await
    };

    let node = started.await;
    if node.is_err() && !withdraw(&credentials, peer).await {
        launch
            .tasks
            .spawn("withdrawal", withdraw_later(credentials, peer));
    }
    node
}

/// Asks a manager to remove this node again, and returns whether it has.
async fn withdraw(credentials: &Credentials, manager: SocketAddr) -> bool {
    match credentials.dial(manager, &Hello::Withdraw).await {
        Ok(mut connection) => connection.recv(BUSY_TIMEOUT).await.unwrap_or(false),
        Err(error) => matches!(
            error,
            DialError::Denied {
                denial: Denial::Removed,
                ..
            }
        ),
    }
}

/// The outage that has ended a join usually keeps the node from withdrawing too.
async fn withdraw_later(credentials: Credentials, manager: SocketAddr) {
    let start = clock::instant();
    while start.elapsed() < WITHDRAWAL_PERIOD && !withdraw(&credentials, manager).await {
        sleep(REJOIN_INTERVAL).await;
    }
}
