//! The host's rules for the gateway bridge. Workloads reach other networks with the host's address,
//! each other only through their overlay networks, and are reached only through published ports.

use overlay_core::MacAddr;
use overlay_linux::{
    link::IpVersion,
    nft::{BaseChain, Chain, Field, Hook, NatTarget, Rule, Statement, Table, Verdict},
};

use crate::{
    ip_fields::IpFields,
    link_names::{GATEWAY_BRIDGE, GATEWAY_LINKS, INGRESS_DEVICE},
    routing_mesh::LOOPBACK_CLIENT,
    topology::Topology,
};

/// The name of the tables with these chains and those of [`control_ports`](crate::control_ports).
pub(crate) const TABLE: &str = "swarm-gateway";

pub(crate) fn add_chains(table: &mut Table, topology: &Topology, ip: IpFields) {
    table
        .chain("masquerade", masquerade(ip))
        .chain("forward", forward(topology, ip))
        .chain("from-workloads", from_workloads(topology, ip))
        .chain("input", input());

    let mut internal = Vec::new();
    for namespace in topology.namespaces.values() {
        if namespace.is_internal() && namespace.is_on_gateway_bridge() {
            internal.push(MacAddr::from_ipv4(namespace.bridge_addr));
        }
    }

    // A NAT chain sees only the first packet of a connection, so replies pass.
    if !internal.is_empty() {
        let opened = from_gateway_bridge().when_in(Field::EtherSource, internal);
        let chain = Chain::base(BaseChain::nat(Hook::Prerouting, -110));
        table.chain("internal", chain.rule(opened.verdict(Verdict::Drop)));
    }
}

/// Selects the packets of workloads.
pub(crate) fn from_gateway_bridge() -> Rule {
    Rule::new().when(Field::IifName, GATEWAY_BRIDGE)
}

fn masquerade(ip: IpFields) -> Chain {
    // `curl 127.0.0.1:8080` needs a source address that a workload can answer.
    let from_loopback = with_dnat()
        .when_in_network(ip.source, ip.loopback())
        .unless(Field::OifName, "lo");
    let snat = match ip.version {
        IpVersion::V4 => Statement::Masquerade,
        IpVersion::V6 => Statement::SourceNat(NatTarget::address(LOOPBACK_CLIENT)),
    };

    Chain::base(BaseChain::nat(Hook::Postrouting, 100))
        .rule(from_gateway_bridge().then(Statement::Masquerade))
        .rule(from_loopback.then(snat))
}

/// This chain sees every forwarded packet, so the most frequent ones leave it first.
fn forward(topology: &Topology, ip: IpFields) -> Chain {
    let from_mesh = Rule::new().when(Field::IifName, INGRESS_DEVICE);
    let to_mesh = Rule::new().when(Field::OifName, INGRESS_DEVICE);

    // Another host could route packets to a workload's address.
    let unasked = Rule::new()
        .when_any_bit(
            Field::CtState,
            Field::NEW | Field::INVALID | Field::UNTRACKED,
        )
        .when(Field::OifName, GATEWAY_LINKS);

    // Replies to a workload that has ended would take the host's default route.
    let to_ended = Rule::new()
        .when_any_bit(Field::CtStatus, Field::SNAT)
        .when(Field::CtDirection, Field::REPLY)
        .when_in_network(ip.destination, topology.gateway.own(ip.version))
        .unless(Field::OifName, GATEWAY_LINKS);

    Chain::base(BaseChain::filter(Hook::Forward, 0))
        .rule(with_dnat().verdict(Verdict::Accept))
        .rule(from_mesh.verdict(Verdict::Drop))
        .rule(to_mesh.verdict(Verdict::Drop))
        .rule(from_gateway_bridge().goto("from-workloads"))
        .rule(unasked.verdict(Verdict::Drop))
        .rule(to_ended.verdict(Verdict::Drop))
}

/// Forwarded packets of workloads, except for those of published ports.
fn from_workloads(topology: &Topology, ip: IpFields) -> Chain {
    let to_workload = Rule::new().when(Field::OifName, GATEWAY_LINKS);
    let spoofed = Rule::new().unless_in_network(ip.source, topology.gateway.own(ip.version));

    // Any destination can be another address of a host, which accepts VXLAN packets from this one.
    let to_tunnel = Rule::new().when(Field::UdpDestination, topology.vxlan_port);

    let mut forbidden = vec![to_workload, spoofed, to_tunnel];

    // Our exceptions in the host's firewall come before Docker's rules, which protect the
    // unpublished ports of its containers.
    let engine_bridges = &topology.underlay.engine_bridges;
    if !engine_bridges.is_empty() {
        let names = engine_bridges.iter().map(String::as_str);
        forbidden.push(Rule::new().when_in(Field::OifName, names));
    }

    let mut chain = Chain::regular();
    for rule in forbidden {
        chain.rules.push(rule.verdict(Verdict::Drop));
    }
    chain
}

/// From the ingress network, the host's programs get only the replies of published ports.
fn input() -> Chain {
    let from_mesh = Rule::new().when(Field::IifName, INGRESS_DEVICE);
    let reply = from_mesh.clone().when_any_bit(Field::CtStatus, Field::DNAT);

    Chain::base(BaseChain::filter(Hook::Input, 0))
        .rule(reply.verdict(Verdict::Accept))
        .rule(from_mesh.verdict(Verdict::Drop))
}

fn with_dnat() -> Rule {
    Rule::new().when_any_bit(Field::CtStatus, Field::DNAT)
}
