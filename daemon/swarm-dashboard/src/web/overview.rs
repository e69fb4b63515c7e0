//! The cluster summary shown on the dashboard.
//!
//! Fields are copied one by one. Serialising whole specs could leak secrets.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;
use std::time::Duration;

use serde::Serialize;
use swarm_node::{
    Node,
    unstable::{LocalState, ManagerHealth},
};
use swarm_state::object::{self, Network, Service, UpdateStatus};
use swarm_state::spec::{Availability, NodeState, PortConfig};
use swarm_state::{NetworkId, NodeId, ServiceId, State, SubnetUsage};
use tokio::time::timeout;

use super::findings::{self, FindingView};
use super::workloads::{self, Workload};
use crate::clock;

#[derive(Debug, Serialize)]
pub(super) struct Overview {
    /// The local node's host name.
    node: String,
    /// The node's role, or its state if it is not an active member.
    membership: &'static str,
    /// On a manager, whether a quorum has just confirmed that `swarm` is current. On a worker, whether it has a
    /// session with the leader.
    has_leader: bool,
    /// A fingerprint, used like an HTTP entity tag. Only a confirmed `swarm` has one, so "unchanged" also
    /// means "current".
    pub(super) version: Option<String>,
    /// Only set on managers.
    swarm: Option<Swarm>,
}

#[derive(Debug, Serialize)]
struct Swarm {
    nodes: Vec<NodeSummary>,
    networks: Vec<NetworkSummary>,
    services: Vec<ServiceSummary>,
    workloads: Vec<Workload>,
    findings: Vec<FindingView>,
    /// When a node, service or task last changed, in Unix milliseconds. This is all that a page knows about the
    /// age of a state that was never confirmed to it.
    changed_at: Option<u64>,
}

#[derive(Debug, Serialize)]
struct NodeSummary {
    id: NodeId,
    name: String,
    address: String,
    role: &'static str,
    state: NodeState,
    availability: Availability,
    message: String,
}

#[derive(Debug, Serialize)]
struct NetworkSummary {
    id: NetworkId,
    name: String,
    vni: u32,
    properties: Vec<&'static str>,
    subnets: Vec<SubnetUsage>,
}

#[derive(Debug, Serialize)]
struct ServiceSummary {
    id: ServiceId,
    name: String,
    image: String,
    mode: &'static str,
    running: u64,
    desired: u64,
    completed: u64,
    ports: Vec<Port>,
    /// The service's VIPs on each of its networks.
    networks: BTreeMap<NetworkId, Vec<IpAddr>>,
    update: Option<UpdateStatus>,
}

#[derive(Debug, Serialize)]
struct Port {
    published: u16,
    target: u16,
    protocol: &'static str,
    mode: &'static str,
}

impl Overview {
    /// Builds the overview from local state, so that the dashboard keeps working when quorum is
    /// lost.
    pub(super) async fn new(node: &Node) -> Self {
        let is_confirmed = confirm_state(node).await;

        let managers = node.raw().managers();
        let findings = findings::of_cluster(node);
        let swarm = node
            .raw()
            .read(|state| Swarm::new(state, &managers, findings))
            .ok();

        let (has_leader, version) = match &swarm {
            Some(swarm) if is_confirmed => (true, swarm.fingerprint(node.hostname())),
            Some(_) => (false, None),
            None => (node.raw().has_session(), None),
        };
        let membership = match node.raw().local_status().state {
            LocalState::Active if swarm.is_some() => "manager",
            LocalState::Active => "worker",
            LocalState::Inactive => "inactive",
            LocalState::Pending => "pending",
            LocalState::Locked => "locked",
            LocalState::Error => "error",
        };
        Self {
            node: node.hostname().to_owned(),
            membership,
            has_leader,
            version,
            swarm,
        }
    }
}

/// Returns whether this node is a manager that has applied everything that the swarm has committed.
///
/// Knowing of a leader is not enough: a leader that has lost its quorum, or a follower that is cut off or
/// stuck, still does for a while.
async fn confirm_state(node: &Node) -> bool {
    let managers = node.raw().managers();
    if !managers.values().any(|manager| manager.leader) {
        return false;
    }

    let barrier = timeout(CONFIRMATION_TIMEOUT, node.raw().read_barrier()).await;
    matches!(barrier, Ok(Ok(())))
}

