//! Performs the I/O for a task's or attachment's
//! [`EndpointSupervisor`](swarm_state::worker::EndpointSupervisor): connects it, publishes its phase, and
//! waits for conditions.

use std::{
    collections::BTreeSet,
    future::pending,
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use overlay_dataplane::{PortKey, UpdateError};
use overlay_gossip::tokio::Agent;
use swarm_diagnosis::checks::listening::wait_until_listening;
use swarm_io::Subscriber;
use swarm_state::{
    Assignment, NetworkId, NodeId, RequestError, RequestErrorKind, TaskId,
    worker::{self, Condition, EndpointPhase, PeerState},
};
use tokio::time::{sleep_until, timeout};

use super::{
    LocalWorkload, NodeNetwork, confirmations::PhaseChange, endpoints::publish_held_back,
    host_checks::wait_until_silent, publish_endpoints,
};
use crate::{errors::cause, gossip::members, worker::cluster::ClusterWatch};

/// The I/O of one workload.
#[derive(Clone)]
pub(in crate::worker) struct EndpointIo {
    cluster: ClusterWatch,
    network: Arc<NodeNetwork>,
    peer_wait: PeerWait,
    id: TaskId,
    /// Marked as seen before each publish, so that it fires on the next table change after that.
    tables: Subscriber<()>,
}

/// How long a workload waits for other nodes to confirm its phase.
#[derive(Clone, Copy, Debug)]
pub(in crate::worker) enum PeerWait {
    /// Wait at most [`CONFIRMATION_TIMEOUT`], and only for running daemons. A task has to make way for its
    /// replacement even while another node is away.
    #[cfg_attr(not(feature = "unstable"), expect(dead_code, reason = "for tasks"))]
    Limited,
    /// Wait for every host that might send it connections. An attachment's owner sets its own timeout, and
    /// must not be told that a drain has finished when it hasn't.
    Unlimited,
}

pub(in crate::worker) type Pending<T> = Pin<Box<dyn Future<Output = T> + Send>>;

impl EndpointIo {
    pub(in crate::worker) fn new(
        cluster: &ClusterWatch,
        network: &Arc<NodeNetwork>,
        id: TaskId,
        peer_wait: PeerWait,
    ) -> Self {
        Self {
            cluster: cluster.clone(),
            network: Arc::clone(network),
            peer_wait,
            id,
            tables: network.changes(),
        }
    }

    pub(in crate::worker) fn node_network(&self) -> worker::NetworkConditions {
        worker::NetworkConditions {
            has_gossip: self.cluster.gossip().is_some(),
            ingress: self.cluster.ingress_network(),
        }
    }

    /// `container` is the id of a task's container, whose short form is one of its DNS names.
    pub(in crate::worker) fn publish(
        &mut self,
        phase: EndpointPhase,
        networks: &[NetworkId],
        container: Option<&str>,
    ) {
        let Some(agent) = self.cluster.gossip() else {
            return;
        };

        self.tables.mark_unchanged();
        publish_endpoints(&agent, self.id, networks, phase, container);
    }

    /// Publishes that a member stays in DNS but receives no connections.
    pub(in crate::worker) fn publish_held_back(&mut self, networks: &[NetworkId]) {
        let Some(agent) = self.cluster.gossip() else {
            return;
        };

        self.tables.mark_unchanged();
        publish_held_back(&agent, self.id, networks);
    }

    /// Waits for a condition of a workload in these networks.
    pub(in crate::worker) fn wait_for(
        &self,
        condition: Condition,
        networks: &[NetworkId],
    ) -> Pending<Condition> {
        let mut io = self.clone();
        let networks = networks.to_vec();

        Box::pin(async move {
            match &condition {
                Condition::Listening(ports) => {
                    if let Some(netns) = io.network.netns(io.id) {
                        wait_until_listening(netns, ports).await;
                    }
                }
                Condition::TablesChanged => io.tables.changed().await,
                Condition::NotReadyInTables => {
                    io.tables.wait_until(|()| !io.network.is_ready(io.id)).await;
                }
                Condition::DataPlaneEnabled => io.network.wait_until_enabled().await,
                Condition::DataPlaneSynced => {
                    io.network.data_plane.sync().await;
                }
                Condition::PeersConfirmed => {
                    io.wait_for_peers(PhaseChange::Draining, &networks).await
                }
                Condition::PeersServe => {
                    tokio::join!(
                        io.wait_for_peers(PhaseChange::Ready, &networks),
                        io.wait_for_own_rules(&networks)
                    );
                }
            }
            condition
        })
    }

    /// Waits until this node's VIPs lead to the workload. It learns of its own records through gossip too.
    async fn wait_for_own_rules(&self, networks: &[NetworkId]) {
        if networks.is_empty() {
            return;
        }

        let applied = async {
            let mut tables = self.network.changes();
            tables
                .wait_until(|()| self.network.is_ready_everywhere(self.id))
                .await;
            self.network.data_plane.sync().await;
        };
        if timeout(CONFIRMATION_TIMEOUT, applied).await.is_err() {
            tracing::warn!(task = %self.id, "this node's load balancer does not use a ready task yet");
        }
    }

    async fn wait_for_peers(&self, phase: PhaseChange, networks: &[NetworkId]) {
        let (Some(agent), Some(assignment)) = (self.cluster.gossip(), self.cluster.assignment())
        else {
            return;
        };

        let mut peers = running_daemons_in(&agent, networks);
        if matches!(self.peer_wait, PeerWait::Unlimited) {
            // The kernel of a host keeps forwarding while its daemon is away or still starting.
            for network in networks {
                peers.extend(hosts_in(&assignment, *network));
            }
        }
        peers.remove(&assignment.node);

        if matches!(self.peer_wait, PeerWait::Unlimited) && phase == PhaseChange::Draining {
            return self.wait_until_drained(&agent, peers).await;
        }

        let request = self
            .network
            .confirmations
            .request((self.id, phase), peers.clone());
        let confirmed =
            request.complete_except(|| self.excused(&agent, &peers), || self.excuses_changed());
        match self.peer_wait {
            PeerWait::Unlimited => confirmed.await,
            PeerWait::Limited => {
                if timeout(CONFIRMATION_TIMEOUT, confirmed).await.is_err() {
                    let peers = request.missing();
                    tracing::warn!(task = %self.id, ?phase, ?peers, "some nodes have not confirmed the phase of a task");
                }
            }
        }
    }

    /// Waits until each peer has confirmed the drain, or has proved unable to send us connections.
    async fn wait_until_drained(&self, agent: &Agent, peers: BTreeSet<NodeId>) {
        let change = (self.id, PhaseChange::Draining);
        let request = &self.network.confirmations.request(change, peers);

        let excuse_silent_hosts = async {
            loop {
                let excuses_changed = self.excuses_changed();
                let absent = self.excused(agent, &request.missing());
                join_all(absent.into_iter().map(|node| async move {
                    tokio::select! {
                        () = wait_until_silent(&self.cluster, &self.network, node) => request.excuse(node),
                        () = request.confirmed_by(node) => {}
                    }
                }))
                .await;
                excuses_changed.await;
            }
        };

        tokio::select! {
            biased;
            () = request.complete() => {}
            () = excuse_silent_hosts => {}
        }
    }

    /// Waits until the result of [`excused`](Self::excused) may have changed after this call.
    fn excuses_changed(&self) -> impl Future<Output = ()> + use<> {
        let members_changed = self.cluster.members_changed();
        let mut assignments = self.cluster.assignment.subscribe();
        let mut absent = self.cluster.absent.subscribe();
        let waits_for_hosts = matches!(self.peer_wait, PeerWait::Unlimited);
        async move {
            tokio::select! {
                () = members_changed => {}
                () = assignments.changed(), if waits_for_hosts => {}
                () = absent.changed(), if waits_for_hosts => {}
            }
        }
    }

    /// Returns the peers from which no confirmation can be expected.
    fn excused(&self, agent: &Agent, peers: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        // Start with everyone excused, then take out the peers that can still answer or send traffic.
        let mut excused = peers.clone();
        for member in members(agent).iter().filter(|member| member.is_up) {
            excused.remove(&member.node);
        }

        if matches!(self.peer_wait, PeerWait::Unlimited)
            && let Some(assignment) = self.cluster.assignment()
        {
            // A host without a daemon still forwards packets, so wait for it until it falls silent or is
            // marked as down.
            let absent = self.cluster.absent.get();
            for node in assignment.nodes.iter().filter(|node| !node.down) {
                if !matches!(
                    absent.state(node.id),
                    PeerState::Silent | PeerState::Unreachable
                ) {
                    excused.remove(&node.id);
                }
            }
        }
        excused
    }
}

/// The nodes whose gossip agents have joined one of these networks.
fn running_daemons_in(agent: &Agent, networks: &[NetworkId]) -> BTreeSet<NodeId> {
    networks
        .iter()
        .filter_map(|network| overlay_gossip::NetworkId::new(network.as_str()).ok())
        .flat_map(|network| agent.peers(&network))
        .filter_map(|peer| peer.as_str().parse().ok())
        .collect()
}

/// The nodes that have a workload in a network. All nodes are in the ingress network.
fn hosts_in(assignment: &Assignment, network: NetworkId) -> BTreeSet<NodeId> {
    if assignment
        .networks
        .iter()
        .any(|candidate| candidate.id == network && candidate.ingress)
    {
        return assignment.nodes.iter().map(|node| node.id).collect();
    }

    let with_attachments = assignment
        .attachments
        .iter()
        .filter(|attachment| attachment.is_active() && attachment.in_network(network).is_some())
        .map(|attachment| attachment.node_id);
    let tasks = assignment
        .services
        .iter()
        .flat_map(|service| &service.tasks);
    let with_tasks = tasks
        .filter(|task| {
            task.networks
                .iter()
                .any(|attachment| attachment.network_id == network)
        })
        .map(|task| task.node);
    with_attachments.chain(with_tasks).collect()
}

/// Connects a workload to its assigned networks and waits for the kernel to be updated. On error, the caller
/// must detach it.
pub(in crate::worker) async fn connect(
    network: &Arc<NodeNetwork>,
    id: TaskId,
    workload: LocalWorkload,
) -> Result<(), RequestError> {
    let host_ports = network.attach(id, workload).await.map_err(rejection)?;

    // Attaching only changes the desired state. Kernel errors and port conflicts show up in the report of the
    // next pass.
    let report = network.data_plane.sync().await;
    if let Some(failure) = report.workload_failure(id.as_str()) {
        let kind = match failure.open_file_limit {
            Some(_) => RequestErrorKind::ResourceExhausted,
            None => RequestErrorKind::Host,
        };
        let reason = cause(&failure.reason, failure.io_error_kind);
        return Err(join_failed(kind).with_source(reason));
    }

    for host_port in host_ports {
        let key = PortKey::new(host_port.protocol, host_port.published);
        if report.ports_in_use.contains(&key) {
            let PortKey { protocol, port, .. } = key;
            let text = format!("another program of this node uses port {port}/{protocol}");
            return Err(RequestError::new(RequestErrorKind::AlreadyExists, text));
        }
    }

    Ok(())
}

/// The error for a workload that the data plane does not accept.
pub(in crate::worker) fn rejection(error: UpdateError) -> RequestError {
    let kind = if matches!(
        error,
        UpdateError::OpenFileLimit(_)
            | UpdateError::HostFull { .. }
            | UpdateError::GatewayExhausted { .. }
    ) {
        RequestErrorKind::ResourceExhausted
    } else {
        RequestErrorKind::InvalidArgument
    };
    let io_kind = if let UpdateError::Namespace { error } = &error {
        Some(error.kind())
    } else {
        None
    };

    let rejection = join_failed(kind).with_source(cause(&error, io_kind));
    if matches!(error, UpdateError::PolicyBypassed { .. }) {
        return rejection.with_advice("use only overlay networks for this workload");
    }
    rejection
}

fn join_failed(kind: RequestErrorKind) -> RequestError {
    RequestError::new(kind, "cannot connect the workload").for_docker("network sandbox join failed")
}

/// Awaits the future in `slot` and clears it, or waits forever if it is empty. Cancel-safe, for use in `select!`.
pub(in crate::worker) async fn complete<T>(slot: &mut Option<Pending<T>>) -> T {
    let Some(future) = slot else {
        return pending().await;
    };

    let output = future.await;
    *slot = None;
    output
}

pub(in crate::worker) async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline.into()).await,
        None => pending().await,
    }
}

/// After this time a task continues without the missing confirmations.
pub(super) const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
