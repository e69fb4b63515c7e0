//! The nf_tables rules that a router has in addition to those of a workload.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use ipnet::IpNet;
use overlay_linux::nft::{
    BaseChain, Chain, Expression, Field, Hook, NatTarget, Reject, Rule, Ruleset, Statement,
    TableKey, Verdict,
};

use super::{Guest, ROUTER_IPV4, router_addr};
use crate::{
    AccessPolicy, MacAddr, PortRange, dns,
    model::{ip_fields::IpFields, link_names::GUEST_LINK, tables::Members},
};

/// The indexes of a router's links.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkIndexes {
    pub(super) guest: u32,
    pub(super) overlay: u32,
}

/// The MAC addresses from which a guest with `allow_from` accepts multicast, broadcast and link-local
/// packets, by destination port. These packets are not routed, so they bypass the regular filter.
#[derive(Debug, Eq, PartialEq)]
pub(super) struct LinkSenders(BTreeMap<Option<PortRange>, BTreeSet<MacAddr>>);

impl LinkSenders {
    /// Returns `None` if the policy lets everyone through.
    pub(super) fn new(policy: &AccessPolicy, members: Option<&Members>) -> Option<Self> {
        let clients = policy.allow_from.as_ref()?;

        let mut senders: BTreeMap<_, BTreeSet<MacAddr>> = BTreeMap::new();
        for ((_, mac), member) in members.into_iter().flat_map(Members::iter) {
            for entry in clients.entries() {
                if member.service_name.as_ref() == Some(&entry.peer) {
                    senders.entry(entry.ports).or_default().insert(*mac);
                }
            }
        }
        Some(Self(senders))
    }

    /// One match for each port range.
    fn matches(&self) -> Vec<Rule> {
        let rules = self.0.iter().map(|(ports, macs)| {
            let rule = Rule::new().when_in(Field::EtherSource, macs.iter().copied());
            match ports {
                Some(ports) => rule
                    .when(Field::L4Protocol, ports.protocol.number())
                    .when_between(Field::TransportDestination, ports.first, ports.last),
                None => rule,
            }
        });
        rules.collect()
    }
}

pub(super) fn ruleset(
    guest: Guest<'_>,
    indexes: LinkIndexes,
    senders: Option<&LinkSenders>,
) -> Ruleset {
    let mut rules = Ruleset::default();

    // The guest cannot reach a loopback address of the router, so it sends its DNS queries to the
    // router's own address, from where they are redirected to our server.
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

    // Without a policy, a single rule with no conditions admits every sender.
    let allowed = senders.map_or_else(|| vec![Rule::new()], LinkSenders::matches);
    let mut from_overlay = ingress_chain(guest.overlay_link.as_str());
    from_overlay
        .rules
        .extend(allowed.into_iter().map(|rule| rule.goto("to-guest")));

    // During an audit the guest gets a copy, so that the original goes on to the rules that count it.
    let relay = if guest.is_audited {
        Statement::Duplicate
    } else {
        Statement::Transmit
    };

    rules
        .table(TableKey::netdev(TABLE))
        .chain(
            "from-guest",
            pass_link_traffic(
                ingress_chain(GUEST_LINK),
                indexes.overlay,
                Statement::Transmit,
            ),
        )
        .chain("from-overlay", from_overlay)
        .chain(
            "to-guest",
            pass_link_traffic(Chain::regular(), indexes.guest, relay),
        );
    rules
}

/// SNAT between the guest's address and the router's.
///
/// When a VIP sends the guest's connection back to the guest, it would drop packets that have its
/// own address as their source. Conversely, DNS queries that the router forwards into the network
/// must come from the guest's address.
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

/// Keeps other workloads from using the router as a gateway.
fn forward_only_for_guest() -> Chain {
    let to_guest = Rule::new().when(Field::OifName, GUEST_LINK);

    Chain::base(BaseChain::filter(Hook::Forward, 0))
        .rule(from_guest().verdict(Verdict::Accept))
        .rule(to_guest.verdict(Verdict::Accept))
        .rule(Rule::new().then(Statement::Reject(Reject::PortUnreachable)))
}

/// Relays traffic that the kernel does not route (multicast, broadcast and link-local IPv6) to the
/// interface with index `to`.
fn pass_link_traffic(mut chain: Chain, to: u32, relay: fn(Expression) -> Statement) -> Chain {
    // Exclude ICMPv6: the router handles neighbour discovery itself, and router advertisements
    // would let another workload hijack the guest's traffic.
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

    for rule in for_groups {
        chain.rules.push(rule.then(relay(to.into())));
    }

    let link_local = ipv6.when_in_network(Field::Ip6Destination, IPV6_LINK_LOCAL);
    chain.rule(link_local.then(Statement::Forward {
        device: to.into(),
        neighbour: Field::Ip6Destination.into(),
    }))
}

fn ingress_chain(device: &str) -> Chain {
    let device = device.to_owned();
    Chain::base(BaseChain::filter(Hook::Ingress { device }, 0))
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
