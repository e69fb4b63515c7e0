//! The nf_tables rules that a router has in addition to those of a workload.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use overlay_linux::nft::{
    BaseChain, Chain, Field, Hook, NatTarget, Reject, Rule, Ruleset, Statement, TableKey, Verdict,
};

use super::{Guest, ROUTER_IPV4, router_addr};
use crate::{
    MacAddr, dns,
    model::{ip_fields::IpFields, link_names::GUEST_LINK},
};

/// The indexes of a router's links.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkIndexes {
    pub(super) guest: u32,
    pub(super) overlay: u32,
}

pub(super) fn ruleset(guest: Guest<'_>, indexes: LinkIndexes) -> Ruleset {
    let mut rules = Ruleset::default();

    let mut queries = Chain::base(BaseChain::nat(Hook::Prerouting, -120));
    let to_server = from_guest().when(Field::IpDestination, IpAddr::V4(ROUTER_IPV4));
    queries
        .rules
        .extend(dns::redirect_queries(&to_server, guest.dns_addr));
    rules.table(TableKey::ip(TABLE)).chain("dns", queries);

    for ip in [IpFields::V4, IpFields::V6] {
        let chain = masquerade_own_connections(guest, ip);
        if !chain.rules.is_empty() {
            rules.table(ip.table(TABLE)).chain("hairpin", chain);
        }
    }

    rules
        .table(TableKey::inet(TABLE))
        .chain("forward", forward_only_for_guest());
    let links = rules.table(TableKey::netdev(TABLE));
    links.chain("from-guest", pass_link_traffic(GUEST_LINK, indexes.overlay));
    if !guest.is_protected {
        let overlay_link = guest.overlay_link.as_str();
        links.chain(
            "from-overlay",
            pass_link_traffic(overlay_link, indexes.guest),
        );
    }
    rules
}

/// A VIP can select the guest as the server of its own connection. The guest would drop a packet
/// that arrives with its own address as the source. Conversely, the queries that the router forwards
/// to a DNS server in the network need the guest's address.
fn masquerade_own_connections(guest: Guest<'_>, ip: IpFields) -> Chain {
    let addresses = guest.addresses.iter().map(IpNet::addr);

    let mut chain = Chain::base(BaseChain::nat(Hook::Postrouting, 100));
    for addr in addresses.filter(|addr| ip.matches(*addr)) {
        let rule = Rule::new()
            .when(Field::OifName, GUEST_LINK)
            .when(ip.source, addr)
            .then(Statement::SourceNat(NatTarget::address(router_addr(addr))));
        let query = Rule::new()
            .when(Field::OifName, guest.overlay_link.as_str())
            .when(ip.source, router_addr(addr))
            .then(Statement::SourceNat(NatTarget::address(addr)));
        chain.rules.extend([rule, query]);
    }
    chain
}

/// Other workloads must not use the router as their own.
fn forward_only_for_guest() -> Chain {
    let to_guest = Rule::new().when(Field::OifName, GUEST_LINK);

    Chain::base(BaseChain::filter(Hook::Forward, 0))
        .rule(from_guest().verdict(Verdict::Accept))
        .rule(to_guest.verdict(Verdict::Accept))
        .rule(Rule::new().then(Statement::Reject(Reject::PortUnreachable)))
}

/// Passes what the kernel does not route from a device to the one with the index `to`: multicast,
/// broadcast, and packets for link-local IPv6 addresses.
fn pass_link_traffic(device: &str, to: u32) -> Chain {
    // The router handles neighbour discovery itself. And with router advertisements, another
    // workload could redirect the guest's traffic.
    let ipv6 = Rule::new()
        .when(Field::EtherType, ETHER_TYPE_IPV6)
        .unless(Field::L4Protocol, ICMPV6);

    let for_groups = [
        Rule::new().when_in_network(Field::IpDestination, IPV4_GROUPS),
        Rule::new()
            .when(Field::EtherType, ETHER_TYPE_IPV4)
            .when(Field::EtherDestination, MacAddr::BROADCAST),
        ipv6.clone()
            .when_in_network(Field::Ip6Destination, IPV6_GROUPS),
    ];

    let device = device.to_owned();
    let mut chain = Chain::base(BaseChain::filter(Hook::Ingress { device }, 0));
    for rule in for_groups {
        chain.rules.push(rule.then(Statement::Transmit(to.into())));
    }

    let link_local = ipv6.when_in_network(Field::Ip6Destination, IPV6_LINK_LOCAL);
    chain.rule(link_local.then(Statement::Forward {
        device: to.into(),
        neighbour: Field::Ip6Destination.into(),
    }))
}

fn from_guest() -> Rule {
    Rule::new().when(Field::IifName, GUEST_LINK)
}

/// The name of the tables, and of their owner.
pub(super) const TABLE: &str = "swarm-guest";

const ETHER_TYPE_IPV4: u16 = 0x0800;
const ETHER_TYPE_IPV6: u16 = 0x86dd;
const ICMPV6: u8 = 58;
const IPV4_GROUPS: IpNet = IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(224, 0, 0, 0)), 4);
const IPV6_GROUPS: IpNet = IpNet::new_assert(IpAddr::V6(Ipv6Addr::from_bits(0xff << 120)), 8);
const IPV6_LINK_LOCAL: IpNet =
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::from_bits(0xfe80 << 112)), 10);
