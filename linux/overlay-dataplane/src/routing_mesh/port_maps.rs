//! The maps that lead connections to nodes and tasks. The chains are the same for all ports: when
//! tasks come and go, only elements of these maps change.
//!
//! ```text
//!   ingress node   ports       protocol . port                   (to drop what was not translated)
//!                  published   protocol . port                   → goto pick-N       N: number of slots of this port
//!                  slots       protocol . port . slot            → address . port    slot: hash of the client's address and port
//!   backend node   backends    protocol . internal port          → goto serve-N
//!                  tasks       protocol . internal port . slot   → first-last address . port    slot: another hash
//! ```
//!
//! If the number of slots changes, the port uses another chain. `first-last address` is the network
//! of one task: the translation replaces the prefix of the destination and keeps the host part,
//! which names the ingress node.

use std::{
    collections::BTreeMap,
    iter::repeat_n,
    net::{IpAddr, SocketAddr},
};

use ipnet::IpNet;
use overlay_lb::{Protocol, swarm::PortKey};
use overlay_linux::{
    link::IpVersion,
    nft::{ElementData, PortBalancer, Ruleset, Set, Table, Type, Value},
};
use swarm_state::TaskId;

use super::{TABLE, backend_node::internal_port};
use crate::dataplane::{
    desired_state::{DesiredState, IngressNetwork},
    ip_fields::IpFields,
    mark, mesh_addresses,
    published_ports::{PortBackends, ServingTask},
};

/// Seeds of the flow hashes. They differ, because the flows that reach a backend node have similar
/// values of the first hash.
const INGRESS_HASH_SEED: u32 = 0xfeed;
const BACKEND_HASH_SEED: u32 = 0x5eed;

/// Where connections to published ports are translated to, for one IP version.
#[derive(Clone, Debug)]
pub(in crate::dataplane) struct Destinations {
    ip: IpFields,
    /// Id of this node.
    this_node: String,
    /// The number of this node, and the ingress network with the numbers of tasks.
    own: (Option<u32>, IpNet),
    /// The other nodes by their ids.
    nodes: BTreeMap<String, OtherNode>,
    tasks: BTreeMap<TaskId, TaskAddresses>,
}

/// Where connections from this node to another one go.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct OtherNode {
    /// The destination if the other node selects the task.
    address: IpAddr,
    /// Its number if this node can select the task.
    direct: Option<u32>,
}

/// Addresses of a task on this node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct TaskAddresses {
    /// On the gateway bridge.
    bridge: IpAddr,
    /// Its mesh subnet, and in it the address for connections that enter at this node.
    mesh: Option<(IpNet, IpAddr)>,
}

impl Destinations {
    pub(super) fn new(state: &DesiredState, ingress: &IngressNetwork, ip: IpFields) -> Self {
        let own = mark::host_part(ingress.address.addr(), ingress.address);
        let peers = ingress
            .peers
            .iter()
            .filter(|(_, peer)| peer.ipv6 || ip.version == IpVersion::V4);
        let nodes = peers.filter_map(|(id, peer)| {
            let number = mark::host_part(peer.address, ingress.address)?;
            let address = mesh_addresses::node_address(own?, number, ip.version)?;
            let direct = (peer.direct_tasks && ip.version == IpVersion::V4).then_some(number);
            Some((id.clone(), OtherNode { address, direct }))
        });
        let nodes = nodes.collect();
        let subnets = state.mesh_subnets(ip.version);
        let tasks = state.tasks.iter().filter_map(|(id, task)| {
            let bridge = state
                .gateway
                .interface(task.bridge_addr, ip.version)?
                .addr();
            let at_task =
                mesh_addresses::task_address(task.bridge_addr, own.unwrap_or_default(), ip.version);
            let mesh = subnets
                .get(&task.bridge_addr)
                .map(|subnet| (*subnet, at_task));
            Some((*id, TaskAddresses { bridge, mesh }))
        });
        let (own, tasks) = ((own, ingress.address), tasks.collect());
        Self {
            ip,
            this_node: state.node.clone(),
            own,
            nodes,
            tasks,
        }
    }

    /// Whether both differ at most in the local tasks.
    pub(in crate::dataplane) fn has_same_nodes(&self, other: &Self) -> bool {
        let Self {
            ip,
            this_node,
            own,
            nodes,
            tasks: _,
        } = self;
        (ip.version, this_node, own, nodes)
            == (other.ip.version, &other.this_node, &other.own, &other.nodes)
    }

