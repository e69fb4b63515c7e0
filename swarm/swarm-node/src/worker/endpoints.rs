//! Endpoint records: how nodes publish the phases of their tasks in the gossip tables of each
//! network.
//!
//! The key of a record is the task's id, and its value is empty: addresses, names and ports come
//! from the managers. A record counts only if they assigned this task of this network to the
//! record's owner, so no node can claim the traffic of others.
//!
//! Forwarding entries, load balancing and names all come from the same records. Only changed
//! records are applied.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use bytes::Bytes;
use ipnet::IpNet;
use overlay_core::MacAddr;
use overlay_gossip::{NodeName, Record, RecordChange, TableDiff, TableSnapshot, tokio::Agent};
use overlay_lb::{
    Protocol,
    swarm::{Endpoint, NamedPort, Phase, PortKey, PublishedPort, View},
};
use swarm_state::{
    AssignedNetwork, AssignedService, AssignedTask, Assignment, NetworkId, NodeId, ServiceTask,
    TaskId,
    object::Attachment,
    spec::{self, PortConfig, PublishMode},
};

use crate::dataplane::{
    desired_state::{OverlayEndpoints, RemoteEndpoint},
    node_records,
};

/// The name of the table.
const TABLE: &str = "endpoints";

/// Publishes the phase of a local task in the selected ones of its networks.
pub(super) fn publish(
    agent: &Agent,
    assigned: &AssignedTask,
    phase: overlay_gossip::Phase,
    is_selected: impl Fn(NetworkId) -> bool,
) {
    let networks = assigned
        .task
        .networks
        .iter()
        .map(|attachment| attachment.network_id);
    for network in networks.filter(|network| is_selected(*network)) {
        if let Ok(network) = overlay_gossip::NetworkId::new(network.as_str()) {
            agent.publish(
                network,
                TABLE,
                assigned.task.id.as_str(),
                phase,
                Bytes::new(),
            );
        }
    }
}

/// The endpoints of all networks of this node.
#[derive(Debug, Default)]
pub(super) struct EndpointTables {
    /// The assignment with which the records were read.
    pub(super) assignment: Option<Arc<Assignment>>,
    /// For load balancing and names.
    pub(super) views: BTreeMap<NetworkId, View>,
    /// For the data plane.
    pub(super) overlays: OverlayEndpoints,
}

/// Reads the records of an assignment's networks, and later only those that have changed.
#[derive(Debug)]
pub(super) struct EndpointReader {
    assignment: Arc<Assignment>,
    /// The service of each task in the assignment, and the task's position in it.
    tasks: BTreeMap<TaskId, (Arc<AssignedService>, usize)>,
    vteps: BTreeMap<NodeId, IpAddr>,
    networks: Vec<(AssignedNetwork, overlay_gossip::NetworkId, TableDiff)>,
    /// The nodes' descriptions of themselves.
    nodes: TableSnapshot,
}

/// Records that have changed since the last call.
#[derive(Clone, Debug, Default)]
pub(super) struct ChangedRecords {
    pub(super) endpoints: Vec<(NetworkId, RecordChange)>,
    /// Whether a node has changed its description.
    pub(super) nodes: bool,
}

/// What has changed in the tables.
#[derive(Clone, Debug, Default)]
pub(super) struct EndpointChanges {
    /// Published ports whose tasks have changed.
    pub(super) ports: BTreeSet<PortKey>,
    /// Whether the assignment has changed in another way.
    pub(super) others: bool,
}

impl EndpointTables {
    fn reserve_aliases(&mut self, assignment: &Assignment) {
        for (network, view) in &mut self.views {
            let services = assignment.services.iter();
            let in_stacks =
                services.filter_map(|it| it.stack.as_deref().zip(it.aliases.get(network)));
            let aliases = in_stacks
                .flat_map(|(stack, all)| all.iter().map(move |alias| (stack, alias.as_str())));
            view.reserve_aliases(aliases);
        }
    }

