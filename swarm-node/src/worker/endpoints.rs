//! Endpoint records: how nodes publish the phases of their tasks in the gossip tables of each network.
//!
//! The key of a record is the task's id, and its value is empty: addresses, names and ports come from the managers. A record
//! counts only if they assigned this task of this network to the record's owner, so no node can claim the traffic of others.
//!
//! Forwarding entries, load balancing and names all come from the same records. Only changed records are applied.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use bytes::Bytes;
use ipnet::IpNet;
use overlay_gossip::{Record, RecordChange, TableDiff, TableSnapshot, tokio::Agent};
use overlay_lb::{
    Protocol,
    swarm::{Endpoint, NamedPort, Phase, PortKey, PublishedPort, View, VirtualIpTable},
};
use swarm_state::{
    AssignedNetwork, AssignedService, AssignedTask, Assignment, NetworkId, NodeId, ServiceTask, TaskId,
    object::Attachment,
    spec::{self, PortConfig, PublishMode},
};

use crate::dataplane::{desired_state::RemoteEndpoint, node_records};

/// The name of the table.
const TABLE: &str = "endpoints";

/// Publishes the phase of a local task in the selected ones of its networks.
pub(super) fn publish(
    agent: &Agent,
    assigned: &AssignedTask,
    phase: overlay_gossip::Phase,
    is_selected: impl Fn(NetworkId) -> bool,
) {
    let networks = assigned.task.networks.iter().map(|attachment| attachment.network_id);
    for network in networks.filter(|network| is_selected(*network)) {
        if let Ok(network) = overlay_gossip::NetworkId::new(network.as_str()) {
            agent.publish(network, TABLE, assigned.task.id.as_str(), phase, Bytes::new());
        }
    }
}

/// The endpoints of all networks of this node.
#[derive(Clone, Debug, Default)]
pub(super) struct EndpointTables {
    /// The assignment with which the records were read.
    pub(super) assignment: Option<Arc<Assignment>>,
    /// For load balancing and names.
    pub(super) views: BTreeMap<NetworkId, Arc<View>>,
    /// The virtual IPs of the views, except for the ingress network.
    pub(super) vips: BTreeMap<NetworkId, Arc<VirtualIpTable>>,
    /// For forwarding entries: endpoints on other nodes, including stale ones.
    pub(super) remote: BTreeMap<NetworkId, Arc<BTreeSet<RemoteEndpoint>>>,
}

/// Reads the records of an assignment's networks, and later only those that have changed.
#[derive(Debug)]
pub(super) struct EndpointReader {
    assignment: Arc<Assignment>,
    /// The positions of services and their tasks in the assignment.
    tasks: BTreeMap<TaskId, (usize, usize)>,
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
    /// Whether endpoints of other networks than the ingress network have changed.
    pub(super) overlays: bool,
    /// Whether the assignment has changed in another way.
    pub(super) others: bool,
}

impl EndpointTables {
    fn set_assignment(&mut self, assignment: &Arc<Assignment>) {
        self.assignment = Some(Arc::clone(assignment));
        for (network, view) in &mut self.views {
            let services = assignment.services.iter();
            let in_stacks = services.filter_map(|it| it.stack.as_deref().zip(it.aliases.get(network)));
            let aliases =
                in_stacks.flat_map(|(stack, all)| all.iter().map(move |alias| (stack, alias.as_str())));
            Arc::make_mut(view).reserve_aliases(aliases);
        }
    }

    /// Whether the task's phase is `Ready` in any network; false if its record is unknown or stale.
    pub(super) fn is_ready(&self, task: TaskId) -> bool {
        let mut endpoints = self.views.values().filter_map(|view| view.endpoint(task.as_str()));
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
        let (tasks, nodes) = (task_positions(assignment), TableSnapshot::default());
        Self { assignment: Arc::clone(assignment), tasks, vteps, networks, nodes }
    }

