//! The conditions and rules that the three lists have in common.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use ipnet::IpNet;
use overlay_linux::nft::{
    BaseChain, Chain, Expression, Field, Hook, Rule, Statement, Verdict, VerdictMapRef,
};

use crate::{
    AllowList, PortRange, Protocol,
    model::{
        ip_fields::IpFields,
        topology::{LocalInterface, Topology},
    },
};

/// Starts a chain for checking clients' packets, which lets ICMP errors through and has its own verdict
/// for replies.
pub(super) fn request_filter(for_replies: Verdict) -> Chain {
    let reply = Rule::new().when(Field::CtDirection, Field::REPLY);
    let error = Rule::new().when_any_bit(Field::CtState, Field::RELATED);

    before_dnat()
        .rule(reply.verdict(for_replies))
        .rule(error.verdict(Verdict::Accept))
}

/// An empty chain that sees arriving packets with their conntrack state, but before any DNAT.
pub(super) fn before_dnat() -> Chain {
    Chain::base(BaseChain::filter(
        Hook::Prerouting,
        BETWEEN_CONNTRACK_AND_DNAT,
    ))
}

/// Matches replies. Our own refusals count as related, not as established.
pub(super) fn all_replies() -> Rule {
    Rule::new()
        .when(Field::CtDirection, Field::REPLY)
        .when_any_bit(Field::CtState, Field::ESTABLISHED)
}

/// Matches the replies that a server may keep sending after its client was cut off.
pub(super) fn replies() -> Rule {
    both(
        &Rule::new().unless(Field::L4Protocol, Protocol::Tcp.number()),
        &all_replies(),
    )
}

/// Matches the packets whose `address` is one of these on the gateway bridge, with a rule for each IP
/// version. There are no rules if the set is empty.
pub(super) fn at_bridge_addresses(
    topology: &Topology,
    addresses: &BTreeSet<Ipv4Addr>,
    address: fn(IpFields) -> Field,
) -> Vec<Rule> {
    if addresses.is_empty() {
        return Vec::new();
    }

    let gateway = &topology.gateway;
    let rules = gateway.ip_versions().iter().map(|ip| {
        let addresses = addresses
            .iter()
            .map(|address| gateway.interface(*address, ip.version).addr());
        Rule::new().when_in(address(*ip), addresses)
    });
    rules.collect()
}

/// Narrows a rule to the packets from an interface's own addresses, with a rule for each.
pub(super) fn from_own_addresses(rule: &Rule, interface: &LocalInterface) -> Vec<Rule> {
    interface
        .ips()
        .chain([interface.mac.link_local().into()])
        .map(|addr| rule.clone().when(IpFields::of(addr).source, addr))
        .collect()
}

/// Concatenates two rules, so that a packet has to match both.
pub(super) fn both(first: &Rule, second: &Rule) -> Rule {
    let statements: Vec<Statement> = [first, second].map(|part| part.statements.clone()).concat();
    Rule {
        statements,
        comment: None,
    }
}

/// Accepts the connections to these ports; `None` means all.
pub(super) fn accept_ports(rule: Rule, ports: Option<PortRange>) -> Rule {
    let Some(ports) = ports else {
        return rule.verdict(Verdict::Accept);
    };
    rule.when(Field::CtProtocol, ports.protocol.number())
        .when_between(Field::CtDestinationPort, ports.first, ports.last)
        .verdict(Verdict::Accept)
}

/// Accepts the connections that a list allows. `address` selects the end that the list names.
///
/// Subnets of equal size and ports share one rule with a set, so a long list is as fast as a short one.
pub(super) fn accept_subnets(list: &AllowList<IpNet>, address: fn(IpFields) -> Field) -> Vec<Rule> {
    let mut groups: BTreeMap<_, Vec<IpAddr>> = BTreeMap::new();
    for entry in list.entries() {
        let group = groups.entry((entry.peer.netmask(), entry.ports));
        group.or_default().push(entry.peer.network());
    }

    let rules = groups.into_iter().map(|((netmask, ports), subnets)| {
        let subnet = Expression::from(address(IpFields::of(netmask))).network(netmask);
        accept_ports(Rule::new().when_in(subnet, subnets), ports)
    });
    rules.collect()
}

/// Appends a lookup in a verdict map to the rule.
pub(super) fn dispatch(rule: Rule, key: impl Into<Expression>, map: impl Into<String>) -> Rule {
    rule.then(Statement::VerdictMap {
        key: key.into(),
        map: VerdictMapRef::Named(map.into()),
    })
}

/// Conntrack runs at priority -200, and DNAT at -100.
pub(super) const BETWEEN_CONNTRACK_AND_DNAT: i32 = -120;
