//! The assignment of a node: everything that its worker needs to know.

mod changes;
mod sent;
mod shared;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use overlay_core::Vni;
use overlay_ipam::Subnet;
use serde::{Deserialize, Serialize};

use crate::object::{
    AttachmentGrant, Config, DataPlaneMode, Epoch, GossipKey, Keyring, Network, NetworkAttachment,
    Secret, Service, Task, TaskState, VirtualIp,
};
use crate::quarantine::PendingReleases;
use crate::spec::{
    AccessPolicy, Availability, Dispatcher, EndpointMode, FailureAction, Labels, LbPolicy,
    MAX_HOSTNAME_LEN, NodeRole, NodeState, PortConfig, PublishOn, RegistryAuth, ServiceSpec,
    UpdateOrder, has_actions, is_default,
};
use crate::table::Key;
use crate::{
    DetachedNetwork, NetworkId, NodeId, QuarantinedAddress, ServiceId, State, TaskId, Timestamp,
};
pub use changes::{AssignmentChanges, ListChanges};
pub(crate) use sent::SentAssignment;
pub(crate) use shared::SharedParts;

/// Everything that a worker needs to know. It is always complete and replaces the previous
/// assignment.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Assignment {
    /// The node.
    pub node: NodeId,
    /// The node's desired role.
    pub desired_role: NodeRole,
    /// The node's observed role.
    pub role: NodeRole,
    /// Whether the node runs tasks.
    pub availability: Availability,
    /// The node's own addresses, by network.
    pub addresses: BTreeMap<NetworkId, Vec<IpNet>>,
    /// The node's tasks with their desired states, by id. Other tasks must not run.
    pub tasks: Vec<AssignedTask>,
    /// The attachments and reservations of all nodes in its networks, by id.
    pub attachments: Vec<Arc<AttachmentGrant>>,
    /// The ingress network, and the networks of its own tasks and attachments.
    pub networks: Vec<AssignedNetwork>,
    /// The services in those networks, and all services whose ports the routing mesh publishes.
    pub services: Vec<Arc<AssignedService>>,
    /// The secrets that those tasks may read.
    pub secrets: Vec<Secret>,
    /// The configs that those tasks may read.
    pub configs: Vec<Config>,
    /// The addresses of the managers: `address:port`.
    pub managers: Vec<(NodeId, String)>,
    /// All nodes, this one included.
    pub nodes: Vec<AssignedNode>,
    /// The certificate authority that the node trusts, in PEM.
    pub trust_root: String,
    /// The certificate authority from which the node needs a certificate, in PEM. While
    /// `trust_root` is being replaced, this is its successor.
    pub certificate_issuer: String,
    /// The gossip encryption keys. The node encrypts with the first and accepts all of them.
    pub gossip_keys: Vec<GossipKey>,
    /// The UDP port for VXLAN.
    pub data_path_port: u16,
    /// Whether the heartbeat period is longer than the default, in which case a failed node can take
    /// more than 15 s to be marked as down.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_long_heartbeat: bool,
    /// The oldest released addresses that the node has yet to acknowledge, up to 1,024.
    pub quarantined: Vec<QuarantinedAddress>,
    /// Networks that were detached from the node and that it has not acknowledged.
    pub detached_networks: Vec<DetachedNetwork>,
    /// The release sequence to acknowledge once the node's tables contain nothing from `quarantined`
    /// and `detached_networks`, or 0 if nothing is pending.
    pub release_seq: u64,
    /// While the node is being promoted, a log index at which it was not a manager. Otherwise 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub worker_at: u64,
    /// The epoch of the managers that have made this assignment.
    #[serde(default, skip_serializing_if = "is_default")]
    pub epoch: Epoch,
    /// The addresses of managers from previous epochs that may not have heard of the current one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replaced_managers: BTreeSet<SocketAddr>,
    /// See [`State::allows_reservations`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub allows_reservations: bool,
}

impl Assignment {
    /// Whether this node's Raft member `raft_id` was removed from the group at some point after
    /// `own_state`, its local copy of the state.
    ///
    /// A manager that was demoted and promoted again while it was off has to find out this way, because
    /// it may not know any current member that could tell it.
    pub fn excludes_member(&self, own_state: &State, raft_id: u64) -> bool {
        // The indexes of two epochs cannot be compared.
        let own_epoch = own_state.cluster().map(|cluster| cluster.epoch);
        let is_replaced = own_epoch.is_some_and(|epoch| epoch < self.epoch) && self.worker_at > 0;

        // The member's state may already contain the entry at which the node was a worker.
        if self.worker_at <= own_state.index() && !is_replaced {
            return false;
        }

        let manager = own_state
            .node(self.node)
            .and_then(|node| node.manager.as_ref());
        manager.is_some_and(|manager| manager.raft_id == raft_id)
    }

