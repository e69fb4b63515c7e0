//! Connections to published ports that the ingress node addresses to a task, instead of its node.
//! The packets pass neither connection tracking nor the routing tables of the task's node: it
//! forwards them where they arrive, and does not change their addresses.
//!
//! ```text
//!   ingress node X ── ofabric ─▶ to (Y, T, X) ───▶ vg.… ─ task T         Y is this node
//!                  ◀─ ofabric ── from (Y, T, X) ◀─ vg.… ─ task T
//! ```
//!
//! The addresses are explained in [`mesh_addresses`]. A kernel without this ability
//! ([`are_supported`]) and IPv6 use the chains of `routing_mesh::backend_node`.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::LazyLock,
};

use ipnet::Ipv4Net;
use nix::net::if_::if_nametoindex;
use overlay_linux::{
    link::IpVersion,
    netns::NetNs,
    nft::{
        BaseChain, Chain, Expression, Field, Hook, Nft, Rule, Ruleset, Set, Statement, Table,
        TableKey, Type, Verdict, VerdictMapRef,
    },
};

use super::{
    desired_state::{DesiredState, DesiredTask},
    link_names::{INGRESS_DEVICE, gateway_link_name},
    mark, mesh_addresses,
};

/// All addresses of connections that are addressed to a task of this node; `None` if the task has
/// no published ports, or a number is too large.
pub(super) fn subnet(state: &DesiredState, task: &DesiredTask) -> Option<Ipv4Net> {
    let ingress = state
        .ingress
        .as_ref()
        .filter(|_| task.is_on_gateway_bridge && are_supported())?;
    let node = mark::host_part(ingress.address.addr(), ingress.address)?;
    mesh_addresses::direct_subnet(node, mark::host_part(task.ingress_addr?, ingress.address)?)
}

/// Whether other nodes address all connections of this IP version to tasks of this node, and none
/// to the node. Then it needs neither marks nor policy rules for replies, which every packet of the
/// host would pass.
pub(super) fn serve_all_connections(state: &DesiredState, version: IpVersion) -> bool {
    let Some(ingress) = &state.ingress else {
        return true;
    };
    let number = |address| mark::host_part(address, ingress.address).unwrap_or(u32::MAX);
    // Any address that a task can get: connections through the node would outlast the task that has
    // made them necessary.
    let (own, last_task) = (
        number(ingress.address.addr()),
        number(ingress.address.broadcast()).saturating_sub(1),
    );
    let mut peers = ingress.peers.values().map(|peer| number(peer.address));
    version == IpVersion::V4
        && are_supported()
        && !state.tasks.values().any(|task| task.has_non_tcp_ports)
        && peers.all(|peer| mesh_addresses::direct_address(peer, own, last_task).is_some())
}

/// Adds the table that forwards the packets. The links must exist.
pub(super) fn add_table(ruleset: &mut Ruleset, state: &DesiredState) {
    let (Some(ingress), Ok(fabric)) = (&state.ingress, if_nametoindex(INGRESS_DEVICE)) else {
        return;
    };
    let mut table = Table::default();
    let (mut tasks, mut nodes) = (Set::verdicts([Type::Ipv4]), Set::verdicts([Type::Ipv4]));
    for peer in ingress.peers.values() {
        let number = mark::host_part(peer.address, ingress.address);
        if let Some(number) = number.filter(|number| number & !INGRESS_NODE_MASK == 0) {
            nodes = nodes.verdict(
                Ipv4Addr::from_bits(number),
                forward_to(&mut table, fabric, peer.address),
            );
        }
    }
    for (id, task) in &state.tasks {
        let device = gateway_link_name(state.interfaces(task).count(), *id).to_string();
        let (Some(subnet), Ok(index)) = (subnet(state, task), if_nametoindex(device.as_str()))
        else {
            continue;
        };
        tasks = tasks.verdict(
            subnet.network(),
            forward_to(&mut table, index, task.bridge_addr.into()),
        );
        // Another source would be that of another task's connections.
        let replies = Rule::new().when(
            Expression::from(Field::IpSource).masked(!INGRESS_NODE_MASK),
            subnet.network(),
        );
        add_chain(
            &mut table,
            device,
            replies.then(by_address(Field::IpSource, INGRESS_NODE_MASK, "nodes")),
        );
    }
    if !tasks.elements.is_empty() {
        table.set("nodes", nodes).set("tasks", tasks);
        add_chain(&mut table, INGRESS_DEVICE.to_owned(), to_tasks());
        *ruleset.table(TableKey::netdev(TABLE)) = table;
    }
}

/// Whether the kernel forwards packets where they arrive.
pub(super) fn are_supported() -> bool {
    static SUPPORTED: LazyLock<bool> = LazyLock::new(|| {
        let (mut ruleset, mut table) = (Ruleset::default(), Table::default());
        let forward = forward_to(&mut table, 1, Ipv4Addr::LOCALHOST.into());
        table.set(
            "tasks",
            Set::verdicts([Type::Ipv4]).verdict(Ipv4Addr::LOCALHOST, forward),
        );
        add_chain(&mut table, "lo".to_owned(), to_tasks());
        *ruleset.table(TableKey::netdev(TABLE)) = table;
        let nft = NetNs::create()
            .ok()
            .and_then(|netns| Nft::open_in(&netns).ok());
        nft.is_some_and(|mut nft| nft.reconcile(&ruleset).is_ok())
    });
    *SUPPORTED
}

fn to_tasks() -> Rule {
    Rule::new().then(by_address(
        Field::IpDestination,
        !INGRESS_NODE_MASK,
        "tasks",
    ))
}

/// Adds a chain for the packets that arrive from a device.
fn add_chain(table: &mut Table, device: String, rule: Rule) {
    let name = format!("from-{device}");
    table.chain(
        name,
        Chain::base(BaseChain::filter(Hook::Ingress { device }, 0)).rule(rule),
    );
}

/// Adds a chain that sends packets to a neighbour on the device with this index.
fn forward_to(table: &mut Table, device: u32, neighbour: IpAddr) -> Verdict {
    let name = format!("to-{neighbour}");
    let forward = Statement::Forward {
        device: device.into(),
        neighbour,
    };
    table.chain(
        name.clone(),
        Chain::regular().rule(Rule::new().then(forward)),
    );
    Verdict::Goto(name)
}

/// Ends the rule with the verdict that a map has for some bits of an address.
fn by_address(field: Field, mask: u32, map: &str) -> Statement {
    let key = Expression::from(field).masked(mask);
    Statement::VerdictMap {
        key,
        map: VerdictMapRef::Named(map.to_owned()),
    }
}

const TABLE: &str = "swarm-mesh";
/// The bits of an address that name the ingress node.
const INGRESS_NODE_MASK: u32 = 0xff;
