//! On a host with several uplinks, replies leave through the one on which the request arrived.
//!
//! Such hosts usually select a routing table by source address, which does not work for replies
//! from published ports because conntrack restores their source only after routing. Instead, each
//! connection is marked with its uplink, and the mark selects a copy of that uplink's routes. None
//! of this is set up on a host with a single uplink.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use overlay_linux::{
    link::{self, Desired, Interface, IpVersion, Route},
    nft::{BaseChain, Chain, Expression, Field, Hook, Rule, Table, WritableField},
};

use super::port_maps;
use crate::model::{topology::Topology, underlay::Uplink};

/// The uplinks among the external `devices`, by name. Empty unless there are several.
pub(crate) fn find(
    interfaces: &[Interface],
    devices: &BTreeSet<String>,
    mut routes: Vec<Route>,
) -> BTreeMap<String, Uplink> {
    routes.retain(|route| route.table != Route::LOCAL && !TABLES.contains(&route.table));

    let mut uplinks = BTreeMap::new();
    for interface in interfaces
        .iter()
        .filter(|interface| devices.contains(interface.name.as_str()))
    {
        // Derive the mark from the interface index, which is stable for as long as the device
        // exists, so that connections keep their uplink when the data plane restarts. The mark has
        // room for 24 bits of the index.
        let mark = uplink_mark(interface.index);
        let routes = routes_for_replies(interface, &routes, mark);

        // Only an interface with a default route counts as an uplink.
        if routes.iter().any(|route| route.dest.prefix_len() == 0) {
            uplinks.insert(interface.name.to_string(), Uplink { mark, routes });
        }
    }

    if uplinks.len() < 2 {
        uplinks.clear();
    }
    uplinks
}

/// The mark that routes the replies of published ports back through the interface with this index.
/// It has no effect on a host with a single uplink.
#[must_use]
pub const fn uplink_mark(interface_index: u32) -> u32 {
    *TABLES.start() | (interface_index & !MASK)
}

/// The best route to each destination through an interface.
fn routes_for_replies(interface: &Interface, routes: &[Route], table: u32) -> Vec<Route> {
    let mut by_destination = BTreeMap::new();

    for route in routes
        .iter()
        .filter(|route| route.dev.as_ref() == Some(&interface.name))
    {
        // Routes are sorted by metric, so the first one for a destination is the best.
        by_destination.entry(route.dest).or_insert_with(|| Route {
            table,
            onlink: route.via.is_some_and(|via| via.is_ipv4()),
            src: None,
            ..route.clone()
        });
    }

    by_destination.into_values().collect()
}

/// Adds the routing tables and their policy rules.
pub(crate) fn add_routes(desired: &mut Desired, topology: &Topology, to_workloads: &[Route]) {
    for uplink in topology.underlay.uplinks.values() {
        // Requests get the mark too if another program restores the marks of connections, as `wg-quick` does.
        let to_workloads = to_workloads.iter().cloned();
        desired
            .routes
            .extend(to_workloads.map(|route| route.in_table(uplink.mark)));

        for route in &uplink.routes {
            let version = IpVersion::of(route.dest.addr());
            let rule = link::Rule::new(version, RULE_PREFERENCE, uplink.mark);

            desired.routes.insert(route.clone());
            desired.rules.insert(rule.with_mark(uplink.mark, u32::MAX));
        }
    }
}

/// The rules that mark new connections to published ports, unless the administrator's rules have.
pub(super) fn mark_connections(topology: &Topology) -> impl Iterator<Item = Rule> {
    topology.underlay.uplinks.iter().map(|(name, uplink)| {
        Rule::new()
            .when(Field::IifName, name.as_str())
            .when_in_set(port_maps::protocol_and_port(), port_maps::PORTS)
            .when(Field::CtMark, 0_u32)
            .set(WritableField::CtMark, uplink.mark)
    })
}

/// Adds the chain that copies a connection's uplink mark to those of its replies that have no mark.
pub(super) fn add_chains(table: &mut Table, topology: &Topology) {
    if topology.underlay.uplinks.is_empty() {
        return;
    }

    let mark_reply = Rule::new()
        .when(
            Expression::from(Field::CtMark).masked(MASK),
            *TABLES.start(),
        )
        .when(Field::CtDirection, Field::REPLY)
        .when(Field::Mark, 0_u32)
        .set(WritableField::Mark, Field::CtMark);
    let chain = Chain::base(BaseChain::filter(Hook::Prerouting, AFTER_MANGLE)).rule(mark_reply);
    table.chain("mark-replies", chain);
}

/// The range of uplink marks, which double as routing table numbers.
pub(crate) const TABLES: RangeInclusive<u32> = 0x5a00_0000..=0x5aff_ffff;
/// The bits that identify a mark as an uplink mark.
const MASK: u32 = 0xff00_0000;
/// The preference of the policy rules.
pub(crate) const RULE_PREFERENCE: u32 = 147;
/// The table `mangle` of iptables has the priority -150.
const AFTER_MANGLE: i32 = -140;
