//! Builds the data plane's desired state from the assignment, gossip and the local workloads.
//!
//! ```text
//!   assignment ──────────▶ hosts, networks, services ─┐
//!   gossip records ──────▶ endpoints, host profiles ──┼─▶ overlay_dataplane::State
//!   tasks, attachments ──▶ workloads ─────────────────┘
//! ```

pub(super) mod confirmations;
mod describe;
mod differences;
mod discovery;
pub(super) mod endpoint_io;
mod endpoints;
pub(super) mod gossip;
mod host_checks;
pub(crate) mod host_routes;
pub(super) mod introduction;
pub(super) mod liveness;
mod profiles;
mod record_summary;
pub(super) mod release_acks;
pub(super) mod retries;
pub(super) mod saved_endpoints;
mod seeds;
mod traffic;
mod workloads;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
    time::Duration,
};

use overlay_dataplane::{
    Config, DataPlane, GroPort, HostProfile, NetNs, NetworkKind, Phase, PortKey, PublishedPort,
    Report, StartError, State, UpdateError,
};
use overlay_gossip::tokio::Agent;
use swarm_io::{Lock, LockGuard, OwnThread, Publisher, Subscriber, blocking};
use swarm_state::{
    Assignment, NetworkId, NodeId, RequestError, TaskId,
    worker::{AbsentMembers, join_batch_interval},
};
use tokio::{sync::Notify, time::sleep_until};

use self::{
    confirmations::Confirmations,
    differences::Differences,
    endpoints::{EndpointIndex, SavedEndpoint},
    host_routes::RouteWatch,
    profiles::{ProfileChange, Profiles},
    traffic::TrafficMeter,
    workloads::{port_limit, published_port},
};
use super::config::WorkerConfig;
use crate::model::{HostPort, Workload};
use crate::{clock, lock_order};

pub(super) use self::{
    endpoints::publish_endpoints,
    workloads::{
        AttachmentSettings, GATEWAY_INTERFACE, LocalDevice, LocalWorkload, policy_of_service,
        port_key,
    },
};

/// This node's data plane, together with the inputs of its desired state.
pub(crate) struct NodeNetwork {
    pub(super) data_plane: Arc<DataPlane>,
    pub(super) confirmations: Confirmations,
    pub(crate) traffic: TrafficMeter,
    pub(super) config: WorkerConfig,
    routes: RouteWatch,
    /// Runs the gossip agent, which has to answer probes however busy the node is.
    gossip_thread: OwnThread,
    described: Lock<Described>,
    /// Held by the blocking thread that changes workloads, so that changes stay ordered even if a caller is
    /// cancelled.
    workload_change: Arc<tokio::sync::Mutex<()>>,
    /// Changes whenever endpoints or the assignment have changed.
    changes: Publisher<()>,
    new_profiles: Notify,
    /// Whether the data plane may change the kernel.
    is_enabled: Publisher<bool>,
    /// Why the gossip agent cannot start.
    obstacle: Publisher<Option<RequestError>>,
}

/// An adopted workload could not be added to the data plane, whose first pass would then remove its interfaces.
#[derive(Debug, thiserror::Error)]
#[error("cannot connect the adopted workload {id}: {source}")]
pub(crate) struct ConnectError {
    id: TaskId,
    source: UpdateError,
}

/// The inputs from which the data plane's current state was built.
#[derive(Default)]
struct Described {
    assignment: Option<Arc<Assignment>>,
    endpoints: EndpointIndex,
    profiles: Profiles,
    /// Whether the data plane lacks some of them.
    has_new_profiles: bool,
    workloads: BTreeMap<TaskId, LocalWorkload>,
    /// The workloads whose latest description the data plane has rejected.
    rejected: BTreeSet<TaskId>,
    rejected_networks: BTreeSet<NetworkId>,
}

impl NodeNetwork {
    /// Starts the data plane. It leaves the kernel alone until [`enable`](Self::enable) is called.
    pub(super) async fn start(
        config: &WorkerConfig,
        node: NodeId,
    ) -> Result<Arc<Self>, StartError> {
        let config = config.clone();
        swarm_io::blocking_in(config.node.span(), move || {
            Self::start_blocking(&config, node).map(Arc::new)
        })
        .await
    }

