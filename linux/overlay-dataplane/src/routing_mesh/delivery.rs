//! The last hop, in the namespace of a workload with published ports.
//!
//! A connection that arrives on the gateway interface gets a mark, and DNAT to the workload's first
//! address. The mark selects a routing table whose only route is the gateway. So replies return the
//! same way, even if the client's address is in an overlay network, or the workload has replaced
//! its default route.

use std::{collections::BTreeSet, net::IpAddr, ops::RangeInclusive};

use ipnet::IpNet;
use overlay_linux::{
    link::{self, Desired, Route},
    nft::{
        BaseChain, Chain, ChainKind, Field, Hook, NatTarget, Rule, Statement, Table, WritableField,
    },
};

use super::mesh_network;
use crate::{
    Protocol,
    ip_fields::IpFields,
    link_names::gateway_interface_name,
    topology::{LocalWorkload, Topology},
};

/// Adds the chains of one IP version.
pub(crate) fn add_chains(
    table: &mut Table,
    topology: &Topology,
    workload: &LocalWorkload,
    ip: IpFields,
) {
    let interface = gateway_interface_name(workload);
    let first_addr = topology.first_addr(workload, ip.version);
    let gateway_addr = IpNet::from(topology.gateway_addr(workload, ip.version));

    // The workload's own NAT rules, such as the REDIRECT of a sidecar, have the priority -100.
    // Their connections need the mark too, and our DNAT applies only if they have none.
    let mut mark_connections = Chain::base(BaseChain::nat(Hook::Prerouting, -110));
    for destinations in [mesh_network(ip.version), gateway_addr] {
        let rule = Rule::new()
            .when_in_network(ip.destination, destinations)
            .when(Field::IifName, interface.as_str())
            .set(WritableField::CtMark, MARK);
        mark_connections.rules.push(rule);
    }
    table.chain("published", mark_connections);

    let dnat = Rule::new()
        .when(Field::CtMark, MARK)
        .then(Statement::DestinationNat(NatTarget::address(first_addr)));
    table.chain(
        "dnat",
        Chain::base(BaseChain::nat(Hook::Prerouting, -90)).rule(dnat),
    );

    table.chain(
        "incoming",
        mark_incoming(ip, [first_addr, gateway_addr.addr()]),
    );

    // A chain of this type routes a packet again if its mark changes.
    let reroute = BaseChain {
        kind: ChainKind::Route,
        ..BaseChain::filter(Hook::Output, -150)
    };
    table.chain(
        "replies",
        Chain::base(reroute).rule(mark_packet(Rule::new())),
    );

    let hidden = masquerade_hidden_clients(topology, workload, ip);
    if !hidden.rules.is_empty() {
        table.chain("hidden-clients", hidden);
    }
}

/// Marks the requests to the workload's own addresses, for its sockets and the reverse path filter,
/// and the replies that it forwards. Requests that it forwards must use its main table.
fn mark_incoming(ip: IpFields, own_addresses: [IpAddr; 2]) -> Chain {
    let mut chain = Chain::base(BaseChain::filter(Hook::Prerouting, -80));
    for addr in BTreeSet::from(own_addresses) {
        chain
            .rules
            .push(mark_packet(Rule::new().when(ip.destination, addr)));
    }
    chain.rule(mark_packet(
        Rule::new().when(Field::CtDirection, Field::REPLY),
    ))
}

/// Gives the selected packets the mark of their connection.
fn mark_packet(selected: Rule) -> Rule {
    selected
        .when(Field::CtMark, MARK)
        .set(WritableField::Mark, MARK)
}

/// A UDP server on the wildcard address replies from the source address of its route to the client.
/// That is the first address, unless the client has an address in another of the workload's
/// subnets. Such a client gets replies only if its address is replaced.
fn masquerade_hidden_clients(topology: &Topology, workload: &LocalWorkload, ip: IpFields) -> Chain {
    let gateway = NatTarget::address(topology.gateway.own(ip.version).addr());
    let addresses = workload.interfaces.iter().flat_map(|it| &it.addresses);

    let mut chain = Chain::base(BaseChain::nat(Hook::Input, 100));
    for subnet in addresses.filter(|it| ip.matches(it.addr())).skip(1) {
        let rule = Rule::new()
            .when(Field::CtMark, MARK)
            .when(Field::L4Protocol, Protocol::Udp.number())
            .when_in_network(ip.source, *subnet)
            .then(Statement::SourceNat(gateway.clone()));
        chain.rules.push(rule);
    }
    chain
}

/// Adds the routing table for replies, its policy rule, and the sysctls. `own_rules` are the policy
/// rules that the workload has added.
pub(crate) fn add_routes(
    desired: &mut Desired,
    topology: &Topology,
    workload: &LocalWorkload,
    own_rules: &[link::Rule],
) {
    let interface = gateway_interface_name(workload);

    for ip in topology.gateway.ip_versions() {
        let gateway = topology.gateway.own(ip.version).addr();
        let mut route = Route::default_via(gateway)
            .onlink(interface.clone())
            .in_table(TABLE);

        // This also limits the TCP segments of the client, so that they fit into the tunnel.
        route.mtu = topology.ingress_mtu();
        desired.routes.insert(route);

        let rule = link::Rule::new(ip.version, rule_preference(own_rules), TABLE);
        desired.rules.insert(rule.with_mark(MARK, u32::MAX));
    }

    // An accepted socket inherits the mark of the SYN, so it uses that route from the start.
    set_sysctl(desired, "net.ipv4.tcp_fwmark_accept", "1");

    // ICMP errors then change the path MTU in that table.
    set_sysctl(desired, "net.ipv4.fwmark_reflect", "1");
    if topology.gateway.ipv6 {
        set_sysctl(desired, "net.ipv6.fwmark_reflect", "1");
    }

    // The main table may reach a client through another interface, or not at all.
    let filter_by_mark = format!("net.ipv4.conf.{interface}.src_valid_mark");
    set_sysctl(desired, &filter_by_mark, "1");

    // A proxy uses one source port again soon, through another host. A socket in TIME_WAIT would
    // ignore that SYN. Without TIME_WAIT, a closed socket in FIN_WAIT2 would be reset at once,
    // unless its timeout is above 60 s.
    if workload.ingress.is_some() {
        set_sysctl(desired, "net.ipv4.tcp_max_tw_buckets", "0");
        set_sysctl(desired, "net.ipv4.tcp_fin_timeout", "120");
    }
}

/// Our rule comes before those of the workload. A fixed preference cannot ensure that: the kernel
/// puts a rule without one, such as those of `wg-quick`, before all others.
fn rule_preference(own_rules: &[link::Rule]) -> u32 {
    let mut preference = *RULE_PREFERENCES.end();
    for rule in own_rules
        .iter()
        .filter(|rule| rule.pref > *RULE_PREFERENCES.start())
    {
        preference = preference.min(rule.pref - 1);
    }
    preference
}

fn set_sysctl(desired: &mut Desired, key: &str, value: &str) {
    desired.sysctls.insert(key.to_owned(), value.to_owned());
}

/// The mark of these connections and of their replies. The rules of VIPs use smaller ones.
const MARK: u32 = 0x5a00_0000;
/// The routing table for replies.
pub(crate) const TABLE: u32 = MARK;
/// The preferences that its policy rule can have.
pub(crate) const RULE_PREFERENCES: RangeInclusive<u32> = 1..=147;