    /// Whether the local tasks of a port have the same addresses in both.
    pub(in crate::dataplane) fn has_same_tasks(
        &self,
        other: &Self,
        backends: &PortBackends,
    ) -> bool {
        backends
            .local_tasks
            .keys()
            .all(|task| self.tasks.get(task) == other.tasks.get(task))
    }

    /// Adds the elements of one port to the maps in the ruleset.
    pub(in crate::dataplane) fn add_port(
        &self,
        ruleset: &mut Ruleset,
        PortKey { protocol, port, .. }: PortKey,
        backends: &PortBackends,
    ) {
        let table = ruleset.table(self.ip.table(TABLE));
        let internal_port = internal_port(port);
        let (mut own, mut from_others) = (Vec::new(), Vec::new());
        for (id, port) in &backends.local_tasks {
            let Some(task) = self.tasks.get(id) else {
                continue;
            };
            // Datagrams go to the address on the gateway bridge: programs answer them from there,
            // whatever address they were sent to.
            let (first, last, address) = match task.mesh {
                Some((subnet, own)) if protocol != Protocol::Udp => {
                    (subnet.network(), subnet.broadcast(), own)
                }
                _ => (task.bridge, task.bridge, task.bridge),
            };
            own.push(Value::from(SocketAddr::new(address, *port)));
            from_others.push(Value::concat([
                first.into(),
                Value::from(*port),
                last.into(),
                Value::from(*port),
            ]));
        }
        let mut destinations = Vec::new();
        for (node, weight) in &backends.nodes {
            if node.as_str() == self.this_node {
                destinations.extend_from_slice(&own);
            } else if let Some(other) = self.nodes.get(node.as_str()) {
                let tasks = backends.serving.values().filter(|task| task.node == *node);
                // Programs answer datagrams from another address than the one that they were sent
                // to.
                let direct = other.direct.filter(|_| protocol == Protocol::Tcp);
                let tasks = tasks
                    .map(|task| self.direct_address(direct?, task))
                    .collect::<Option<Vec<_>>>();
                if let Some(tasks) = tasks.filter(|tasks| tasks.len() == usize::from(*weight)) {
                    destinations.extend(tasks);
                } else {
                    let socket = SocketAddr::new(other.address, internal_port);
                    destinations.extend(repeat_n(Value::from(socket), (*weight).into()));
                }
            }
        }
        let key = Value::concat([protocol.number().into(), Value::from(port)]);
        ports(table).elements.insert(key, ElementData::Nothing);
        // Without destinations, a chain `drop-untranslated…` drops the packet, and the client sends
        // it again.
        ingress_balancer(self.ip).add_port(table, protocol.number(), port, &destinations);
        backend_balancer(self.ip).add_port(table, protocol.number(), internal_port, &from_others);
    }

    /// The address and port of a task of the node with this number; `None` if a number is too
    /// large.
    fn direct_address(&self, node: u32, task: &ServingTask) -> Option<Value> {
        let (own, ingress) = self.own;
        let address =
            mesh_addresses::direct_address(own?, node, mark::host_part(task.address, ingress)?)?;
        Some(SocketAddr::new(address.into(), task.port).into())
    }
}

/// Adds the empty maps, and the chains that use them.
pub(super) fn add_chains(table: &mut Table, ip: IpFields) {
    ports(table);
    ingress_balancer(ip).add_chains(table);
    backend_balancer(ip).add_chains(table);
}

/// The set of published ports; it is added if the table does not have it.
fn ports(table: &mut Table) -> &mut Set {
    table
        .sets
        .entry("ports".to_owned())
        .or_insert_with(|| Set::keys([Type::Protocol, Type::Port]))
}

fn ingress_balancer(ip: IpFields) -> PortBalancer<'static> {
    PortBalancer {
        ports: "published",
        slots: "slots",
        chains: "pick",
        source: ip.source,
        seed: INGRESS_HASH_SEED,
        destination: vec![ip.address_type, Type::Port],
    }
}

fn backend_balancer(ip: IpFields) -> PortBalancer<'static> {
    PortBalancer {
        ports: "backends",
        slots: "tasks",
        chains: "serve",
        source: ip.source,
        seed: BACKEND_HASH_SEED,
        destination: vec![ip.address_type, Type::Port, ip.address_type, Type::Port],
    }
}
