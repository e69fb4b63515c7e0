//! The maps that lead connections to nodes and tasks. The chains are the same for all ports: when tasks come and go, only elements
//! of these maps change.
//!
//! ```text
//!   ingress node   ports       protocol . port                   (to drop what was not translated)
//!                  published   protocol . port                   → goto pick-N       N: number of slots of this port
//!                  slots       protocol . port . slot            → address . port    slot: hash of the client's address and port
//!   backend node   backends    protocol . internal port          → goto serve-N
//!                  tasks       protocol . internal port . slot   → first-last address . port    slot: another hash
//! ```
//!
//! If the number of slots changes, the port uses another chain. `first-last address` is the network of one task: the translation
//! replaces the prefix of the destination and keeps the host part, which names the ingress node.

use std::{
    collections::BTreeMap,
    iter::repeat_n,
    net::{IpAddr, SocketAddr},
};

use ipnet::IpNet;
use overlay_lb::{Protocol, swarm::PortKey};
use overlay_linux::{
    link::IpVersion,
    nft::{
        Chain, ElementData, Expression, Field, NatTarget, Rule, Ruleset, Set, Statement, Table, Type, Value,
        Verdict,
    },
};
use swarm_state::TaskId;

use super::{TABLE, backend_node::internal_port};
use crate::dataplane::{
    desired_state::{DesiredState, IngressNetwork},
    ip_fields::IpFields,
    mark, mesh_addresses,
    published_ports::{PortBackends, ServingTask},
};

/// Seeds of the flow hashes. They differ, because the flows that reach a backend node have similar values of the first hash.
const INGRESS_HASH_SEED: u32 = 0xfeed;
const BACKEND_HASH_SEED: u32 = 0x5eed;
/// Up to this number of backends each one has a slot. More backends share one of [`LARGE_SLOT_COUNTS`].
const MAX_SINGLE_SLOTS: usize = 32;
/// Up to 256 backends each one has at least 16 slots, so their shares differ by at most 1/16.
const LARGE_SLOT_COUNTS: [usize; 3] = [1024, 2048, 4096];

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
        let peers = ingress.peers.iter().filter(|(_, peer)| peer.ipv6 || ip.version == IpVersion::V4);
        let nodes = peers.filter_map(|(id, peer)| {
            let number = mark::host_part(peer.address, ingress.address)?;
            let address = mesh_addresses::node_address(own?, number, ip.version)?;
            let direct = (peer.direct_tasks && ip.version == IpVersion::V4).then_some(number);
            Some((id.clone(), OtherNode { address, direct }))
        });
        let nodes = nodes.collect();
        let subnets = state.mesh_subnets(ip.version);
        let tasks = state.tasks.iter().filter_map(|(id, task)| {
            let bridge = state.gateway.interface(task.bridge_addr, ip.version)?.addr();
            let at_task = mesh_addresses::task_address(task.bridge_addr, own.unwrap_or_default(), ip.version);
            let mesh = subnets.get(&task.bridge_addr).map(|subnet| (*subnet, at_task));
            Some((*id, TaskAddresses { bridge, mesh }))
        });
        let (own, tasks) = ((own, ingress.address), tasks.collect());
        Self { ip, this_node: state.node.clone(), own, nodes, tasks }
    }

    /// Whether both differ at most in the local tasks.
    pub(in crate::dataplane) fn has_same_nodes(&self, other: &Self) -> bool {
        let Self { ip, this_node, own, nodes, tasks: _ } = self;
        (ip.version, this_node, own, nodes) == (other.ip.version, &other.this_node, &other.own, &other.nodes)
    }

    /// Whether the local tasks of a port have the same addresses in both.
    pub(in crate::dataplane) fn has_same_tasks(&self, other: &Self, backends: &PortBackends) -> bool {
        backends.local_tasks.keys().all(|task| self.tasks.get(task) == other.tasks.get(task))
    }

    /// Adds the elements of one port to the maps in the ruleset.
    pub(in crate::dataplane) fn add_port(
        &self,
        ruleset: &mut Ruleset,
        PortKey { protocol, port, .. }: PortKey,
        backends: &PortBackends,
    ) {
        let table = ruleset.table(self.ip.table(TABLE));
        if table.sets.is_empty() {
            add_maps(table, self.ip);
        }
        let internal_port = internal_port(port);
        let (mut own, mut from_others) = (Vec::new(), Vec::new());
        for (id, port) in &backends.local_tasks {
            let Some(task) = self.tasks.get(id) else { continue };
            // Datagrams go to the address on the gateway bridge: programs answer them from there, whatever address they were sent to.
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
                // Programs answer datagrams from another address than the one that they were sent to.
                let direct = other.direct.filter(|_| protocol == Protocol::Tcp);
                let tasks = tasks.map(|task| self.direct_address(direct?, task)).collect::<Option<Vec<_>>>();
                if let Some(tasks) = tasks.filter(|tasks| tasks.len() == usize::from(*weight)) {
                    destinations.extend(tasks);
                } else {
                    let socket = SocketAddr::new(other.address, internal_port);
                    destinations.extend(repeat_n(Value::from(socket), (*weight).into()));
                }
            }
        }
        let [key, internal_key] = [port, internal_port].map(|port| [protocol.number().into(), port.into()]);
        insert(table, "ports", &key, ElementData::Nothing);
        add_slots(table, Side::Ingress, &key, &destinations);
        add_slots(table, Side::Backend, &internal_key, &from_others);
    }

    /// The address and port of a task of the node with this number; `None` if a number is too large.
    fn direct_address(&self, node: u32, task: &ServingTask) -> Option<Value> {
        let (own, ingress) = self.own;
        let address = mesh_addresses::direct_address(own?, node, mark::host_part(task.address, ingress)?)?;
        Some(SocketAddr::new(address.into(), task.port).into())
    }
}

