//! On a host with several uplinks, replies leave through the one on which the request arrived.
//!
//! Such hosts usually select a routing table by source address, which does not work for replies
//! from published ports because conntrack restores their source only after routing. Instead, each
//! connection is marked with its uplink, and the mark selects [that uplink's routes](super::uplink_routes).
//! None of this is set up on a host with a single uplink.

use std::ops::RangeInclusive;

use overlay_linux::{
    link::{self, Desired, IpVersion, Route},
    nft::{BaseChain, Chain, Expression, Field, Hook, Rule, Table, WritableField},
};

use super::port_maps;
use crate::model::topology::Topology;

/// The mark that routes the replies of published ports back through the interface with this index.
/// It has no effect on a host with a single uplink.
#[must_use]
pub const fn uplink_mark(interface_index: u32) -> u32 {
    *TABLES.start() | (interface_index & !MASK)
}

/// Adds the routing tables and their policy rules.
pub(crate) fn add_routes(desired: &mut Desired, topology: &Topology, to_workloads: &[Route]) {
    for uplink in topology.underlay.uplinks.values() {
        // Requests get the mark too if another program restores the marks of connections, as `wg-quick` does.
        let to_workloads = to_workloads.iter().cloned();
        desired
            .routes
            .extend(to_workloads.map(|route| route.in_table(uplink.mark)));

        let rule = |version, preference| {
            link::Rule::new(version, preference, uplink.mark).with_mark(uplink.mark, u32::MAX)
        };
        for route in &uplink.routes {
            let version = IpVersion::of(route.dest.addr());
            desired.routes.insert(route.clone());
            desired.rules.insert(rule(version, RULE_PREFERENCE));
        }

        // The host's tables come after the specific routes among the copies, and before their default route.
        for lookup in &uplink.lookups {
            let copies = rule(lookup.ip_version, *RULE_PREFERENCES.start());
            desired.rules.insert(copies.without_default_route());
            desired.rules.insert(lookup.clone());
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
/// The preferences of all our policy rules.
pub(crate) const RULE_PREFERENCES: RangeInclusive<u32> = 145..=147;
/// The preference of those that select one of the host's tables.
pub(super) const LOOKUP_PREFERENCE: u32 = 146;
/// The preference of those that select a whole table of ours.
pub(crate) const RULE_PREFERENCE: u32 = 147;
/// The table `mangle` of iptables has the priority -150.
const AFTER_MANGLE: i32 = -140;