    /// Continues with another assignment, and reads only the endpoints of changed services again. Returns `None` and changes nothing if the
    /// nodes or networks differ.
    pub(super) fn set_assignment(
        &mut self,
        assignment: &Arc<Assignment>,
        tables: &mut EndpointTables,
    ) -> Option<EndpointChanges> {
        let former = Arc::clone(&self.assignment);
        if (&former.networks, &former.nodes) != (&assignment.networks, &assignment.nodes) {
            return None;
        }
        let changed = changed_services(&former, assignment);
        let tasks: BTreeSet<&str> =
            changed.iter().flat_map(|service| &service.tasks).map(|task| task.id.as_str()).collect();
        let networks = self.networks.iter();
        let records: Vec<(NetworkId, Record)> = networks
            .flat_map(|(network, _, diff)| diff.records().iter().map(|record| (network.id, record)))
            .filter(|(_, record)| tasks.contains(record.key.as_str()))
            .map(|(network, record)| (network, record.clone()))
            .collect();
        let removed =
            records.iter().map(|(network, record)| (*network, RecordChange::Removed(record.clone())));
        let mut affected = self.apply(removed.collect(), tables);
        self.assignment = Arc::clone(assignment);
        self.tasks = task_positions(assignment);
        tables.set_assignment(assignment);
        let added = records.into_iter().map(|(network, record)| (network, RecordChange::Added(record)));
        let added = self.apply(added.collect(), tables);
        affected.ports.extend(added.ports);
        affected.overlays |= added.overlays;
        affected.others = !former.eq_ignore_services(assignment)
            || changed.iter().any(|service| !service.publish_on.is_everywhere());
        Some(affected)
    }

    pub(super) fn is_for(&self, assignment: &Arc<Assignment>) -> bool {
        Arc::ptr_eq(&self.assignment, assignment)
    }

    /// The tables before any record.
    pub(super) fn empty_tables(&self) -> EndpointTables {
        let views = self.networks.iter();
        let views = views.map(|(it, ..)| (it.id, Arc::new(View::default().named(it.name.clone()))));
        let remote = self.networks.iter().map(|(network, ..)| (network.id, Arc::default()));
        let mut tables =
            EndpointTables { views: views.collect(), remote: remote.collect(), ..EndpointTables::default() };
        tables.set_assignment(&self.assignment);
        tables
    }

    /// Reads the records that have changed since the last call.
    pub(super) fn read(&mut self, agent: &Agent) -> ChangedRecords {
        let mut changes = ChangedRecords::default();
        for (network, id, diff) in &mut self.networks {
            let of_network = diff.update(agent.records(id, TABLE)).into_iter();
            changes.endpoints.extend(of_network.map(|change| (network.id, change)));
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
                RecordChange::Added(record) | RecordChange::Changed { new: record, .. } => (record, false),
                RecordChange::Removed(record) => (record, true),
            };
            let Some(endpoint) = self.assigned_endpoint(&record, network) else { continue };
            let AssignedEndpoint { network, task, attachment, .. } = endpoint;
            let vtep = self.vteps.get(&task.node).filter(|_| task.node != self.assignment.node);
            if let (Some(remote), Some(vtep)) = (tables.remote.get_mut(&network.id), vtep) {
                for ip in attachment.addresses.iter().map(IpNet::addr) {
                    let endpoint = RemoteEndpoint { ip, mac: attachment.mac, vtep: *vtep };
                    // The data plane shares the set, so a change copies it.
                    if is_removed {
                        Arc::make_mut(remote).remove(&endpoint);
                    } else if !remote.contains(&endpoint) {
                        Arc::make_mut(remote).insert(endpoint);
                    }
                }
            }
            let Some(view) = tables.views.get_mut(&network.id).map(Arc::make_mut) else { continue };
            let present = (!is_removed && !record.stale).then(|| endpoint.with_phase(record.phase.into()));
            let ports = present.iter().flat_map(|endpoint| endpoint.ports.clone()).collect::<Vec<_>>();
            let earlier = match present {
                Some(endpoint) => view.insert(endpoint),
                None => view.remove(&record.key),
            };
            let ports = ports.into_iter().chain(earlier.into_iter().flat_map(|endpoint| endpoint.ports));
            affected.ports.extend(ports.map(|port| PortKey::new(port.protocol, port.published)));
            if !network.ingress {
                affected.overlays = true;
                let of_network = endpoint.service.virtual_ips.iter().filter(|vip| vip.network == network.id);
                vips.extend(of_network.map(|vip| (network.id, vip.addr.addr())));
            }
        }
        for (network, vip) in vips {
            if let Some(view) = tables.views.get(&network) {
                Arc::make_mut(tables.vips.entry(network).or_default()).update(view, vip);
            }
        }
        affected
    }

    /// `None`: the managers did not assign such a task in this network to the record's owner.
    fn assigned_endpoint(&self, record: &Record, network: NetworkId) -> Option<AssignedEndpoint<'_>> {
        let (service, task) = self.tasks.get(&record.key.parse().ok()?)?;
        let service = self.assignment.services.get(*service)?;
        let task = service.tasks.get(*task)?;
        let attachment = task.networks.iter().find(|attachment| attachment.network_id == network)?;
        let (network, ..) = self.networks.iter().find(|(it, ..)| it.id == network)?;
        let is_owner = task.node.as_str() == record.owner.as_str();
        is_owner.then_some(AssignedEndpoint { network, service, task, attachment })
    }
}

