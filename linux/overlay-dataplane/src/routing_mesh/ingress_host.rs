//! Rules of the ingress host: select the backend host of a new connection, or its workload. Connection
//! tracking keeps the choice. The chain `incoming` is also the entry for connections from other
//! ingress hosts.

use std::net::{IpAddr, Ipv6Addr};

use overlay_lb::swarm::PortKey;
use overlay_linux::{
    link::IpVersion,
    nft::{
        BaseChain, Chain, Expression, Field, Hook, Rule, Set, Statement, Table, Type, Value,
        Verdict, VerdictMapRef,
    },
};

use super::backend_host::{HostPortRule, from_gateway_bridge, to_published_port};
use crate::{
    ip_fields::IpFields,
    link_names::INGRESS_DEVICE,
    mark, mesh_addresses,
    topology::{IngressNetwork, Topology},
};

pub(super) fn add_chains(
    table: &mut Table,
    state: &Topology,
    ingress: &IngressNetwork,
    ip: IpFields,
) {
    let own = mark::host_part(ingress.address.addr(), ingress.address);
    let hosts = ingress.peers.values().flat_map(|peer| {
        let ipv6 = peer.addresses.iter().map(|addr| IpAddr::V6(*addr));
        ipv6.chain([peer.vtep])
    });
    let hosts = hosts.filter(|addr| ip.matches(*addr));
    table.set(
        "peer-addresses",
        hosts.fold(Set::keys([ip.address_type]), Set::member),
    );
    let host_ports = HostPortRule::list(state, own.unwrap_or_default(), ip);
    add_address_limits(table, state, ip);
    table.chain("incoming", translate_incoming(&host_ports, ip));
    table.chain("local-output", translate_local_output(&host_ports, ip));
}

/// Connections of other hosts and of workloads.
fn translate_incoming(host_ports: &[HostPortRule], ip: IpFields) -> Chain {
    let mut chain = Chain::base(BaseChain::nat(Hook::Prerouting, -100));
    if ip.version == IpVersion::V4 {
        // Only ingress hosts use these addresses, and `direct_workloads` has forwarded their packets.
        let [first, last] = mesh_addresses::DIRECT_RANGE;
        chain = chain.rule(
            Rule::new()
                .when_between(ip.destination, first, last)
                .verdict(Verdict::Drop),
        );
    }
    let mut chain = chain
        .rule(
            Rule::new()
                .when(Field::IifName, INGRESS_DEVICE)
                .goto("backend"),
        )
        .rule(to_published_port(to_this_host(from_gateway_bridge())).then(relay()))
        .rule(to_published_port(to_other_host(from_gateway_bridge(), ip)).then(relay()))
        .rule(
            Rule::new()
                .unless(Field::RouteOfDestination, Field::LOCAL)
                .verdict(Verdict::Accept),
        )
        .rule(Rule::new().then(by_port("limited")))
        .rule(Rule::new().then(by_port("published")));
    for port in host_ports {
        chain
            .rules
            .push(port.select(from_gateway_bridge()).then(relay()));
        chain.rules.push(port.translate(Rule::new()));
    }
    chain
}

/// Ports that are open at some addresses only: connections to other addresses are not translated,
/// and `drop-untranslated` drops them. For ports in host mode, the socket filter of
/// `reserved_ports` does.
fn add_address_limits(table: &mut Table, state: &Topology, ip: IpFields) {
    let mut limited = Set::verdicts([Type::Protocol, Type::Port]);
    for (&PortKey { protocol, port, .. }, publish_on) in &state.publish_on {
        let mut chain = Chain::regular();
        for interface in &publish_on.interfaces {
            let from = Rule::new().when(Field::IifName, interface.as_str());
            chain.rules.push(from.verdict(Verdict::Return));
        }
        for network in publish_on
            .networks
            .iter()
            .filter(|network| ip.matches(network.addr()))
        {
            let to =
                Rule::new().when_between(ip.destination, network.network(), network.broadcast());
            chain.rules.push(to.verdict(Verdict::Return));
        }
        let name = format!("limit-{protocol}-{port}");
        table.chain(
            name.clone(),
            chain.rule(Rule::new().verdict(Verdict::Accept)),
        );
        let key = Value::concat([protocol.number().into(), Value::from(port)]);
        limited = limited.verdict(key, Verdict::Jump(name));
    }
    table.set("limited", limited);
}

/// Connections of this host's programs. This host selects the backend host, whichever host they
/// connect to: another one could select this host, where conntrack knows the connection as an
/// outgoing one.
fn translate_local_output(host_ports: &[HostPortRule], ip: IpFields) -> Chain {
    let mut chain = Chain::base(BaseChain::nat(Hook::Output, -100));
    if ip.version == IpVersion::V4 {
        let from_relay = Rule::new().when(ip.destination, mesh_addresses::ANY_HOST);
        chain
            .rules
            .push(from_relay.clone().then(by_port("published")));
        chain.rules.extend(
            host_ports
                .iter()
                .map(|port| port.translate(from_relay.clone())),
        );
    } else {
        // These packets cannot leave the loopback device: `reserved_ports` relays them.
        chain.rules.push(
            Rule::new()
                .when(ip.destination, Ipv6Addr::LOCALHOST)
                .verdict(Verdict::Accept),
        );
    }
    chain
        .rules
        .push(to_this_host(Rule::new()).then(by_port("published")));
    chain
        .rules
        .push(to_other_host(Rule::new(), ip).then(by_port("published")));
    chain.rules.extend(
        host_ports
            .iter()
            .map(|port| port.translate(to_this_host(Rule::new()))),
    );
    chain
}

fn to_this_host(rule: Rule) -> Rule {
    rule.when(Field::RouteOfDestination, Field::LOCAL)
}

fn to_other_host(rule: Rule, ip: IpFields) -> Rule {
    rule.when_in_set(ip.destination, "peer-addresses")
}

/// Leads a connection of a workload to the relay of this host
/// ([`reserved_ports`](crate::reserved_ports)).
const fn relay() -> Statement {
    Statement::Redirect { port: None }
}

/// Ends the rule with the verdict that a map of the table has for the packet's protocol and port.
fn by_port(map: &str) -> Statement {
    let key = Expression::concat([Field::L4Protocol, Field::TransportDestination]);
    Statement::VerdictMap {
        key,
        map: VerdictMapRef::Named(map.into()),
    }
}