    /// Whether the assignment was made for a node at this address. If a saved one was not, this host may be a
    /// clone, and the original may still be using the assignment.
    pub fn is_for(&self, addr: IpAddr) -> bool {
        let own = self.nodes.iter().find(|node| node.id == self.node);
        own.and_then(|node| node.addr).is_none_or(|own| own == addr)
    }

    /// Returns a copy without task secrets and registry credentials, which is safe to write to a
    /// worker's disk.
    #[must_use]
    pub fn without_secrets(&self) -> Self {
        let mut copy = self.clone();
        copy.secrets.clear();
        for task in &mut copy.tasks {
            task.registry_auth = None;
        }
        copy
    }

    /// Returns the task with this id.
    pub fn task(&self, id: TaskId) -> Option<&AssignedTask> {
        let at = self
            .tasks
            .binary_search_by_key(&id, |assigned| assigned.task.id)
            .ok()?;
        self.tasks.get(at)
    }

    /// Returns the attachment with this id, whichever node it is on.
    pub fn attachment(&self, id: TaskId) -> Option<&Arc<AttachmentGrant>> {
        let at = self
            .attachments
            .binary_search_by_key(&id, |attachment| attachment.id)
            .ok()?;
        self.attachments.get(at)
    }

    /// The attachments and reservations of this node.
    pub fn own_attachments(&self) -> impl Iterator<Item = &Arc<AttachmentGrant>> {
        self.attachments
            .iter()
            .filter(|attachment| attachment.node_id == self.node)
    }

    /// Whether the node is in this network only because it has reservations there.
    pub fn has_only_reservations_in(&self, network: NetworkId) -> bool {
        let mut own = self
            .own_attachments()
            .filter(|attachment| attachment.interface.network_id == network)
            .peekable();
        own.peek().is_some()
            && own.all(|task| !task.is_active())
            && self
                .tasks
                .iter()
                .all(|assigned| assigned.task.attachment(network).is_none())
    }

    /// Returns the service with this id.
    pub fn service(&self, id: ServiceId) -> Option<&AssignedService> {
        let at = self
            .services
            .binary_search_by_key(&id, |service| service.id)
            .ok()?;
        self.services.get(at).map(|service| &**service)
    }

    /// Whether both are equal except for what changes most often: the services, and the attachments
    /// of other nodes.
    pub fn eq_ignore_endpoints(&self, other: &Self) -> bool {
        self.eq_ignore_other_nodes(other) && self.nodes == other.nodes
    }

    /// Like [`eq_ignore_endpoints`](Self::eq_ignore_endpoints), but also ignores the other nodes.
    pub fn eq_ignore_other_nodes(&self, other: &Self) -> bool {
        // Without `..`, so that a new field cannot be forgotten here.
        let Self {
            node,
            desired_role,
            role,
            availability,
            addresses,
            tasks,
            attachments: _,
            networks,
            services: _,
            secrets,
            configs,
            managers,
            nodes,
            trust_root,
            certificate_issuer,
            gossip_keys,
            data_path_port,
            has_long_heartbeat,
            quarantined,
            detached_networks,
            release_seq,
            worker_at,
            epoch,
            replaced_managers,
            allows_reservations,
        } = self;

        *node == other.node
            && *desired_role == other.desired_role
            && *role == other.role
            && *availability == other.availability
            && *addresses == other.addresses
            && *tasks == other.tasks
            && self.own_attachments().eq(other.own_attachments())
            && *networks == other.networks
            && *secrets == other.secrets
            && *configs == other.configs
            && *managers == other.managers
            && nodes.iter().find(|peer| peer.id == *node)
                == other.nodes.iter().find(|peer| peer.id == *node)
            && *trust_root == other.trust_root
            && *certificate_issuer == other.certificate_issuer
            && *gossip_keys == other.gossip_keys
            && *data_path_port == other.data_path_port
            && *has_long_heartbeat == other.has_long_heartbeat
            && *quarantined == other.quarantined
            && *detached_networks == other.detached_networks
            && *release_seq == other.release_seq
            && *worker_at == other.worker_at
            && *epoch == other.epoch
            && *replaced_managers == other.replaced_managers
            && *allows_reservations == other.allows_reservations
    }
}