    fn start_blocking(config: &WorkerConfig, node: NodeId) -> Result<Self, StartError> {
        let source = config.addresses.data_path.local;
        let mut settings = Config::new(node.as_str(), source, &config.node.data_dir);
        settings.gateway = Some(host_routes::select_gateway(config)?);
        settings.dns_servers.clone_from(&config.node.upstream_dns);
        settings.check_interval = config.node.resync_interval;
        settings.is_paused = true;
        settings.is_dry_run = config.node.is_test_node;
        settings.fast_path = config.node.fast_path;
        settings.socket_hold_time = Some(SOCKET_HOLD_TIME);
        settings.trusts_clock = false; // the leader sends its time with each session

        // Firewalls already pass the gossip port, but the agent binds it only at the control address.
        settings.gro_port = Some(if source == config.addresses.control.local {
            GroPort::Shared(config.node.gossip_port)
        } else {
            GroPort::Dedicated(config.node.gossip_port)
        });

        let data_plane = Arc::new(DataPlane::start(settings)?);
        host_routes::remember_gateway(&config.node.data_dir, data_plane.gateway_network());

        Ok(Self {
            data_plane,
            confirmations: Confirmations::default(),
            workload_change: Arc::default(),
            traffic: TrafficMeter::default(),
            config: config.clone(),
            routes: RouteWatch::open(config),
            gossip_thread: OwnThread::start("gossip")?,
            described: Lock::with_rank(lock_order::TABLES, Described::default()),
            changes: Publisher::default(),
            new_profiles: Notify::new(),
            is_enabled: Publisher::new(false),
            obstacle: Publisher::default(),
        })
    }

    /// Lets the data plane modify the kernel. Call this only once the desired state is complete, or a
    /// restarted daemon will remove whatever it hasn't heard about yet.
    pub(super) fn enable(&self) {
        self.data_plane.resume();
        self.is_enabled.set(true);
    }