    /// Whether any table of a network contains an address.
    pub(super) fn contains_address(&self, network: NetworkId, ip: IpAddr) -> bool {
        let first = RemoteEndpoint {
            ip,
            mac: MacAddr::ZERO,
            vtep: Ipv4Addr::UNSPECIFIED.into(),
        };
        let remote = self
            .overlays
            .remote
            .get(&network)
            .and_then(|remote| remote.first_from(&first));
        remote.is_some_and(|(remote, ())| remote.ip == ip)
            || self
                .views
                .get(&network)
                .is_some_and(|view| view.contains_address(ip))
    }

    /// Whether the task's phase is `Ready` in any network; false if its record is unknown or stale.
    pub(super) fn is_ready(&self, task: TaskId) -> bool {
        let mut endpoints = self
            .views
            .values()
            .filter_map(|view| view.endpoint(task.as_str()));
        endpoints.any(|endpoint| endpoint.phase == Phase::Ready)
    }
}

impl EndpointReader {
    pub(super) fn new(assignment: &Arc<Assignment>) -> Self {
        let nodes = assignment.nodes.iter();
        let vteps = nodes.filter_map(|node| Some((node.id, node.data_path_addr.or(node.addr)?)));
        let networks = assignment.networks.iter().filter_map(|network| {
            let id = overlay_gossip::NetworkId::new(network.id.as_str()).ok()?;
            let diff = TableDiff::new(&id, TABLE);
            Some((network.clone(), id, diff))
        });
        let (vteps, networks) = (vteps.collect(), networks.collect());
        let (tasks, nodes) = (
            task_positions(&assignment.services).collect(),
            TableSnapshot::default(),
        );
        Self {
            assignment: Arc::clone(assignment),
            tasks,
            vteps,
            networks,
            nodes,
        }
    }

    /// Continues with another assignment, and reads only the endpoints of changed services again.
    /// Returns `None` and changes nothing if the nodes or networks differ.
    pub(super) fn set_assignment(
        &mut self,
        assignment: &Arc<Assignment>,
        tables: &mut EndpointTables,
    ) -> Option<EndpointChanges> {
        let former = Arc::clone(&self.assignment);
        if (&former.networks, &former.nodes) != (&assignment.networks, &assignment.nodes) {
            return None;
        }
        let [old, new] = changed_services(&former, assignment);
        let records = self
            .records_of(&old)
            .map(|(network, record)| (network, RecordChange::Removed(record)));
        let mut affected = self.apply(records.collect(), tables);
        self.assignment = Arc::clone(assignment);
        task_positions(&old).for_each(|(task, _)| drop(self.tasks.remove(&task)));
        self.tasks.extend(task_positions(&new));
        tables.assignment = Some(Arc::clone(assignment));
        if !stack_aliases(&old).eq(stack_aliases(&new)) {
            tables.reserve_aliases(assignment);
        }
        let records = self
            .records_of(&new)
            .map(|(network, record)| (network, RecordChange::Added(record)));
        affected
            .ports
            .extend(self.apply(records.collect(), tables).ports);
        // The rules for a local task depend on the ports of its service.
        let has_other_ports = !old
            .iter()
            .map(|it| (it.id, &it.ports))
            .eq(new.iter().map(|it| (it.id, &it.ports)));
        affected.others = !former.eq_ignore_services(assignment)
            || has_other_ports
                && new
                    .iter()
                    .flat_map(|it| &it.tasks)
                    .any(|task| task.node == assignment.node)
            || old
                .iter()
                .chain(&new)
                .any(|service| !service.publish_on.is_everywhere());
        Some(affected)
    }

    pub(super) fn is_for(&self, assignment: &Arc<Assignment>) -> bool {
        Arc::ptr_eq(&self.assignment, assignment)
    }

