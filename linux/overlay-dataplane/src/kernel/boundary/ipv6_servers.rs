//! Workloads that have IPv6 only to serve their published ports cannot open connections over it.
//!
//! Under Docker they have no IPv6 at all, so the administrator's rules for what containers may reach
//! usually cover only IPv4. We reject instead of dropping, so that a program tries IPv4 at once.

use overlay_linux::nft::{BaseChain, Chain, Field, Hook, Reject, Rule, Statement, Table};

use super::classify::HOSTS;
use crate::model::{
    gateway::GatewayIpv6,
    ip_fields::IpFields,
    link_names::GATEWAY_BRIDGE,
    topology::{LocalNamespace, Topology},
};

pub(super) fn add_chain(table: &mut Table) {
    let ip = IpFields::V6;
    table.set(SERVERS, ip.set_of([]));

    // The cluster's own hosts, and with them the published ports, stay within reach.
    let to_outside = Rule::new()
        .when(Field::IifName, GATEWAY_BRIDGE)
        .when_in_set(ip.source, SERVERS)
        .when(Field::RouteOfDestination, Field::UNICAST)
        .unless_in_set(ip.destination, ip.name(HOSTS));

    // As a NAT chain, it sees only the first packet of a connection. The reset only matches TCP.
    let chain = Chain::base(BaseChain::nat(Hook::Prerouting, BEFORE_ANY_DNAT))
        .rule(to_outside.clone().then(Statement::Reject(Reject::TcpReset)))
        .rule(to_outside.then(Statement::Reject(Reject::Prohibited)));
    table.chain("ipv6-servers", chain);
}

pub(super) fn add_namespace(table: &mut Table, topology: &Topology, namespace: &LocalNamespace) {
    if matches!(namespace.ipv6, GatewayIpv6::Inbound | GatewayIpv6::Replies) {
        let ip = IpFields::V6;
        table.set(
            SERVERS,
            ip.set_of(topology.addresses_on_bridge(namespace, ip.version)),
        );
    }
}

const SERVERS: &str = "ipv6-servers";
/// The DNAT rules of iptables have the priority -100.
const BEFORE_ANY_DNAT: i32 = -190;