/// A task, along with what its node needs to know about its service.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct AssignedTask {
    /// The task: spec, addresses, desired state.
    pub task: Task,
    /// The service's name.
    pub service_name: String,
    /// The service's labels.
    pub service_labels: Labels,
    /// The service's policy, as [`State::access_of`] returns it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub access: AccessPolicy,
    /// Set if the service no longer exists, so that its labels and policy are unknown.
    pub is_service_removed: bool,
    /// The service's credentials for the registry.
    pub registry_auth: Option<RegistryAuth>,
    /// The context in which the task starts. Reset to the default once it is running.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rollout: Rollout,
}

/// What the start of a task means for its service.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct Rollout {
    /// Whether other tasks of the service are running and can take connections until this one listens.
    pub others_serve: bool,
    /// Whether one of those tasks may be stopped as soon as this one is running.
    pub replaces_others: bool,
    /// Set if failing an update over a closed port would protect nothing, because there is no update,
    /// or it has no old task left and does not roll back.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tolerates_closed_ports: bool,
    /// The monitor time of the service's updates.
    pub monitor: Duration,
}

impl AssignedTask {
    /// The stack that its service belongs to.
    pub fn stack(&self) -> Option<&String> {
        self.service_labels.get(ServiceSpec::STACK_LABEL)
    }
}

/// What a worker needs to know about a network.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct AssignedNetwork {
    /// The network's id.
    pub id: NetworkId,
    /// The network's name.
    pub name: String,
    /// When the network was created.
    #[serde(default)]
    pub created_at: Timestamp,
    /// The network's labels.
    #[serde(default, skip_serializing_if = "is_default")]
    pub labels: Labels,
    /// The VNI of its frames.
    pub vni: Vni,
    /// The network's subnets.
    pub subnets: Vec<Subnet>,
    /// Driver options, including the VNIs.
    pub options: Labels,
    /// Whether this is the ingress network.
    pub ingress: bool,
    /// Whether the network is isolated from the outside.
    pub internal: bool,
    /// Whether the network accepts attachments.
    pub attachable: bool,
    /// The data plane that forwards its frames.
    pub data_plane: DataPlaneMode,
    /// The network's keys, if it is encrypted.
    pub keyring: Option<Keyring>,
}

/// What a worker needs to know about a service.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct AssignedService {
    /// The service's id.
    pub id: ServiceId,
    /// The service's name.
    pub name: String,
    /// What its name resolves to.
    pub mode: EndpointMode,
    /// The service's virtual IPs; none with `dnsrr`.
    pub virtual_ips: Vec<VirtualIp>,
    /// The published ports. A host-mode port has the number 0 if each node picks its own.
    pub ports: Vec<PortConfig>,
    /// The service's additional names, by network.
    pub aliases: BTreeMap<NetworkId, Vec<String>>,
    /// Where its published ports are open on each node.
    pub publish_on: PublishOn,
    /// How its VIPs and published ports distribute connections.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lb_policy: LbPolicy,
    /// The service's unfinished tasks. Nodes take addresses only from here, never from what other nodes
    /// publish.
    pub tasks: Vec<ServiceTask>,
    /// The stack that it belongs to.
    pub stack: Option<String>,
    /// The service's policy, as [`State::access_of`] returns it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub access: AccessPolicy,
    /// Set if the service no longer exists, and is listed only so that its tasks keep their networks and
    /// their permissions as clients while they stop. It has no VIPs or ports, and its policy is unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_removed: bool,
}

/// A task, as other nodes need to know it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct ServiceTask {
    /// The task's id.
    pub id: TaskId,
    /// The name of its container.
    pub container_name: String,
    /// The task's host name, with templates filled; `None` means [`Task::default_hostname`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// The node that runs it.
    pub node: NodeId,
    /// The task's attachments to the networks of the assignment.
    pub networks: Vec<NetworkAttachment>,
}

/// A node of the swarm, as other nodes need to know it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct AssignedNode {
    /// The node's id, which is also its member name in gossip.
    pub id: NodeId,
    /// The node's host name.
    pub hostname: String,
    /// The node's address.
    pub addr: Option<IpAddr>,
    /// The address of its VXLAN tunnels.
    pub data_path_addr: Option<IpAddr>,
    /// The node's address in the ingress network.
    pub ingress: Option<IpNet>,
    /// Whether the node is down.
    pub down: bool,
    /// The node's labels.
    #[serde(default, skip_serializing_if = "is_default")]
    pub labels: Labels,
}