    /// The tables before any record.
    pub(super) fn empty_tables(&self) -> EndpointTables {
        let views = self.networks.iter();
        let views = views
            .map(|(it, ..)| (it.id, View::default().named(it.name.clone())))
            .collect();
        let assignment = Some(Arc::clone(&self.assignment));
        let mut tables = EndpointTables {
            assignment,
            views,
            overlays: OverlayEndpoints::default(),
        };
        for (network, ..) in self
            .networks
            .iter()
            .filter(|(network, ..)| !network.ingress)
        {
            tables.overlays.vips.entry(network.id).or_default();
        }
        tables.reserve_aliases(&self.assignment);
        tables
    }

    /// Reads the records that have changed since the last call.
    pub(super) fn read(&mut self, agent: &Agent) -> ChangedRecords {
        let mut changes = ChangedRecords::default();
        for (network, id, diff) in &mut self.networks {
            let of_network = diff.update(agent.records(id, TABLE)).into_iter();
            changes
                .endpoints
                .extend(of_network.map(|change| (network.id, change)));
        }
        let nodes = node_records::all(agent, &self.assignment);
        changes.nodes = nodes != self.nodes;
        self.nodes = nodes;
        changes
    }

    /// Applies changed records to the tables. Ignores those that the managers do not confirm.
    pub(super) fn apply(
        &self,
        changes: Vec<(NetworkId, RecordChange)>,
        tables: &mut EndpointTables,
    ) -> EndpointChanges {
        let mut affected = EndpointChanges::default();
        let mut vips = BTreeSet::new();
        for (network, change) in changes {
            let (record, is_removed) = match change {
                RecordChange::Added(record) | RecordChange::Changed { new: record, .. } => {
                    (record, false)
                }
                RecordChange::Removed(record) => (record, true),
            };
            let Some(endpoint) = self.assigned_endpoint(&record, network) else {
                continue;
            };
            let AssignedEndpoint {
                network,
                task,
                attachment,
                ..
            } = endpoint;
            let vtep = self
                .vteps
                .get(&task.node)
                .filter(|_| task.node != self.assignment.node);
            if let Some(vtep) = vtep {
                let remote = tables.overlays.remote.entry(network.id).or_default();
                for ip in attachment.addresses.iter().map(IpNet::addr) {
                    remote.set(
                        RemoteEndpoint {
                            ip,
                            mac: attachment.mac,
                            vtep: *vtep,
                        },
                        (!is_removed).then_some(()),
                    );
                }
            }
            let Some(view) = tables.views.get_mut(&network.id) else {
                continue;
            };
            let present =
                (!is_removed && !record.stale).then(|| endpoint.with_phase(record.phase.into()));
            let ports = present
                .iter()
                .flat_map(|endpoint| endpoint.ports.clone())
                .collect::<Vec<_>>();
            let earlier = match present {
                Some(endpoint) => view.insert(endpoint),
                None => view.remove(&record.key),
            };
            let ports = ports
                .into_iter()
                .chain(earlier.into_iter().flat_map(|endpoint| endpoint.ports));
            affected
                .ports
                .extend(ports.map(|port| PortKey::new(port.protocol, port.published)));
            if !network.ingress {
                let of_network = endpoint
                    .service
                    .virtual_ips
                    .iter()
                    .filter(|vip| vip.network == network.id);
                vips.extend(of_network.map(|vip| (network.id, vip.addr.addr())));
            }
        }
        for (network, vip) in vips {
            let backends = tables
                .views
                .get(&network)
                .and_then(|view| view.virtual_ip(vip));
            tables
                .overlays
                .vips
                .entry(network)
                .or_default()
                .set(vip, backends.map(Arc::from));
        }
        affected
    }

    /// The known records of the tasks of these services.
    fn records_of(
        &self,
        services: &[Arc<AssignedService>],
    ) -> impl Iterator<Item = (NetworkId, Record)> {
        let tasks = services.iter().flat_map(|service| &service.tasks);
        let attachments =
            tasks.flat_map(|task| task.networks.iter().map(move |it| (task, it.network_id)));
        attachments.filter_map(|(task, network)| {
            let (.., diff) = self.networks.iter().find(|(it, ..)| it.id == network)?;
            let record = diff
                .records()
                .get(&NodeName::new(task.node.as_str()).ok()?, task.id.as_str())?;
            Some((network, record.clone()))
        })
    }

