//! Connections to published ports that the ingress host addresses to a workload, instead of its host.
//! The packets pass neither connection tracking nor the routing tables of the workload's host: it
//! forwards them where they arrive, and does not change their addresses.
//!
//! ```text
//!   ingress host X ── ofabric ─▶ to (Y, T, X) ───▶ vg.… ─ workload T         Y is this host
//!                  ◀─ ofabric ── from (Y, T, X) ◀─ vg.… ─ workload T
//! ```
//!
//! The addresses are explained in [`mesh_addresses`]. A kernel without this ability
//! ([`are_supported`]) and IPv6 use the chains of `routing_mesh::backend_host`.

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

use crate::{
    link_names::{INGRESS_DEVICE, gateway_link_name},
    mark, mesh_addresses,
    topology::{LocalWorkload, Topology},
};

/// All addresses of connections that are addressed to a workload of this host; `None` if the workload has
/// no published ports, or a number is too large.
pub(crate) fn subnet(state: &Topology, workload: &LocalWorkload) -> Option<Ipv4Net> {
    let ingress = state
        .ingress
        .as_ref()
        .filter(|_| workload.is_on_gateway_bridge && are_supported())?;
    let host = mark::host_part(ingress.address.addr(), ingress.address)?;
    mesh_addresses::direct_subnet(
        host,
        mark::host_part(workload.ingress_addr?, ingress.address)?,
    )
}

/// Whether other hosts address all connections of this IP version to workloads of this host, and none
/// to the host. Then it needs neither marks nor policy rules for replies, which every packet of the
/// host would pass.
pub(crate) fn serve_all_connections(state: &Topology, version: IpVersion) -> bool {
    let Some(ingress) = &state.ingress else {
        return true;
    };
    let number = |address| mark::host_part(address, ingress.address).unwrap_or(u32::MAX);
    // Any address that a workload can get: connections through the host would outlast the workload that has
    // made them necessary.
    let (own, last_workload) = (
        number(ingress.address.addr()),
        number(ingress.address.broadcast()).saturating_sub(1),
    );
    let mut peers = ingress.peers.values().map(|peer| number(peer.address));
    version == IpVersion::V4
        && are_supported()
        && !state
            .workloads
            .values()
            .any(|workload| workload.has_non_tcp_ports)
        && peers.all(|peer| mesh_addresses::direct_address(peer, own, last_workload).is_some())
}

/// Adds the table that forwards the packets. The links must exist.
pub(crate) fn add_table(ruleset: &mut Ruleset, state: &Topology) {
    let (Some(ingress), Ok(fabric)) = (&state.ingress, if_nametoindex(INGRESS_DEVICE)) else {
        return;
    };
    let mut table = Table::default();
    let (mut workloads, mut hosts) = (Set::verdicts([Type::Ipv4]), Set::verdicts([Type::Ipv4]));
    for peer in ingress.peers.values() {
        let number = mark::host_part(peer.address, ingress.address);
        if let Some(number) = number.filter(|number| number & !INGRESS_HOST_MASK == 0) {
            hosts = hosts.verdict(
                Ipv4Addr::from_bits(number),
                forward_to(&mut table, fabric, peer.address),
            );
        }
    }
    for workload in state.workloads.values() {
        let device = gateway_link_name(workload).to_string();
        let (Some(subnet), Ok(index)) = (subnet(state, workload), if_nametoindex(device.as_str()))
        else {
            continue;
        };
        workloads = workloads.verdict(
            subnet.network(),
            forward_to(&mut table, index, workload.bridge_addr.into()),
        );
        // Another source would be that of another workload's connections.
        let replies = Rule::new().when(
            Expression::from(Field::IpSource).masked(!INGRESS_HOST_MASK),
            subnet.network(),
        );
        add_chain(
            &mut table,
            device,
            replies.then(by_address(Field::IpSource, INGRESS_HOST_MASK, "hosts")),
        );
    }
    if !workloads.elements.is_empty() {
        table.set("hosts", hosts).set("workloads", workloads);
        add_chain(&mut table, INGRESS_DEVICE.to_owned(), to_workloads());
        *ruleset.table(TableKey::netdev(TABLE)) = table;
    }
}

/// Whether the kernel forwards packets where they arrive.
pub(crate) fn are_supported() -> bool {
    static SUPPORTED: LazyLock<bool> = LazyLock::new(|| {
        let (mut ruleset, mut table) = (Ruleset::default(), Table::default());
        let forward = forward_to(&mut table, 1, Ipv4Addr::LOCALHOST.into());
        table.set(
            "workloads",
            Set::verdicts([Type::Ipv4]).verdict(Ipv4Addr::LOCALHOST, forward),
        );
        add_chain(&mut table, "lo".to_owned(), to_workloads());
        *ruleset.table(TableKey::netdev(TABLE)) = table;
        let nft = NetNs::create()
            .ok()
            .and_then(|netns| Nft::open_in(&netns).ok());
        nft.is_some_and(|mut nft| nft.reconcile(&ruleset).is_ok())
    });
    *SUPPORTED
}

fn to_workloads() -> Rule {
    Rule::new().then(by_address(
        Field::IpDestination,
        !INGRESS_HOST_MASK,
        "workloads",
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
/// The bits of an address that name the ingress host.
const INGRESS_HOST_MASK: u32 = 0xff;