    /// Waits for a turn on the gossip thread, and for a pass of the data plane unless that is paused.
    pub(crate) async fn prove_progress(&self) {
        self.gossip_thread.run(async {}).await;
        if self.is_enabled() {
            self.data_plane.sync().await;
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.get()
    }

    pub(crate) fn watch_enabled(&self) -> Subscriber<bool> {
        self.is_enabled.subscribe()
    }

    /// What keeps this node from connecting workloads until the operator removes it, such as another program
    /// on the gossip port. The data plane of a restarted node stays paused for as long as there is one.
    pub(crate) fn obstacle(&self) -> Option<RequestError> {
        self.obstacle.get()
    }

    pub(crate) fn watch_obstacle(&self) -> Subscriber<Option<RequestError>> {
        self.obstacle.subscribe()
    }

    pub(super) async fn wait_until_enabled(&self) {
        self.is_enabled.wait_until(|is_enabled| *is_enabled).await;
    }

    /// The result of the data plane's last pass.
    pub(crate) fn report(&self) -> Arc<Report> {
        Subscriber::from(self.data_plane.reports()).get()
    }

    /// Subscribes to changes in the endpoints or the assignment.
    pub(crate) fn changes(&self) -> Subscriber<()> {
        self.changes.subscribe()
    }

    /// Applies the differences from the previous assignment. This blocks, so call it through
    /// [`change_workload`](Self::change_workload).
    pub(super) fn set_assignment(&self, assignment: &Arc<Assignment>) {
        let mut described = self.described();
        let former = described.assignment.replace(Arc::clone(assignment));

        // Each update wakes the data plane, whereas many assignments only list releases.
        let update = Differences::between(former.as_deref(), assignment);
        if !update.is_empty() {
            self.data_plane
                .update(|state| described.apply_update(state, &update, &self.config));
        }
        self.changes.notify();
    }

    /// Applies the gossip records that have changed since the last call. The profiles of new nodes are left to
    /// [`follow_profiles`](Self::follow_profiles), unless something else has changed too.
    pub(super) fn read_gossip(&self, agent: &Agent) {
        let mut described = self.described();
        let Some(assignment) = described.assignment.clone() else {
            return;
        };

        let records = described.endpoints.read(agent);
        let profiles = described.profiles.read(agent, &assignment);
        if profiles.is_some() {
            described.has_new_profiles = true;
            self.new_profiles.notify_one();
        }
        if records.is_empty() && profiles != Some(ProfileChange::Replaced) {
            return;
        }

        self.data_plane.update(|state| {
            // These endpoints may be on a host whose profile is still waiting.
            described.apply_profiles(state, &self.config);
            described.endpoints.apply(state, records);
        });
        self.changes.notify();
    }

    /// Applies new host profiles until the worker stops. While nodes keep joining, their profiles are batched.
    async fn follow_profiles(&self) {
        let mut next_batch = clock::instant();
        loop {
            self.new_profiles.notified().await;
            sleep_until(next_batch.into()).await;

            let mut described = self.described();
            if described.has_new_profiles {
                self.data_plane
                    .update(|state| described.apply_profiles(state, &self.config));
                self.changes.notify();
            }

            let nodes = described
                .assignment
                .as_ref()
                .map_or(0, |assignment| assignment.nodes.len());
            next_batch =
                clock::instant() + join_batch_interval(nodes) * self.data_plane.pace().slowdown();
        }
    }

    /// Sets which nodes get no new connections.
    pub(super) fn set_absent_members(&self, absent: &AbsentMembers) {
        let mut described = self.described();
        self.data_plane
            .update(|state| described.endpoints.set_absent_members(state, absent));
        self.changes.notify();
    }

    /// The nodes that get no new connections.
    pub(crate) fn nodes_without_traffic(&self) -> BTreeSet<NodeId> {
        self.described().endpoints.absent.without_traffic()
    }

    /// Restores the host profiles saved by the previous daemon.
    fn set_saved_profiles(&self, saved: BTreeMap<NodeId, HostProfile>) {
        let mut described = self.described();
        described.profiles.set_saved(saved);

        if let Some(assignment) = &described.assignment {
            self.data_plane.update(|state| {
                describe::set_hosts(state, assignment, &described.profiles, &self.config)
            });
        }
    }

    /// Restores the previous daemon's endpoints, which are used until gossip records replace them.
    pub(super) fn set_saved_endpoints(&self, saved: Vec<SavedEndpoint>) {
        let mut described = self.described();
        self.data_plane
            .update(|state| described.endpoints.set_saved(state, saved));
    }

    /// Removes the saved endpoints of `nodes`, and returns whether any saved endpoints remain.
    pub(super) fn forget_saved_endpoints(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let mut described = self.described();
        let removals = described.endpoints.take_saved(nodes);
        if !removals.is_empty() {
            self.data_plane
                .update(|state| described.endpoints.apply(state, removals));
            self.changes.notify();
        }
        described.endpoints.has_saved()
    }

    /// The endpoints for the next daemon, sorted by workload and network.
    pub(super) fn endpoints_to_save(&self) -> Vec<SavedEndpoint> {
        self.described()
            .endpoints
            .to_save
            .values()
            .copied()
            .collect()
    }

    /// Whether `endpoint` belongs to a local workload that is no longer attached.
    pub(super) fn has_lost(&self, endpoint: &SavedEndpoint) -> bool {
        let described = self.described();
        let this_node = described
            .assignment
            .as_ref()
            .map(|assignment| assignment.node);
        Some(endpoint.node) == this_node && !described.workloads.contains_key(&endpoint.workload)
    }

    /// Tells the other nodes what the data plane has found out about this host.
    pub(super) fn publish_profile(&self, agent: &Agent, assignment: &Assignment) {
        let report = self.report();
        if let Some(profile) = &report.profile {
            profiles::publish(agent, assignment, profile);
        }
    }

    /// Connects a task or attachment, keeping it in line with each new assignment until it is detached.
    /// Returns its host ports.
    pub(super) async fn attach(
        self: &Arc<Self>,
        id: TaskId,
        local: LocalWorkload,
    ) -> Result<Vec<PublishedPort>, UpdateError> {
        self.change_workload(move |network| network.add_workload(id, local))
            .await
    }

    /// Attaches a workload left by the previous daemon. A workload that is gone or invalid is only logged,
    /// but one that may still be running is an error, because the first pass would remove its interfaces.
    pub(super) async fn adopt(
        self: &Arc<Self>,
        id: TaskId,
        local: LocalWorkload,
    ) -> Result<(), ConnectError> {
        match self.attach(id, local).await {
            Ok(_) => {}
            Err(source @ (UpdateError::OpenFileLimit(_) | UpdateError::Namespace { .. })) => {
                return Err(ConnectError { id, source });
            }
            Err(error) => {
                tracing::warn!(workload = %id, %error, "cannot connect an adopted workload")
            }
        }
        Ok(())
    }

    pub(super) async fn detach(self: &Arc<Self>, id: TaskId) {
        self.change_workload(move |network| network.remove_workload(id))
            .await;
    }

    /// Runs `change` on a blocking thread, because it enters the namespaces of workloads. Changes run
    /// in the order of the calls, and one that has begun is completed even if the caller gives up.
    pub(super) async fn change_workload<T: Send + 'static>(
        self: &Arc<Self>,
        change: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let turn = Arc::clone(&self.workload_change).lock_owned().await;
        let network = Arc::clone(self);
        blocking(move || {
            let _turn = turn;
            change(&network)
        })
        .await
    }

