//! Tasks, attachments and nodes, as the ends of a connection.

use std::{fmt, net::IpAddr};

use swarm_state::{
    NetworkId, NodeId, ServiceId, State, TaskId,
    object::{AttachmentGrant, NetworkAttachment, Node, Task, TaskState},
    spec::NetworkTarget,
};

/// A task whose process has started, or an attachment.
#[derive(Clone, Debug)]
pub struct Workload {
    pub(crate) id: TaskId,
    /// The name to use in messages.
    pub name: String,
    /// The node that it runs on.
    pub host: Host,
    pub(crate) service: Option<ServiceId>,
    pub(crate) networks: Vec<NetworkAttachment>,
    pub(crate) kind: WorkloadKind,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum WorkloadKind {
    Task,
    /// A task without a network namespace of its own.
    HostTask,
    Attachment,
}

/// A node.
#[derive(Clone, Debug)]
pub struct Host {
    pub(crate) id: NodeId,
    /// The name to use in messages.
    pub name: String,
    pub(crate) addr: Option<IpAddr>,
    /// The node's VXLAN tunnel endpoint.
    pub(crate) vtep: Option<IpAddr>,
}

impl Workload {
    /// The workloads that match the user's term: all those of a service, or else a task by its name
    /// or a prefix of its id, or an attachment by its name or owner. They are ordered by name.
    pub fn find(state: &State, term: &str) -> Vec<Self> {
        if let Some(service) = state
            .services()
            .values()
            .find(|service| service.spec.name == term)
        {
            return Self::of_service(state, service.id);
        }

        let mut workloads: Vec<Self> = Self::all(state).collect();
        workloads.retain(|workload| {
            let attachment = state.attachments().get(&workload.id);
            is_named(term, &workload.name, workload.id)
                || attachment.is_some_and(|attachment| attachment.owner == term)
        });
        workloads
    }

    pub(super) fn all(state: &State) -> impl Iterator<Item = Self> {
        let tasks = state.tasks().values();
        let attachments = state.attachments().values();
        tasks
            .filter_map(|task| Self::of_task(state, task))
            .chain(attachments.filter_map(|attachment| Self::of_attachment(state, attachment)))
    }

    /// The workloads of a service that should run, ordered by name.
    pub(super) fn of_service(state: &State, service: ServiceId) -> Vec<Self> {
        let tasks = state
            .tasks_of(service)
            .filter(|task| state.is_expected(task));
        let mut workloads: Vec<Self> = tasks
            .filter_map(|task| Self::of_task(state, task))
            .collect();

        if let Some(service) = state.service(service) {
            let members = state.members_of(service);
            workloads.extend(members.filter_map(|member| Self::of_attachment(state, member)));
        }
        workloads.sort_by(|a, b| a.name.cmp(&b.name));
        workloads
    }

    pub(super) fn of_task(state: &State, task: &Task) -> Option<Self> {
        if !matches!(task.status.state, TaskState::Starting | TaskState::Running) {
            return None;
        }

        let kind = if task.spec.networks.iter().any(NetworkTarget::is_host) {
            WorkloadKind::HostTask
        } else {
            WorkloadKind::Task
        };
        Some(Self {
            id: task.id,
            name: task.name.clone(),
            host: state.node(task.node_id?)?.into(),
            service: Some(task.service_id),
            networks: task.networks.clone(),
            kind,
        })
    }

    fn of_attachment(state: &State, attachment: &AttachmentGrant) -> Option<Self> {
        Some(Self {
            id: attachment.id,
            name: attachment.name.clone(),
            host: state.node(attachment.node_id)?.into(),
            service: attachment.service_id,
            networks: attachment.networks().cloned().collect(),
            kind: WorkloadKind::Attachment,
        })
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let addresses = self
            .networks
            .iter()
            .flat_map(|interface| &interface.addresses);
        addresses.map(ipnet::IpNet::addr)
    }

    /// Its address in a network, of the same IP version as `like`.
    pub(super) fn address_in(&self, network: NetworkId, like: IpAddr) -> Option<IpAddr> {
        let interface = self
            .networks
            .iter()
            .find(|interface| interface.network_id == network)?;
        interface
            .addresses
            .iter()
            .map(ipnet::IpNet::addr)
            .find(|address| address.is_ipv4() == like.is_ipv4())
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.name, self.host.name)
    }
}

impl From<&Node> for Host {
    fn from(node: &Node) -> Self {
        Self {
            id: node.id,
            name: node.display_name().to_owned(),
            addr: node.status.addr,
            vtep: node.data_path_addr.or(node.status.addr),
        }
    }
}

/// Whether a term is a workload's name, the name of its container, or a prefix of its id.
pub fn is_named(term: &str, name: &str, id: TaskId) -> bool {
    // A short name, such as `db`, must not match an id by chance.
    let is_prefix = term.len() >= MIN_PREFIX_LEN && id.as_str().starts_with(term);
    term == name || is_prefix || term == format!("{name}.{id}")
}

/// The node with this host name, id or address.
pub(super) fn find_node<'a>(state: &'a State, term: &str) -> Option<&'a Node> {
    let addr = term.parse::<IpAddr>().ok();
    let found = state.nodes().values().filter(|node| {
        let has_addr = addr.is_some() && [node.status.addr, node.data_path_addr].contains(&addr);
        node.display_name() == term || node.id.as_str() == term || has_addr
    });

    // A host that has left and rejoined has two nodes with the same name, so prefer the live one.
    found.max_by_key(|node| node.may_be_running())
}

/// Orders workloads round-robin by node, so that truncating the list still covers as many nodes as possible.
pub(super) fn spread(workloads: &mut [Workload]) {
    let mut counts = std::collections::BTreeMap::<NodeId, usize>::new();
    workloads.sort_by_cached_key(|workload| {
        let count = counts.entry(workload.host.id).or_default();
        *count += 1;
        *count
    });
}

const MIN_PREFIX_LEN: usize = 4;
