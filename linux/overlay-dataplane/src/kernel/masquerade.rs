//! Masquerades traffic from workloads to networks outside the cluster, and local clients of published ports.
//!
//! The first NAT chain that translates a connection decides. On the way out, that must be the
//! administrator's. On the way to a workload it must be ours, because a rule for "everything from
//! 172.18.0.0/16" is not meant for that, and in Docker would not apply.

use overlay_linux::{
    link::IpVersion,
    nft::{BaseChain, Chain, Expression, Field, Hook, NatTarget, Rule, Ruleset, Statement},
};

use crate::{
    kernel::routing_mesh::{LOOPBACK_CLIENT, port_key},
    model::{
        ip_fields::IpFields,
        link_names::{GATEWAY_BRIDGE, GATEWAY_LINKS, INGRESS_DEVICE},
        topology::Topology,
    },
};

pub(crate) fn add_tables(ruleset: &mut Ruleset, topology: &Topology) {
    for &ip in topology.gateway.ip_versions() {
        ruleset
            .table(ip.table(TABLE))
            .chain("masquerade-local", local_clients(topology, ip))
            .chain("masquerade", way_out());
    }
}

fn way_out() -> Chain {
    let from_workload = Rule::new().when(Field::IifName, GATEWAY_BRIDGE);
    Chain::base(BaseChain::nat(Hook::Postrouting, STANDARD_PRIORITY + 10))
        .rule(from_workload.then(Statement::Masquerade))
}

fn local_clients(topology: &Topology, ip: IpFields) -> Chain {
    // `curl 127.0.0.1:8080` needs a source address that a workload can reply to.
    let from_loopback = Rule::new()
        .when_any_bit(Field::CtStatus, Field::DNAT)
        .when_in_network(ip.source, ip.loopback())
        .unless(Field::OifName, "lo");

    // IPv6 has no `route_localnet`, so replies to `::1` have to be diverted to `lo`. A fixed source
    // address lets the routing mesh recognise them.
    let snat = match ip.version {
        IpVersion::V4 => Statement::Masquerade,
        IpVersion::V6 => Statement::SourceNat(NatTarget::address(LOOPBACK_CLIENT)),
    };

    let mut chain = Chain::base(BaseChain::nat(Hook::Postrouting, STANDARD_PRIORITY - 10))
        .rule(from_loopback.then(snat));

    for to_workload in [GATEWAY_LINKS, INGRESS_DEVICE] {
        let from_workload = Rule::new()
            .when(Field::IifName, GATEWAY_BRIDGE)
            .when(Field::OifName, to_workload);
        chain.rules.push(from_workload.then(Statement::Masquerade));
    }

    // The workload's host checks `publish_from` again, and would not know that we have exempted a process.
    let restricted: Vec<_> = topology
        .port_access
        .iter()
        .filter(|(_, access)| access.outside.is_some())
        .map(|(port, _)| port_key(*port))
        .collect();
    if !restricted.is_empty() {
        let port = Expression::concat([Field::CtProtocol, Field::CtDestinationPort]);
        let from_process = Rule::new()
            .when(Field::Iif, 0_u32)
            .when(Field::OifName, INGRESS_DEVICE)
            .when_in(port, restricted);
        chain.rules.push(from_process.then(Statement::Masquerade));
    }
    chain
}

const TABLE: &str = "swarm-gateway";
/// The priority of the SNAT rules of iptables.
const STANDARD_PRIORITY: i32 = 100;
