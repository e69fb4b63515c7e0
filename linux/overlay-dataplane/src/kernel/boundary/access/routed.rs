//! Counts the overlay traffic that `allow_to` rules out: packets to an address that belongs to no
//! endpoint, or from one that is not the workload's own, and router advertisements.
//!
//! The source guards drop these packets, out of the workload's reach. We count them in its namespace
//! instead, where conntrack knows their connection and both data planes look alike.

use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;
use overlay_linux::nft::{
    BaseChain, Chain, ElementData, Field, Hook, Rule, Ruleset, Set, Table, TableKey, Verdict,
};

use super::{
    matches::from_own_addresses,
    refusal,
    tally::{Path, TABLE},
};
use crate::kernel::boundary::classify::ROUTER_ADVERTISEMENT;
use crate::model::{
    ip_fields::IpFields,
    tables::{self, Members},
    topology::{LocalInterface, LocalNamespace, Mode},
};

pub(super) fn add_chains(table: &mut Table, namespace: &LocalNamespace) {
    let mut leaving = Chain::base(BaseChain::filter(Hook::Postrouting, AFTER_SNAT));

    for workload in &namespace.workloads {
        let Some(mode) = workload.confinement() else {
            continue;
        };

        for interface in &workload.interfaces {
            let destinations = format!("routed-to-{}", interface.name);
            let chain = destination_chain(table, interface, mode);
            table.chain(destinations.clone(), chain);

            let through = Rule::new().when(Field::OifName, interface.name.as_str());
            if !workload.is_guarded {
                let advertisement = through.clone().when(Field::Icmp6Type, ROUTER_ADVERTISEMENT);
                let counters =
                    refusal::count_untracked(table, &advertisement, Path::RoutedDestination, mode);
                leaving.rules.extend(counters);
            }
            for own in from_own_addresses(&through, interface) {
                leaving.rules.push(own.goto(destinations.clone()));
            }

            // A guarded workload cannot use other sources with or without a policy.
            if !workload.is_guarded {
                leaving
                    .rules
                    .extend(refusal::count(table, &through, Path::RoutedSource, mode));
            }
        }
    }

    if !leaving.rules.is_empty() {
        table.chain("routed", leaving);
    }
}

/// Adds set elements for the `members` of an interface's network, skipping those that `except` has too.
pub(crate) fn add_neighbour_elements(
    ruleset: &mut Ruleset,
    interface: &LocalInterface,
    members: &Members,
    except: &Members,
) {
    for &(addr, _) in members.changed_keys(except) {
        let ip = IpFields::of(addr);
        let set = ruleset
            .table(TableKey::inet(TABLE))
            .sets
            .entry(set_name(interface, ip))
            .or_insert_with(|| Set::keys([ip.address_type]));
        if tables::members_with_ip(members, addr).next().is_some() {
            set.elements.insert(addr.into(), ElementData::Nothing);
        }
    }
}

fn destination_chain(table: &mut Table, interface: &LocalInterface, mode: Mode) -> Chain {
    let mut allowed = Vec::new();
    for ip in IpFields::BOTH {
        table.set(set_name(interface, ip), Set::keys([ip.address_type]));
        allowed.push(Rule::new().when_in_set(ip.destination, set_name(interface, ip)));
    }
    allowed.push(Rule::new().when_in_network(Field::Ip6Destination, IPV6_GROUPS));
    allowed.push(Rule::new().when_in(Field::RouteOfDestination, [RTN_BROADCAST, RTN_MULTICAST]));

    let mut rules: Vec<_> = allowed
        .into_iter()
        .map(|rule| rule.verdict(Verdict::Accept))
        .collect();
    rules.extend(refusal::count(
        table,
        &Rule::new(),
        Path::RoutedDestination,
        mode,
    ));
    Chain { base: None, rules }
}

fn set_name(interface: &LocalInterface, ip: IpFields) -> String {
    ip.name(&format!("neighbours-{}", interface.name))
}

/// SNAT runs at priority 100. Afterwards, a packet has the addresses that the source guard will see.
const AFTER_SNAT: i32 = 200;
const RTN_BROADCAST: u32 = 3;
const RTN_MULTICAST: u32 = 5;
const IPV6_GROUPS: IpNet = IpNet::new_assert(IpAddr::V6(Ipv6Addr::from_bits(0xff << 120)), 8);
