//! Protects the ports that hosts use among each other. VXLAN packets of our networks are accepted
//! only from hosts of the cluster, and workloads reach none of these ports.
//!
//! The chains run before conntrack. Packets with other VNIs belong to other programs, and pass.

use overlay_linux::{
    link::IpVersion,
    nft::{BaseChain, Chain, Field, Hook, Rule, Set, Statement, Table, Type, Verdict},
};

use crate::{
    PortKey, Protocol, gateway_rules::from_gateway_bridge, ip_fields::IpFields,
    link_names::INGRESS_DEVICE, topology::Topology, tunnel_traffic,
};

pub(crate) fn add_chains(table: &mut Table, topology: &Topology, ip: IpFields) {
    add_sets(table, topology, ip);
    tunnel_traffic::add_set(table, topology, ip);

    let to_tunnel = Rule::new()
        .when(Field::UdpDestination, topology.vxlan_port)
        .when_in_set(Field::VxlanVni, "vnis");

    // Workloads come first, because one of them can use the address of a host as its source.
    let mut incoming = Chain::base(BaseChain::filter(Hook::Prerouting, -300))
        .rule(from_gateway_bridge().goto("control"))
        .rule(to_tunnel.clone().goto("tunnels"));
    let mut control = from_workloads(topology, ip);

    // `route_localnet` is set on these devices for the replies to the host's own programs.
    // Conntrack has not restored the address of such a reply yet.
    if ip.version == IpVersion::V4 {
        for address in [ip.source, ip.destination] {
            let loopback = Rule::new().when_in_network(address, ip.loopback());
            let from_mesh = loopback.clone().when(Field::IifName, INGRESS_DEVICE);
            incoming.rules.push(from_mesh.verdict(Verdict::Drop));
            control.rules.push(loopback.verdict(Verdict::Drop));
        }
    }

    // Conntrack is of no use for tunnels: both directions go to the same port.
    let untracked = to_tunnel.then(Statement::NoTrack);
    let outgoing = Chain::base(BaseChain::filter(Hook::Output, -300))
        .rule(tunnel_traffic::count(untracked, ip));

    table
        .chain("incoming", incoming)
        .chain("outgoing", outgoing)
        .chain("tunnels", tunnels(ip))
        .chain("control", control);
}

fn add_sets(table: &mut Table, topology: &Topology, ip: IpFields) {
    let mut vnis = Set::keys([Type::Vni]);
    for (_, network) in topology.networks() {
        vnis = vnis.member(network.vni);
    }

    let mut vteps = Set::keys([ip.address_type]);
    let mut hosts = Set::keys([ip.address_type]);

    // Behind NAT, this host's public address is not a local one.
    if ip.matches(topology.vtep) {
        hosts = hosts.member(topology.vtep);
    }
    for peer in topology.peers.values() {
        if ip.matches(peer.vtep) {
            vteps = vteps.member(peer.vtep);
            hosts = hosts.member(peer.vtep);
        }
        if let Some(addr) = peer.control_addr.filter(|addr| ip.matches(*addr)) {
            hosts = hosts.member(addr);
        }
    }

    table
        .set("vnis", vnis)
        .set("vteps", vteps)
        .set("hosts", hosts);
}

/// VXLAN packets of our networks.
fn tunnels(ip: IpFields) -> Chain {
    let from_host = Rule::new()
        .when_in_set(ip.source, "vteps")
        .then(Statement::NoTrack);
    let from_others = Rule::new()
        .when(Field::RouteOfDestination, Field::LOCAL)
        .then(Statement::Counter);

    Chain::regular()
        .rule(from_host.verdict(Verdict::Accept))
        .rule(from_others.verdict(Verdict::Drop))
}

/// Without these rules, VXLAN packets of a workload would enter any network that is not encrypted,
/// because they arrive at other hosts with the address of the workload's host.
fn from_workloads(topology: &Topology, ip: IpFields) -> Chain {
    let vxlan = PortKey::new(Protocol::Udp, topology.vxlan_port);

    let mut chain = Chain::regular();
    for port in topology.control_ports.iter().chain([&vxlan]) {
        let to_port = Rule::new()
            .when(Field::L4Protocol, port.protocol.number())
            .when(Field::TransportDestination, port.port);
        let to_this_host = to_port
            .clone()
            .when(Field::RouteOfDestination, Field::LOCAL);
        let to_any_host = to_port.when_in_set(ip.destination, "hosts");

        for rule in [to_this_host, to_any_host] {
            chain
                .rules
                .push(rule.then(Statement::Counter).verdict(Verdict::Drop));
        }
    }
    chain
}