    /// `None`: the managers did not assign such a task in this network to the record's owner.
    fn assigned_endpoint(
        &self,
        record: &Record,
        network: NetworkId,
    ) -> Option<AssignedEndpoint<'_>> {
        let (service, task) = self.tasks.get(&record.key.parse().ok()?)?;
        let task = service.tasks.get(*task)?;
        let attachment = task
            .networks
            .iter()
            .find(|attachment| attachment.network_id == network)?;
        let (network, ..) = self.networks.iter().find(|(it, ..)| it.id == network)?;
        let is_owner = task.node.as_str() == record.owner.as_str();
        is_owner.then_some(AssignedEndpoint {
            network,
            service,
            task,
            attachment,
        })
    }
}

/// The service of each task, and the task's position in it.
fn task_positions(
    services: &[Arc<AssignedService>],
) -> impl Iterator<Item = (TaskId, (Arc<AssignedService>, usize))> {
    services.iter().flat_map(|service| {
        service
            .tasks
            .iter()
            .enumerate()
            .map(|(position, task)| (task.id, (Arc::clone(service), position)))
    })
}

/// The services that differ, as they are in each of the assignments. Both lists are sorted by id.
fn changed_services(before: &Assignment, after: &Assignment) -> [Vec<Arc<AssignedService>>; 2] {
    [(before, after), (after, before)].map(|(one, other)| {
        let mut others = other.services.iter().peekable();
        let changed = one.services.iter().filter(|service| {
            while others
                .next_if(|other| !Arc::ptr_eq(other, service) && other.id < service.id)
                .is_some()
            {}
            others.next_if(|other| other == service).is_none()
        });
        changed.cloned().collect()
    })
}

fn stack_aliases(
    services: &[Arc<AssignedService>],
) -> impl Iterator<Item = (&String, &BTreeMap<NetworkId, Vec<String>>)> {
    services
        .iter()
        .filter_map(|service| Some((service.stack.as_ref()?, &service.aliases)))
}

/// What the managers say about a task in one network.
#[derive(Clone, Copy, Debug)]
struct AssignedEndpoint<'a> {
    network: &'a AssignedNetwork,
    service: &'a AssignedService,
    task: &'a ServiceTask,
    attachment: &'a Attachment,
}

impl AssignedEndpoint<'_> {
    fn with_phase(self, phase: Phase) -> Endpoint {
        let Self {
            network,
            service,
            task,
            attachment,
        } = self;
        let vips = service
            .virtual_ips
            .iter()
            .filter(|vip| vip.network == network.id);
        let named = service.ports.iter().filter(|port| !port.name.is_empty());
        let published = service.ports.iter();
        let published =
            published.filter(|port| network.ingress && port.mode() == PublishMode::Ingress);
        let mut endpoint = Endpoint::new(task.id.to_string(), task.node.to_string(), phase);
        endpoint.service_id = service.id.to_string();
        endpoint.service_name.clone_from(&service.name);
        endpoint.stack.clone_from(&service.stack);
        endpoint.container_name.clone_from(&task.container_name);
        endpoint.addresses = attachment.addresses.iter().map(IpNet::addr).collect();
        endpoint.aliases.clone_from(&attachment.aliases);
        endpoint.vips = vips.map(|vip| vip.addr.addr()).collect();
        endpoint.ports = published
            .map(|port| PublishedPort::new(protocol(port), port.published_port, port.target_port))
            .collect();
        endpoint.named_ports = named
            .map(|port| NamedPort::new(&port.name, protocol(port), port.target_port))
            .collect();
        endpoint
    }
}

pub(super) fn protocol(port: &PortConfig) -> Protocol {
    match port.protocol() {
        spec::Protocol::Tcp => Protocol::Tcp,
        spec::Protocol::Udp => Protocol::Udp,
        spec::Protocol::Sctp => Protocol::Sctp,
    }
}

#[cfg(test)]
mod tests;