impl Swarm {
    fn new(
        state: &State,
        managers: &BTreeMap<NodeId, ManagerHealth>,
        findings: Vec<FindingView>,
    ) -> Self {
        let nodes = state.nodes().values();
        let networks = state.networks().values();
        let services = state.services().values();
        Self {
            nodes: nodes.map(|node| NodeSummary::new(node, managers)).collect(),
            networks: networks
                .map(|network| NetworkSummary::new(state, network))
                .collect(),
            services: services
                .map(|service| ServiceSummary::new(state, service))
                .collect(),
            workloads: workloads::current(state),
            findings,
            changed_at: last_change(state),
        }
    }

    /// Hashes the content rather than the index of the log, because findings and quarantined addresses also
    /// change with time alone.
    fn fingerprint(&self, node: &str) -> Option<String> {
        let mut hasher = DefaultHasher::new();
        (node, serde_json::to_vec(self).ok()?).hash(&mut hasher);
        Some(format!("{:x}", hasher.finish()))
    }
}

fn last_change(state: &State) -> Option<u64> {
    let nodes = state.nodes().values().map(|node| &node.meta);
    let services = state.services().values().map(|service| &service.meta);
    let tasks = state.tasks().values().map(|task| &task.meta);

    nodes
        .chain(services)
        .chain(tasks)
        .map(|meta| meta.updated_date().as_millis())
        .max()
}

impl NodeSummary {
    fn new(node: &object::Node, managers: &BTreeMap<NodeId, ManagerHealth>) -> Self {
        let role = match managers.get(&node.id) {
            Some(health) if health.leader => "leader",
            Some(health) if !health.reachable => "unreachable manager",
            _ => node.role.as_str(),
        };
        Self {
            id: node.id,
            name: node.display_name().to_owned(),
            address: node
                .host_address()
                .map(|addr| addr.to_string())
                .unwrap_or_default(),
            role,
            state: node.status.state,
            availability: node.spec.availability,
            message: node.status.message.clone(),
        }
    }
}

impl NetworkSummary {
    fn new(state: &State, network: &Network) -> Self {
        let flags = [
            ("ingress", network.is_ingress()),
            ("encrypted", network.keys.is_some()),
            ("internal", network.spec.internal),
            ("attachable", network.spec.attachable),
        ];
        let set_flags = flags.into_iter().filter(|(_, is_set)| *is_set);

        Self {
            id: network.id,
            name: network.spec.name.clone(),
            vni: network.vni.into(),
            properties: set_flags.map(|(name, _)| name).collect(),
            subnets: state.network_usage_at(network.id, clock::now()),
        }
    }
}

impl ServiceSummary {
    fn new(state: &State, service: &Service) -> Self {
        let container = service.spec.task_template.container_spec.as_ref();
        let counts = state.replica_counts(service);

        // A service in DNS round-robin mode has networks without a VIP.
        let mut networks: BTreeMap<NetworkId, Vec<IpAddr>> = BTreeMap::new();
        for network in service.spec.task_networks() {
            if let Ok(id) = network.target.parse()
                && state.network(id).is_some()
            {
                networks.entry(id).or_default();
            }
        }
        for vip in &service.endpoint.virtual_ips {
            networks
                .entry(vip.network)
                .or_default()
                .push(vip.addr.addr());
        }

        Self {
            id: service.id,
            name: service.spec.name.clone(),
            image: container
                .map(|container| container.image.clone())
                .unwrap_or_default(),
            mode: service.spec.mode.as_str(),
            running: counts.running,
            desired: counts.desired,
            completed: counts.completed,
            ports: service.endpoint.ports.iter().map(Port::new).collect(),
            networks,
            update: service.update_status.clone(),
        }
    }
}

impl Port {
    fn new(config: &PortConfig) -> Self {
        Self {
            published: config.published_port,
            target: config.target_port,
            protocol: config.protocol().as_str(),
            mode: config.mode().as_str(),
        }
    }
}

/// Well below the 3 s after which the page concludes that its server does not answer.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(1500);