/// The assignment of a node; `None` if the node does not exist.
pub fn assignment(state: &State, node: NodeId) -> Option<Assignment> {
    let mut assignment = without_nodes(state, node, &mut SharedParts::default())?;
    assignment.nodes = nodes(state);
    Some(assignment)
}

fn without_nodes(state: &State, node: NodeId, shared: &mut SharedParts) -> Option<Assignment> {
    let mut assignment = settings(state, node)?;
    set_releases(&mut assignment, state);
    assignment.tasks = tasks(state, node);

    // A node gets only the networks, keys and secrets that its own tasks and attachments need.
    let networks = network_ids(state, &assignment);
    assignment.networks = assigned_networks(state, &networks);
    assignment.services = services(state, &networks, shared);
    assignment.attachments = attachments(state, &networks);
    assignment.secrets = secrets(state, &assignment.tasks);
    assignment.configs = configs(state, &assignment.tasks);

    let nodes = shared.nodes(state);
    assignment.managers.clone_from(&nodes.managers);
    assignment.allows_reservations = nodes.allows_reservations;
    Some(assignment)
}

/// Builds the assignment's scalar fields. The lists are left empty for the caller to fill in.
fn settings(state: &State, node: NodeId) -> Option<Assignment> {
    let cluster = state.cluster()?;
    let target = state.node(node)?;
    let is_promoted = target.spec.role == NodeRole::Manager && target.manager.is_none();
    let heartbeat_period = cluster.spec.dispatcher.heartbeat_period.duration();

    Some(Assignment {
        node,
        desired_role: target.spec.role,
        role: target.role,
        availability: target.spec.availability,
        addresses: target.attachments.clone(),
        tasks: Vec::new(),
        attachments: Vec::new(),
        networks: Vec::new(),
        services: Vec::new(),
        secrets: Vec::new(),
        configs: Vec::new(),
        managers: Vec::new(),
        nodes: Vec::new(),
        trust_root: cluster.root_ca.certificate.clone(),
        certificate_issuer: cluster.root_ca.issuer().certificate.clone(),
        gossip_keys: cluster.gossip_keys.clone(),
        data_path_port: cluster.data_path_port,
        has_long_heartbeat: heartbeat_period > Dispatcher::DEFAULT_PERIOD.duration(),
        quarantined: Vec::new(),
        detached_networks: Vec::new(),
        release_seq: 0,
        worker_at: if is_promoted { target.meta.version } else { 0 },
        epoch: cluster.epoch,
        replaced_managers: cluster.replaced_managers.clone(),
        allows_reservations: false,
    })
}

/// Sets the releases that the node has to acknowledge.
fn set_releases(assignment: &mut Assignment, state: &State) {
    let pending = PendingReleases::of_node(state, assignment.node);
    assignment.quarantined = pending.addresses;
    assignment.detached_networks = pending.networks;
    assignment.release_seq = pending.release_seq;
}

fn tasks(state: &State, node: NodeId) -> Vec<AssignedTask> {
    let mut rollouts = BTreeMap::new();
    let mut tasks = Vec::new();
    for task in state.tasks_on(node) {
        if task.status.state < TaskState::Assigned || task.has_ended() {
            continue;
        }

        let mut assigned = assigned_task(state, task);

        // The rollout depends on the service's other tasks. Leaving it out once this task is running means
        // that their changes do not cause it to be sent again.
        if task.status.state < TaskState::Running {
            assigned.rollout = *rollouts
                .entry(task.service_id)
                .or_insert_with(|| rollout(state, task.service_id));
        }
        tasks.push(assigned);
    }
    tasks
}

fn rollout(state: &State, id: ServiceId) -> Rollout {
    let Some(service) = state.service(id) else {
        return Rollout::default();
    };

    let config = service.update_config();
    let others_serve = state.tasks_of(id).any(Task::is_serving);
    let is_replacing = service.is_updating() || service.move_order() == UpdateOrder::StartFirst;
    let can_recover = others_serve || config.failure_action() == FailureAction::Rollback;
    Rollout {
        others_serve,
        replaces_others: others_serve && is_replacing,
        tolerates_closed_ports: !service.has_unfinished_update() || !can_recover,
        monitor: config.monitor().duration(),
    }
}

