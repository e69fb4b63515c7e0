//! Masquerades traffic from workloads to networks outside the cluster, and local clients of published ports.
//!
//! The first NAT chain that translates a connection decides. On the way out, that must be the
//! administrator's. On the way to a workload it must be ours, because a rule for "everything from
//! 172.18.0.0/16" is not meant for that, and in Docker would not apply.

use overlay_linux::{
    link::IpVersion,
    nft::{
        BaseChain, Chain, Expression, Field, Hook, NatTarget, Rule, Ruleset, Set, Statement, Type,
    },
};

use crate::{
    PortKey,
    kernel::routing_mesh::{LOOPBACK_CLIENT, host_addr, port_key},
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
    let from_workload = Rule::new().when(Field::IifName, GATEWAY_BRIDGE);
    let mut into_mesh = vec![from_workload.clone()];

    let mut chain = Chain::base(BaseChain::nat(Hook::Postrouting, STANDARD_PRIORITY - 10));
    let mut masqueraded = vec![from_workload.when(Field::OifName, GATEWAY_LINKS)];
    match ip.version {
        IpVersion::V4 => {
            into_mesh.push(from_loopback.clone());
            masqueraded.push(from_loopback);
        }
        // IPv6 has no `route_localnet`, so replies to `::1` have to be diverted to `lo`. A fixed source
        // address lets the routing mesh recognise them.
        IpVersion::V6 => {
            let snat = Statement::SourceNat(NatTarget::address(LOOPBACK_CLIENT));
            chain.rules.push(from_loopback.then(snat));
        }
    }
    into_mesh.extend(processes_at_restricted_ports(topology));

    // The kernel forgets masqueraded connections when their device is deleted. Those through the ingress device
    // have to outlast it, because it is replaced when its network gets keys.
    if let Some(ingress) = &topology.ingress {
        let own_addr = NatTarget::address(host_addr(ingress.address, ip.version));
        for clients in into_mesh {
            let rule = clients.when(Field::OifName, INGRESS_DEVICE);
            chain
                .rules
                .push(rule.then(Statement::SourceNat(own_addr.clone())));
        }
    }

    for clients in masqueraded {
        chain.rules.push(clients.then(Statement::Masquerade));
    }
    chain
}

/// The workload's host checks `publish_from` again, and would not know that we have exempted a process.
fn processes_at_restricted_ports(topology: &Topology) -> Option<Rule> {
    let mut ports = topology.port_access.values();
    ports.any(|access| access.outside.is_some()).then(|| {
        let port = Expression::concat([Field::CtProtocol, Field::CtDestinationPort]);
        Rule::new()
            .when(Field::Iif, 0_u32)
            .when_in_set(port, RESTRICTED)
    })
}

/// Adds a port to the set of those with a `publish_from`, if it has one.
pub(crate) fn add_port(ruleset: &mut Ruleset, topology: &Topology, port: PortKey) {
    if topology
        .port_access
        .get(&port)
        .is_some_and(|access| access.outside.is_some())
    {
        for ip in topology.gateway.ip_versions() {
            let restricted = Set::keys([Type::Protocol, Type::Port]).member(port_key(port));
            ruleset.table(ip.table(TABLE)).set(RESTRICTED, restricted);
        }
    }
}

const RESTRICTED: &str = "restricted";
const TABLE: &str = "swarm-gateway";
/// The priority of the SNAT rules of iptables.
const STANDARD_PRIORITY: i32 = 100;
