//! Rules for the gateway bridge: workloads reach other networks with the host's address, and each other
//! only through their overlay networks.

use std::{collections::BTreeSet, net::Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use overlay_core::MacAddr;
use overlay_linux::{
    link::IpVersion,
    nft::{BaseChain, Chain, Field, Hook, Rule, Statement, Table, Verdict},
};

use super::backend_host::from_gateway_bridge;
use crate::{
    ip_fields::IpFields,
    link_names::{GATEWAY_BRIDGE, INGRESS_DEVICE},
    mesh_addresses,
    topology::{LocalWorkload, Topology},
    underlay::Underlay,
};

/// The addresses of each host for itself.
pub(super) const LOOPBACK: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8);

/// Adds nothing if the gateway bridge has no address of this IP version.
pub(super) fn add_chains(table: &mut Table, state: &Topology, underlay: &Underlay, ip: IpFields) {
    let Some(network) = state.gateway.own(ip.version) else {
        return;
    };
    let from_workload = Rule::new().when_between(ip.source, network.network(), network.broadcast());
    let translated = Rule::new().when_any_bit(Field::CtStatus, Field::DNAT);
    // A client of a published port may have an address of the same network.
    let from_client = from_workload
        .clone()
        .when_in(Field::IifName, underlay.devices.iter().map(String::as_str));
    let mut masquerade = Chain::base(BaseChain::nat(Hook::Postrouting, 100))
        .rule(
            translated
                .clone()
                .when_between(ip.destination, network.network(), network.broadcast())
                .jump("hidden-clients"),
        )
        .rule(from_client.verdict(Verdict::Accept))
        .rule(
            from_workload
                .unless(Field::OifName, GATEWAY_BRIDGE)
                .then(Statement::Masquerade),
        );
    table.chain(
        "hidden-clients",
        masquerade_hidden_clients(state, network, ip),
    );
    if ip.version == IpVersion::V4 {
        // `curl 127.0.0.1:8080` leaves the host with a source address that others can answer.
        let from_loopback =
            Rule::new().when_between(ip.source, LOOPBACK.network(), LOOPBACK.broadcast());
        let from_loopback = from_loopback.unless(Field::OifName, "lo");
        masquerade
            .rules
            .push(from_loopback.then(Statement::Masquerade));
    }
    table.chain("masquerade", masquerade);
    add_isolation(table, state, network, ip);
}

fn add_isolation(table: &mut Table, state: &Topology, network: IpNet, ip: IpFields) {
    let underlay = &state.underlay;
    let translated = Rule::new().when_any_bit(Field::CtStatus, Field::DNAT);
    // From outside only translated connections reach workloads, not packets that are routed to a workload's
    // address. Untranslated packets from the ingress network must not leave by the host's default
    // route, and must not create a conntrack entry, which the client's next attempt would use.
    let mesh = mesh_addresses::workload_subnets(ip.version);
    let isolate_workloads = Chain::base(BaseChain::filter(Hook::Forward, 0))
        .rule(translated.verdict(Verdict::Accept))
        .rule(
            Rule::new()
                .when(Field::IifName, INGRESS_DEVICE)
                .verdict(Verdict::Drop),
        )
        .rule(
            from_gateway_bridge()
                .when(Field::OifName, GATEWAY_BRIDGE)
                .verdict(Verdict::Drop),
        )
        // Any destination can be another address of a host, which accepts VXLAN packets from this
        // one.
        .rule(
            from_gateway_bridge()
                .when(Field::UdpDestination, state.vxlan_port)
                .verdict(Verdict::Drop),
        )
        // Replies to workloads that have ended would take the host's default route.
        .rule(
            Rule::new()
                .when_any_bit(Field::CtStatus, Field::SNAT)
                .when(Field::CtDirection, Field::REPLY)
                .when_between(ip.destination, network.network(), network.broadcast())
                .unless(Field::OifName, GATEWAY_BRIDGE)
                .verdict(Verdict::Drop),
        )
        // These addresses are for answers only. Workloads without access to other networks have them,
        // too.
        .rule(
            from_gateway_bridge()
                .when_any_bit(Field::CtState, Field::NEW)
                .when_between(ip.source, mesh.network(), mesh.broadcast())
                .verdict(Verdict::Drop),
        )
        .rule(
            Rule::new()
                .when_any_bit(Field::CtState, Field::NEW)
                .when(Field::OifName, GATEWAY_BRIDGE)
                .when_in(Field::IifName, underlay.devices.iter().map(String::as_str))
                .verdict(Verdict::Drop),
        );
    table.chain("isolate-workloads", isolate_workloads);
    let internal: Vec<MacAddr> = internal_workloads(state)
        .map(|workload| MacAddr::from_ipv4(workload.bridge_addr))
        .collect();
    if !internal.is_empty() {
        // A chain of this type sees only the first packet of a connection, so answers pass.
        let opened = from_gateway_bridge()
            .when_in(Field::EtherSource, internal)
            .verdict(Verdict::Drop);
        table.chain(
            "internal-workloads",
            Chain::base(BaseChain::nat(Hook::Prerouting, -110)).rule(opened),
        );
    }
}

/// Workloads that are on the gateway bridge only to answer the clients of their published ports.
fn internal_workloads(state: &Topology) -> impl Iterator<Item = &LocalWorkload> {
    state
        .workloads
        .values()
        .filter(|workload| workload.is_on_gateway_bridge && !workload.has_default_route)
}

/// Datagrams to published ports go to the workload's address on the gateway bridge, and the workload routes
/// its answers by their destination only. So a client with an address in one of the workload's own
/// networks gets answers only if the host replaces that address. The same is true for all clients
/// of a workload without a default route.
fn masquerade_hidden_clients(state: &Topology, gateway: IpNet, ip: IpFields) -> Chain {
    let published = state
        .workloads
        .values()
        .filter(|workload| workload.ingress_addr.is_some() || !workload.host_ports.is_empty());
    let overlays = published
        .flat_map(|workload| &workload.interfaces)
        .flat_map(|interface| &interface.addresses);
    let subnets: BTreeSet<IpNet> = overlays.chain([&gateway]).map(IpNet::trunc).collect();
    let mut chain = Chain::regular();
    for workload in internal_workloads(state)
        .filter_map(|workload| state.gateway.interface(workload.bridge_addr, ip.version))
    {
        chain.rules.push(
            Rule::new()
                .when(ip.destination, workload.addr())
                .then(Statement::Masquerade),
        );
    }
    subnets
        .iter()
        .filter(|subnet| ip.matches(subnet.addr()))
        .fold(chain, |chain, subnet| {
            let from_subnet =
                Rule::new().when_between(ip.source, subnet.network(), subnet.broadcast());
            chain.rule(from_subnet.then(Statement::Masquerade))
        })
}