/// The networks of the node: the ingress network, and those of its tasks and attachments.
fn network_ids(state: &State, assignment: &Assignment) -> BTreeSet<NetworkId> {
    let mut ids = BTreeSet::new();
    if let Some(ingress) = state.ingress() {
        ids.insert(ingress.id);
    }
    for assigned in &assignment.tasks {
        ids.extend(
            assigned
                .task
                .networks
                .iter()
                .map(|attachment| attachment.network_id),
        );
    }
    for attachment in state.grants(&Key::Node(assignment.node)) {
        ids.insert(attachment.interface.network_id);
    }
    ids
}

fn attachments(state: &State, networks: &BTreeSet<NetworkId>) -> Vec<Arc<AttachmentGrant>> {
    let mut attachments = Vec::new();
    for network in networks {
        attachments.extend(state.grants(&Key::Network(*network)).cloned());
    }

    // A member of a service with published ports is in two networks.
    attachments.sort_by_key(|attachment| attachment.id);
    attachments.dedup_by_key(|attachment| attachment.id);
    attachments
}

fn managers(state: &State) -> Vec<(NodeId, String)> {
    state
        .nodes()
        .values()
        .filter_map(|node| Some((node.id, node.manager.as_ref()?.addr.clone())))
        .collect()
}

fn assigned_task(state: &State, task: &Task) -> AssignedTask {
    let service = state.service(task.service_id);
    let name = service.map_or_else(|| service_name_of(task), |service| &service.spec.name);

    AssignedTask {
        task: task.clone(),
        service_name: name.to_owned(),
        access: service
            .map(|service| state.access_of(service))
            .unwrap_or_default(),
        is_service_removed: service.is_none(),
        rollout: Rollout::default(),
        registry_auth: service.and_then(|service| service.spec.registry_auth.clone()),
        service_labels: service
            .map(|service| service.spec.labels.clone())
            .unwrap_or_default(),
    }
}

/// A task's name is `SERVICE.SLOT`, so it still tells the name of a service that was removed.
fn service_name_of(task: &Task) -> &str {
    task.name
        .rsplit_once('.')
        .map_or("", |(service, _)| service)
}

fn assigned_networks(state: &State, networks: &BTreeSet<NetworkId>) -> Vec<AssignedNetwork> {
    networks
        .iter()
        .filter_map(|id| state.network(*id))
        .map(assigned_network)
        .collect()
}

fn assigned_network(network: &Network) -> AssignedNetwork {
    AssignedNetwork {
        id: network.id,
        name: network.spec.name.clone(),
        created_at: network.meta.created_at,
        labels: network.spec.labels.clone(),
        vni: network.vni,
        subnets: network.subnets.clone(),
        options: network.driver_options(),
        ingress: network.spec.ingress,
        internal: network.spec.internal,
        attachable: network.spec.attachable,
        data_plane: network.data_plane,
        keyring: network.keys.as_ref().map(|keys| keys.keyring.clone()),
    }
}

fn services(
    state: &State,
    networks: &BTreeSet<NetworkId>,
    shared: &mut SharedParts,
) -> Vec<Arc<AssignedService>> {
    let keys = networks
        .iter()
        .map(|network| Key::Network(*network))
        .chain([Key::Published]);
    let mut ids: BTreeSet<ServiceId> = keys
        .flat_map(|key| state.services.find(&key))
        .map(|service| service.id)
        .collect();

    // Tasks stay in a network for a while after their service has left it or has been removed.
    for network in networks {
        let key = Key::Network(*network);
        ids.extend(state.tasks.find(&key).map(|task| task.service_id));
    }

    ids.into_iter()
        .filter_map(|id| shared.service(state, id, networks))
        .collect()
}

/// `None` if the service does not concern nodes in these networks.
fn assigned_service(
    state: &State,
    id: ServiceId,
    networks: &BTreeSet<NetworkId>,
) -> Option<Arc<AssignedService>> {
    let tasks = tasks_of_service(state, id, networks);
    let Some(service) = state.service(id) else {
        return removed_service(state, tasks).map(Arc::new);
    };

    let aliases = aliases(service, networks);
    if tasks.is_empty() && aliases.is_empty() && !service.endpoint.spec.has_ingress_ports() {
        return None;
    }

    Some(Arc::new(AssignedService {
        id,
        name: service.spec.name.clone(),
        mode: service.endpoint.spec.mode(),
        virtual_ips: service.endpoint.virtual_ips.clone(),
        ports: service.endpoint.ports.clone(),
        aliases,
        publish_on: PublishOn::of_service(&service.spec).unwrap_or_default(),
        lb_policy: LbPolicy::of_service(&service.spec).unwrap_or_default(),
        tasks,
        stack: service.spec.stack().cloned(),
        access: state.access_of(service),
        is_removed: false,
    }))
}

