//! Masquerades traffic from workloads to networks outside the cluster.

use overlay_linux::{
    link::IpVersion,
    nft::{BaseChain, Chain, Field, Hook, NatTarget, Rule, Ruleset, Statement},
};

use crate::{
    kernel::routing_mesh::LOOPBACK_CLIENT,
    model::{ip_fields::IpFields, link_names::GATEWAY_BRIDGE, topology::Topology},
};

pub(crate) fn add_tables(ruleset: &mut Ruleset, topology: &Topology) {
    for &ip in topology.gateway.ip_versions() {
        ruleset
            .table(ip.table(TABLE))
            .chain("masquerade", chain(ip));
    }
}

fn chain(ip: IpFields) -> Chain {
    let from_workload = Rule::new().when(Field::IifName, GATEWAY_BRIDGE);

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

    Chain::base(BaseChain::nat(Hook::Postrouting, 100))
        .rule(from_workload.then(Statement::Masquerade))
        .rule(from_loopback.then(snat))
}

const TABLE: &str = "swarm-gateway";