    fn add_workload(
        &self,
        id: TaskId,
        local: LocalWorkload,
    ) -> Result<Vec<PublishedPort>, UpdateError> {
        let mut described = self.described();
        let assignment = described.assignment.as_deref();
        let workload = self
            .data_plane
            .read(|state| local.describe(id, assignment, state));

        if let LocalDevice::Namespace(netns) = &local.device {
            // Anything added before the data plane is enabled is being adopted.
            self.traffic.add(id, netns, assignment, !self.is_enabled());
        }
        described.workloads.insert(id, local);

        let host_ports = workload.host_ports.clone();
        let added = self
            .data_plane
            .update(|state| state.set_workload(id.as_str(), workload));
        if added.is_err() {
            described.rejected.insert(id);
        }
        added.map(|()| host_ports)
    }

    fn remove_workload(&self, id: TaskId) {
        self.traffic.remove(id);

        let mut described = self.described();
        if described.workloads.remove(&id).is_some() {
            self.data_plane
                .update(|state| state.remove_workload(id.as_str()));
        }
    }

    /// Returns the workloads of all nodes as the load balancer knows them, and the assignment that they are from.
    pub(crate) fn known_workloads(&self) -> Option<(Vec<Workload>, Arc<Assignment>)> {
        // Hold the lock throughout, so that the endpoints belong to this assignment.
        let described = self.described();
        let assignment = described.assignment.clone()?;
        let workloads = self
            .data_plane
            .read(|state| Workload::all_assigned(&assignment, state));
        Some((workloads, assignment))
    }

    /// The attached workloads.
    pub(super) fn workloads(&self) -> Vec<TaskId> {
        self.described().workloads.keys().copied().collect()
    }

    /// The namespace of a workload; `None` if it is not attached, or is a virtual machine.
    pub(super) fn netns(&self, id: TaskId) -> Option<Arc<NetNs>> {
        match &self.described().workloads.get(&id)?.device {
            LocalDevice::Namespace(netns) => Some(Arc::clone(netns)),
            LocalDevice::Tap(..) => None,
        }
    }

    /// Finds one of `ports` that is already used on this node by a service or by a workload other than
    /// `except`, and describes that user. Ports that can be shared with `netns` are considered free.
    pub(super) fn port_user(
        &self,
        ports: &[HostPort],
        netns: Option<&Arc<NetNs>>,
        except: Option<TaskId>,
    ) -> Option<(PortKey, String)> {
        if ports.is_empty() {
            return None;
        }
        let assignment = self.described().assignment.clone()?;
        let wanted: BTreeMap<PortKey, &HostPort> =
            ports.iter().map(|port| (port_key(port), port)).collect();

        self.data_plane.read(|state| {
            for (_, service) in state.services() {
                if let Some(port) = among(&wanted, &service.ports).next() {
                    return Some((port_key(port), format!("service {}", service.name)));
                }
            }

            for (id, workload) in state.workloads() {
                let taken = among(&wanted, &workload.host_ports).find(|port| {
                    !workload.can_share_port(
                        netns,
                        &published_port(port),
                        port_limit(port).as_ref(),
                    )
                });
                if let Some(port) = taken
                    && let Ok(id) = id.as_str().parse()
                    && Some(id) != except
                {
                    return Some((port_key(port), workload_name(&assignment, id)));
                }
            }
            None
        })
    }

