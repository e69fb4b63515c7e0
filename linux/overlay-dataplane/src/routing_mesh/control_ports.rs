//! Protects the ports that nodes use among each other: VXLAN packets are accepted only from nodes
//! of the swarm, and tasks reach none of these ports. Also closes 127.0.0.0/8.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_linux::{
    link::IpVersion,
    nft::{BaseChain, Chain, Expression, Field, Hook, Rule, Set, Statement, Table, Verdict},
};

use super::{backend_node::from_gateway_bridge, egress::LOOPBACK};
use crate::dataplane::{
    desired_state::{DesiredState, Underlay},
    ip_fields::IpFields,
    link_names::{GATEWAY_BRIDGE, INGRESS_DEVICE},
};

pub(super) fn add_chains(
    table: &mut Table,
    state: &DesiredState,
    underlay: &Underlay,
    ip: IpFields,
) {
    let peers = || {
        state
            .ingress
            .iter()
            .flat_map(|ingress| ingress.peers.values())
    };
    let vteps = peers()
        .map(|peer| peer.vtep)
        .filter(|vtep| ip.matches(*vtep));
    table.set(
        "vteps",
        vteps.fold(Set::keys([ip.address_type]), Set::member),
    );
    let nodes: BTreeSet<IpAddr> = peers()
        .flat_map(|peer| [peer.vtep, peer.control_addr])
        .collect();
    let nodes = nodes.into_iter().filter(|addr| ip.matches(*addr));
    table.set(
        "other-nodes",
        nodes.fold(Set::keys([ip.address_type]), Set::member),
    );
    let to_tunnel = Rule::new().when(Field::UdpDestination, underlay.port);
    let mut incoming = Chain::base(BaseChain::filter(Hook::Prerouting, -300))
        .rule(to_tunnel.clone().goto("tunnels"));
    if ip.version == IpVersion::V4 {
        // `egress` and `links` open 127.0.0.0/8 for connections that leave the node. Others must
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
        .chain("control", close_for_tasks(underlay, ip));
}

/// Packets to the port of VXLAN. Connection tracking is of no use for them: both directions go to
/// the same port.
fn tunnels(underlay: &Underlay, ip: IpFields) -> Chain {
    let from_node = Rule::new()
        .when_in_set(ip.source, "vteps")
        .then(Statement::NoTrack);
    let from_others = Rule::new()
        .when_in(Field::IifName, underlay.devices.iter().map(String::as_str))
        .when(Field::RouteOfDestination, Field::LOCAL)
        .then(Statement::Counter);
    Chain::regular()
        .rule(from_gateway_bridge().goto("control")) // first, because a task can use the address of a node
        .rule(from_node.verdict(Verdict::Accept))
        .rule(from_others.verdict(Verdict::Drop))
}

/// Packets of tasks. Without these rules, VXLAN packets of a task would enter any network that is
/// not encrypted, because they arrive at other nodes with the address of the task's node.
fn close_for_tasks(underlay: &Underlay, ip: IpFields) -> Chain {
    let to_nodes = [
        Rule::new().when(Field::RouteOfDestination, Field::LOCAL),
        Rule::new().when_in_set(ip.destination, "other-nodes"),
    ];
    let mut chain = Chain::regular();
    for to_node in to_nodes {
        let udp = to_node
            .clone()
            .when_in(Field::UdpDestination, [underlay.port, underlay.gossip_port]);
        let tcp = to_node.when_in(
            Field::TcpDestination,
            underlay.tcp_control_ports.iter().copied(),
        );
        chain
            .rules
            .extend([udp, tcp].map(|rule| rule.then(Statement::Counter).verdict(Verdict::Drop)));
    }
    chain
}
