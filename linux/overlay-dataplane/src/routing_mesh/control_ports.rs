//! Protects the ports that hosts use among each other: VXLAN packets are accepted only from hosts
//! of the swarm, and workloads reach none of these ports. Also closes 127.0.0.0/8.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_linux::{
    link::IpVersion,
    nft::{BaseChain, Chain, Expression, Field, Hook, Rule, Set, Statement, Table, Verdict},
};

use super::{backend_host::from_gateway_bridge, egress::LOOPBACK};
use crate::{
    PortKey, Protocol,
    ip_fields::IpFields,
    link_names::{GATEWAY_BRIDGE, INGRESS_DEVICE},
    topology::Topology,
    underlay::Underlay,
};

pub(super) fn add_chains(table: &mut Table, state: &Topology, underlay: &Underlay, ip: IpFields) {
    let vteps = state
        .peers
        .values()
        .map(|peer| peer.vtep)
        .filter(|vtep| ip.matches(*vtep));
    table.set(
        "vteps",
        vteps.fold(Set::keys([ip.address_type]), Set::member),
    );
    let hosts: BTreeSet<IpAddr> = state
        .peers
        .values()
        .flat_map(|peer| peer.control_addr.into_iter().chain([peer.vtep]))
        .collect();
    let hosts = hosts.into_iter().filter(|addr| ip.matches(*addr));
    table.set(
        "other-hosts",
        hosts.fold(Set::keys([ip.address_type]), Set::member),
    );
    let to_tunnel = Rule::new().when(Field::UdpDestination, state.vxlan_port);
    let mut incoming = Chain::base(BaseChain::filter(Hook::Prerouting, -300))
        .rule(to_tunnel.clone().goto("tunnels"));
    if ip.version == IpVersion::V4 {
        // `egress` and `links` open 127.0.0.0/8 for connections that leave the host. Others must
        // not reach it.
        let network = Expression::from(ip.destination).masked(LOOPBACK.netmask().to_bits());
        let to_loopback = Rule::new().when(network, LOOPBACK.network());
        let from_others = to_loopback.when_in(Field::IifName, [GATEWAY_BRIDGE, INGRESS_DEVICE]);
        incoming.rules.push(from_others.verdict(Verdict::Drop));
    }
    incoming.rules.push(from_gateway_bridge().goto("control"));
    let outgoing =
        Chain::base(BaseChain::filter(Hook::Output, -300)).rule(to_tunnel.then(Statement::NoTrack));
    table
        .chain("incoming", incoming)
        .chain("outgoing", outgoing);
    table
        .chain("tunnels", tunnels(underlay, ip))
        .chain("control", close_for_workloads(state, ip));
}

/// Packets to the port of VXLAN. Connection tracking is of no use for them: both directions go to
/// the same port.
fn tunnels(underlay: &Underlay, ip: IpFields) -> Chain {
    let from_host = Rule::new()
        .when_in_set(ip.source, "vteps")
        .then(Statement::NoTrack);
    let from_others = Rule::new()
        .when_in(Field::IifName, underlay.devices.iter().map(String::as_str))
        .when(Field::RouteOfDestination, Field::LOCAL)
        .then(Statement::Counter);
    Chain::regular()
        .rule(from_gateway_bridge().goto("control")) // first, because a workload can use the address of a host
        .rule(from_host.verdict(Verdict::Accept))
        .rule(from_others.verdict(Verdict::Drop))
}

/// Packets of workloads. Without these rules, VXLAN packets of a workload would enter any network that is
/// not encrypted, because they arrive at other hosts with the address of the workload's host.
fn close_for_workloads(state: &Topology, ip: IpFields) -> Chain {
    let to_hosts = [
        Rule::new().when(Field::RouteOfDestination, Field::LOCAL),
        Rule::new().when_in_set(ip.destination, "other-hosts"),
    ];
    let mut chain = Chain::regular();
    for to_host in to_hosts {
        let vxlan = PortKey::new(Protocol::Udp, state.vxlan_port);
        for port in state.control_ports.iter().chain([&vxlan]) {
            let rule = to_host
                .clone()
                .when(Field::L4Protocol, port.protocol.number())
                .when(Field::TransportDestination, port.port);
            chain
                .rules
                .push(rule.then(Statement::Counter).verdict(Verdict::Drop));
        }
    }
    chain
}