/// The positions of services and their tasks.
fn task_positions(assignment: &Assignment) -> BTreeMap<TaskId, (usize, usize)> {
    let services = assignment.services.iter().enumerate();
    let tasks = services.flat_map(|(service, it)| {
        it.tasks.iter().enumerate().map(move |(number, task)| (task.id, (service, number)))
    });
    tasks.collect()
}

/// The services that differ, as they are in both assignments.
fn changed_services<'a>(before: &'a Assignment, after: &'a Assignment) -> Vec<&'a AssignedService> {
    let mut former: BTreeMap<_, _> = before.services.iter().map(|service| (service.id, service)).collect();
    let mut changed = Vec::new();
    for service in &after.services {
        let before = former.remove(&service.id);
        if before != Some(service) {
            changed.extend(before);
            changed.push(service);
        }
    }
    changed.extend(former.into_values());
    changed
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
        let Self { network, service, task, attachment } = self;
        let vips = service.virtual_ips.iter().filter(|vip| vip.network == network.id);
        let named = service.ports.iter().filter(|port| !port.name.is_empty());
        let published = service.ports.iter();
        let published = published.filter(|port| network.ingress && port.mode() == PublishMode::Ingress);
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
        endpoint.named_ports =
            named.map(|port| NamedPort::new(&port.name, protocol(port), port.target_port)).collect();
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
mod tests {
    use serde_json::json;
    use swarm_state::ServiceId;

    use super::*;

    const WEB_PORT: PortKey = PortKey::new(Protocol::Tcp, 8080);

    /// A worker that knows all gossip keys can publish records with any key.
    #[test]
    fn a_record_counts_only_for_the_node_and_the_network_of_the_task() {
        let [owner, compromised] = [1, 2].map(|id| NodeId::from_random([id; 16]));
        let [ingress, blue] = [3, 4].map(|id| NetworkId::from_random([id; 16]));
        let [web, unknown] = [5, 6].map(|id| TaskId::from_random([id; 16]));
        let reader = EndpointReader::new(&assignment(web, owner, [ingress, blue]));
        assert!(reader.assigned_endpoint(&record(web, owner, ingress), ingress).is_some());
        assert!(
            reader.assigned_endpoint(&record(web, compromised, ingress), ingress).is_none(),
            "the task of another node"
        );
        assert!(reader.assigned_endpoint(&record(web, owner, blue), blue).is_none(), "another network");
        assert!(
            reader.assigned_endpoint(&record(unknown, compromised, ingress), ingress).is_none(),
            "no task"
        );
    }

    #[test]
    fn another_assignment_changes_only_its_services() {
        let owner = NodeId::from_random([1; 16]);
        let networks @ [ingress, blue] = [3, 4].map(|id| NetworkId::from_random([id; 16]));
        let [web, next] = [5, 6].map(|id| TaskId::from_random([id; 16]));
        let records = |reader: &mut EndpointReader| {
            let of_network =
                |network: NetworkId| [web, next].map(|task| record(task, owner, network)).to_vec();
            let networks = reader.networks.iter_mut();
            let changes = networks.flat_map(|(it, _, diff)| {
                diff.update(of_network(it.id)).into_iter().map(|change| (it.id, change)).collect::<Vec<_>>()
            });
            changes.collect::<Vec<_>>()
        };
        let mut reader = EndpointReader::new(&assignment(web, owner, networks));
        let mut tables = reader.empty_tables();
        let changes = records(&mut reader);
        reader.apply(changes, &mut tables);

        let second = assignment(next, owner, networks);
        let changes = reader.set_assignment(&second, &mut tables).unwrap();
        assert_eq!((changes.ports, changes.overlays, changes.others), ([WEB_PORT].into(), false, false));
        let mut fresh = EndpointReader::new(&second);
        let mut expected = fresh.empty_tables();
        let changes = records(&mut fresh);
        fresh.apply(changes, &mut expected);
        for network in [ingress, blue] {
            let endpoints =
                |tables: &EndpointTables| tables.views[&network].endpoints().cloned().collect::<Vec<_>>();
            assert_eq!(endpoints(&tables), endpoints(&expected));
        }
        assert!(reader.set_assignment(&assignment(next, owner, [ingress, ingress]), &mut tables).is_none());
    }

    #[test]
    fn a_changed_record_changes_only_its_task() {
        let owner = NodeId::from_random([1; 16]);
        let networks @ [ingress, blue] = [3, 4].map(|id| NetworkId::from_random([id; 16]));
        let web = TaskId::from_random([5; 16]);
        let reader = EndpointReader::new(&assignment(web, owner, networks));
        let mut tables = reader.empty_tables();
        let blue_view = Arc::clone(&tables.views[&blue]);
        let ready = record(web, owner, ingress);
        let stale = Record { stale: true, ..ready.clone() };
        for (change, is_usable) in [
            (RecordChange::Added(ready.clone()), true),
            (RecordChange::Changed { old: ready.clone(), new: stale.clone() }, false),
            (RecordChange::Changed { old: stale, new: ready.clone() }, true),
            (RecordChange::Removed(ready), false),
        ] {
            let changes = reader.apply(vec![(ingress, change)], &mut tables);
            assert_eq!((changes.ports, changes.overlays), ([WEB_PORT].into(), false));
            assert_eq!(tables.views[&ingress].port_table(WEB_PORT, owner.as_str()).is_some(), is_usable);
        }
        assert!(Arc::ptr_eq(&blue_view, &tables.views[&blue]));
    }

    /// The task `web` is in the first network, which is the ingress network, but not in the second one.
    fn assignment(web: TaskId, owner: NodeId, networks: [NetworkId; 2]) -> Arc<Assignment> {
        let [ingress, _] = networks;
        let attachment = json!({
            "network_id": ingress, "addresses": ["10.0.0.7/24"], "mac": "02:42:0a:00:00:07", "aliases": [],
        });
        let service = json!({
            "id": ServiceId::from_random([7; 16]), "name": "web", "mode": "vip", "virtual_ips": [], "aliases": {},
            "ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"}],
            "tasks": [{"id": web, "container_name": "web.1", "node": owner, "networks": [attachment]}],
        });
        let networks = networks.map(|id| {
            json!({
                "id": id, "name": id, "vni": "4096", "subnets": [], "options": {}, "ingress": id == ingress,
                "internal": false, "attachable": false,
            })
        });
        let assignment = json!({
            "node": owner, "desired_role": "worker", "role": "worker", "availability": "active", "attachments": {},
            "tasks": [], "networks": networks, "services": [service], "secrets": [], "configs": [], "managers": [],
            "nodes": [], "gossip_keys": [], "data_path_port": 4789,
        });
        Arc::new(serde_json::from_value(assignment).unwrap())
    }

    fn record(task: TaskId, publisher: NodeId, network: NetworkId) -> Record {
        Record {
            network: overlay_gossip::NetworkId::new(network.as_str()).unwrap(),
            table: TABLE.to_owned(),
            key: task.to_string(),
            owner: overlay_gossip::NodeName::new(publisher.as_str()).unwrap(),
            version: 1,
            phase: overlay_gossip::Phase::Ready,
            value: Bytes::new(),
            stale: false,
        }
    }
}