/// The node that translates a connection.
#[derive(Clone, Copy, Debug)]
enum Side {
    Ingress,
    Backend,
}

impl Side {
    /// The maps for the number of slots and for the slots, and the beginning of the chains' names.
    const fn names(self) -> [&'static str; 3] {
        match self {
            Self::Ingress => ["published", "slots", "pick"],
            Self::Backend => ["backends", "tasks", "serve"],
        }
    }
}

/// Distributes the destinations of a port among its slots.
fn add_slots(table: &mut Table, side: Side, port: &[Value; 2], destinations: &[Value]) {
    let count = slot_count(destinations.len());
    if count == 0 {
        return; // a chain `drop-untranslated…` drops the packet, and the client sends it again
    }
    let [sizes, slots, chain] = side.names();
    insert(table, sizes, port, ElementData::Verdict(Verdict::Goto(format!("{chain}-{count}"))));
    for (slot, number) in (0..count).zip(0_u32..) {
        if let Some(destination) = destinations.get(slot * destinations.len() / count) {
            let [protocol, port] = port.clone();
            insert(table, slots, &[protocol, port, number.into()], ElementData::Value(destination.clone()));
        }
    }
}

fn insert(table: &mut Table, map: &str, key: &[Value], data: ElementData) {
    if let Some(map) = table.sets.get_mut(map) {
        map.elements.insert(Value::concat(key), data);
    }
}

/// Adds the empty maps, and the chains that use them.
pub(super) fn add_chains(table: &mut Table, ip: IpFields) {
    add_maps(table, ip);
    let address = ip.address_type;
    for count in (1..=MAX_SINGLE_SLOTS).chain(LARGE_SLOT_COUNTS) {
        let modulus = u32::try_from(count).unwrap_or(u32::MAX);
        // Not in turn: ports share the chains, so clients that alternate between two ports would always get the same tasks.
        for (side, seed, types) in [
            (Side::Ingress, INGRESS_HASH_SEED, vec![address, Type::Port]),
            (Side::Backend, BACKEND_HASH_SEED, vec![address, Type::Port, address, Type::Port]),
        ] {
            let input = Box::new(Expression::concat([ip.source, Field::TransportSource]));
            let [_, map, chain] = side.names();
            let slot =
                if count == 1 { 0_u32.into() } else { Expression::Hash { input, modulus, seed, offset: 0 } };
            let key = vec![Field::L4Protocol.into(), Field::TransportDestination.into(), slot];
            let to = NatTarget { to: Expression::Concat(key).lookup(map), types };
            let translate = Rule::new().then(Statement::DestinationNat(to));
            table.chain(format!("{chain}-{count}"), Chain::regular().rule(translate));
        }
    }
}

fn add_maps(table: &mut Table, ip: IpFields) {
    let (port, slot) = ([Type::Protocol, Type::Port], [Type::Protocol, Type::Port, Type::Integer]);
    let address = ip.address_type;
    table
        .set("ports", Set::keys(port))
        .set("published", Set::verdicts(port))
        .set("slots", Set::map(slot, [address, Type::Port]))
        .set("backends", Set::verdicts(port))
        .set("tasks", Set::map(slot, [address, Type::Port, address, Type::Port]));
}

/// The number of slots for this number of backends.
fn slot_count(backends: usize) -> usize {
    if backends <= MAX_SINGLE_SLOTS {
        return backends;
    }
    let [.., last] = LARGE_SLOT_COUNTS;
    LARGE_SLOT_COUNTS.into_iter().find(|count| *count >= backends * 16).unwrap_or(last)
}