/// Describes a removed service from what its remaining tasks know; `None` if there are none.
fn removed_service(state: &State, tasks: Vec<ServiceTask>) -> Option<AssignedService> {
    let task = state.tasks.get(&tasks.first()?.id)?;
    let container = task.spec.container_spec.as_ref();
    let stack = container.and_then(|container| container.labels.get(ServiceSpec::STACK_LABEL));

    Some(AssignedService {
        id: task.service_id,
        name: service_name_of(task).to_owned(),
        mode: EndpointMode::Vip,
        virtual_ips: Vec::new(),
        ports: Vec::new(),
        aliases: BTreeMap::new(),
        publish_on: PublishOn::default(),
        lb_policy: LbPolicy::default(),
        tasks,
        stack: stack.cloned(),
        access: AccessPolicy::default(),
        is_removed: true,
    })
}

/// The tasks of a service that have not ended, with their attachments to `networks`.
fn tasks_of_service(
    state: &State,
    service: ServiceId,
    networks: &BTreeSet<NetworkId>,
) -> Vec<ServiceTask> {
    let mut tasks = Vec::new();
    for task in state.tasks_of(service).filter(|task| !task.has_ended()) {
        let Some(node) = task.node_id else { continue };
        let attachments = task
            .networks
            .iter()
            .filter(|attachment| networks.contains(&attachment.network_id));
        let networks: Vec<NetworkAttachment> = attachments.cloned().collect();
        if !networks.is_empty() {
            tasks.push(ServiceTask {
                id: task.id,
                container_name: task.container_name(),
                hostname: hostname(state, task),
                node,
                networks,
            });
        }
    }
    tasks
}

fn hostname(state: &State, task: &Task) -> Option<String> {
    let specified = task.specified_hostname();
    let hostname = if has_actions(specified) {
        // Managers of version 0.2 did not store the result.
        let stored = task.filled_hostname.clone();
        stored.or_else(|| state.fill_hostname(task))?
    } else {
        specified.to_owned()
    };

    (1..=MAX_HOSTNAME_LEN)
        .contains(&hostname.len())
        .then_some(hostname)
}

/// The networks of a service that are among `networks`, with its additional names there.
fn aliases(service: &Service, networks: &BTreeSet<NetworkId>) -> BTreeMap<NetworkId, Vec<String>> {
    let mut aliases = BTreeMap::new();
    for target in service.spec.task_networks() {
        if let Ok(id) = target.target.parse()
            && networks.contains(&id)
        {
            aliases.insert(id, target.aliases.clone());
        }
    }
    aliases
}

fn secrets(state: &State, tasks: &[AssignedTask]) -> Vec<Secret> {
    let containers = tasks
        .iter()
        .filter_map(|assigned| assigned.task.spec.container_spec.as_ref());
    let ids: BTreeSet<_> = containers
        .flat_map(|container| &container.secrets)
        .filter_map(|secret| secret.secret_id.parse().ok())
        .collect();
    ids.into_iter()
        .filter_map(|id| state.secret(id).cloned())
        .collect()
}

fn configs(state: &State, tasks: &[AssignedTask]) -> Vec<Config> {
    let containers = tasks
        .iter()
        .filter_map(|assigned| assigned.task.spec.container_spec.as_ref());
    let ids: BTreeSet<_> = containers
        .flat_map(|container| &container.configs)
        .filter_map(|config| config.config_id.parse().ok())
        .collect();
    ids.into_iter()
        .filter_map(|id| state.config(id).cloned())
        .collect()
}

fn nodes(state: &State) -> Vec<AssignedNode> {
    let ingress = state.ingress().map(|ingress| ingress.id);
    let nodes = state.nodes().values().map(|node| AssignedNode {
        id: node.id,
        hostname: node.description.hostname.clone(),
        addr: node.status.addr,
        data_path_addr: node.data_path_addr,
        ingress: ingress.and_then(|network| node.address(network)),
        down: node.status.state == NodeState::Down,
        labels: node.spec.labels.clone(),
    });
    nodes.collect()
}