    /// Whether a local or remote workload is ready in at least one network.
    pub(super) fn is_ready(&self, task: TaskId) -> bool {
        self.has_endpoint(task, |phase| phase == Phase::Ready)
    }

    /// Whether a local or remote workload appears in DNS.
    pub(super) fn is_discoverable(&self, task: TaskId) -> bool {
        self.has_endpoint(task, |phase| {
            matches!(phase, Phase::Discoverable | Phase::Ready)
        })
    }

    fn has_endpoint(&self, task: TaskId, is_wanted: fn(Phase) -> bool) -> bool {
        let networks = self.described().endpoints.networks_of(task);
        self.data_plane.read(|state| {
            networks
                .iter()
                .filter_map(|network| state.endpoint(task.as_str(), network.as_str()))
                .any(|endpoint| is_wanted(endpoint.phase))
        })
    }

    /// Whether a local or remote workload is ready in every network that it shares with this node.
    pub(super) fn is_ready_everywhere(&self, task: TaskId) -> bool {
        let networks = self.described().endpoints.networks_of(task);
        let is_known = !networks.is_empty();

        is_known
            && self.data_plane.read(|state| {
                networks.iter().all(|network| {
                    let endpoint = state.endpoint(task.as_str(), network.as_str());
                    endpoint.is_some_and(|endpoint| endpoint.phase == Phase::Ready)
                })
            })
    }

    /// Whether access policies on this node recognise a workload in all networks that they share.
    pub(super) fn is_known_everywhere(&self, task: TaskId) -> bool {
        let networks = self.described().endpoints.networks_of(task);

        // A workload is published in the ingress network only once it listens.
        !networks.is_empty()
            && self.data_plane.read(|state| {
                state
                    .networks()
                    .filter(|(_, network)| network.kind != NetworkKind::Ingress)
                    .filter(|(id, _)| {
                        networks
                            .iter()
                            .any(|network| network.as_str() == id.as_str())
                    })
                    .all(|(id, _)| state.endpoint(task.as_str(), id).is_some())
            })
    }

    fn described(&self) -> LockGuard<'_, Described> {
        self.described.lock()
    }
}

impl Described {
    /// The networks in which a workload meets others directly, which leaves out the ingress network.
    fn shared_networks(&self, id: TaskId) -> Vec<NetworkId> {
        let mut assigned = self
            .assignment
            .iter()
            .flat_map(|assignment| &assignment.networks);
        let ingress = assigned.find(|network| network.ingress);

        let mut networks = self.endpoints.networks_of(id);
        networks.retain(|network| Some(*network) != ingress.map(|ingress| ingress.id));
        networks
    }

    fn apply_profiles(&mut self, state: &mut State, config: &WorkerConfig) {
        if let Some(assignment) = &self.assignment
            && mem::take(&mut self.has_new_profiles)
        {
            describe::set_hosts(state, assignment, &self.profiles, config);
        }
    }
}

/// Returns the wanted ports that have the same number and protocol as one of `ports`.
fn among<'a>(
    wanted: &'a BTreeMap<PortKey, &HostPort>,
    ports: &'a [PublishedPort],
) -> impl Iterator<Item = &'a HostPort> {
    ports
        .iter()
        .filter_map(|port| wanted.get(&port.key()).copied())
}

/// How long the sockets are held open for the next daemon. Clients will have timed out by then anyway.
const SOCKET_HOLD_TIME: Duration = Duration::from_secs(60);

/// The name of a task or attachment, or its id if it is not assigned.
fn workload_name(assignment: &Assignment, id: TaskId) -> String {
    if let Some(assigned) = assignment.task(id) {
        assigned.task.name.clone()
    } else if let Some(attachment) = assignment.attachment(id) {
        attachment.name.clone()
    } else {
        id.to_string()
    }
}

#[cfg(test)]
mod tests;
