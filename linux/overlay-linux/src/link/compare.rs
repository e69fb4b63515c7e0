//! Compares observed and desired objects as the kernel does.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_core::MacAddr;

use super::desired::{Desired, FdbEntry};
use super::device::{Link, LinkKind};
use super::name::LinkName;
use super::observed::{Observed, ObservedKind, ObservedLink};
use super::route::{Route, Rule};
use super::sysctl;

/// Whether the observed link can be modified in place rather than recreated.
pub(super) fn can_become(observed: &ObservedLink, desired: &Link) -> bool {
    match (&observed.kind, &desired.kind) {
        (_, LinkKind::Existing) | (ObservedKind::Bridge { .. }, LinkKind::Bridge) => true,
        // We set these options only when creating the device, and always with UDP checksums.
        (ObservedKind::Vxlan(observed), LinkKind::Vxlan(desired)) => {
            observed.vni == Some(desired.vni)
                && observed.local == Some(desired.local)
                && observed.port == desired.port
                && observed.proxy == desired.proxy
                && !observed.learning
                && observed.checksums
        }
        (
            ObservedKind::Veth {
                other_end: Some(observed),
            },
            LinkKind::Veth(desired),
        ) => observed.netns == desired.netns && observed.name == desired.name,
        (
            ObservedKind::Macvlan {
                lower,
                bridge_mode,
                link,
            },
            LinkKind::Macvlan(desired),
        ) => {
            *lower == desired.lower
                && *bridge_mode
                && link.netns == desired.link.netns
                && link.name == desired.link.name
        }
        (
            ObservedKind::Bridge { .. }
            | ObservedKind::Vxlan(_)
            | ObservedKind::Veth { .. }
            | ObservedKind::Macvlan { .. }
            | ObservedKind::Other(_),
            LinkKind::Bridge | LinkKind::Vxlan(_) | LinkKind::Veth(_) | LinkKind::Macvlan(_),
        ) => false,
    }
}

/// Predicts the state after deleting these links, including everything that the kernel deletes with
/// them.
pub(super) fn without_links(observed: &Observed, deleted: &BTreeSet<LinkName>) -> Observed {
    let mut state = observed.clone();
    if deleted.is_empty() {
        return state;
    }

    // Deleting a device also deletes the macvlans on top of it.
    state.links.retain(|name, link| {
        let on_deleted =
            matches!(&link.kind, ObservedKind::Macvlan { lower, .. } if deleted.contains(lower));
        !on_deleted && !deleted.contains(name)
    });

    for link in state.links.values_mut() {
        // The ports of a deleted bridge stay, without a master.
        link.master.take_if(|master| deleted.contains(master));
        link.isolated &= link.master.is_some();
    }

    state
        .neighbours
        .retain(|key, _| !deleted.contains(&key.dev));
    state.fdb.retain(|entry| !deleted.contains(&entry.dev));
    state
        .routes
        .retain(|route| route.dev.as_ref().is_none_or(|dev| !deleted.contains(dev)));
    state
        .sysctls
        .retain(|name, _| sysctl::device(name).is_none_or(|dev| !deleted.contains(dev)));
    state
}

/// Normalizes an entry to the form that the kernel reports, which omits a VNI equal to the device's.
pub(super) fn as_listed(desired: &Desired, entry: &FdbEntry) -> FdbEntry {
    let mut listed = entry.clone();
    if let Some(Link {
        kind: LinkKind::Vxlan(vxlan),
        ..
    }) = desired.links.get(&entry.dev)
    {
        listed.vni = listed.vni.filter(|vni| *vni != vxlan.vni);
    }
    listed
}

/// Whether a VXLAN device has at most one FDB entry for this address.
pub(super) fn has_one_endpoint(mac: MacAddr) -> bool {
    mac != MacAddr::ZERO && !mac.is_multicast()
}

/// Whether an observed route is the desired one, allowing for the kernel filling in an omitted device.
pub(super) fn is_same_route(observed: &Route, desired: &Route) -> bool {
    observed.via == desired.via
        && (desired.dev.is_none() || observed.dev == desired.dev)
        && observed.onlink == (desired.onlink && desired.via.is_some())
        && observed.src == desired.src
        && observed.mtu == desired.mtu
        && observed.tos == desired.tos
}

/// Whether a request to delete `deleted` could hit `other`, which has the same table and destination. The kernel
/// takes the first route that fits, and an attribute that the request lacks fits any value.
pub(super) fn deletion_may_hit(deleted: &Route, other: &Route) -> bool {
    deleted.tos == other.tos
        && (deleted.via.is_none() || deleted.via == other.via)
        && (deleted.dev.is_none() || deleted.dev == other.dev)
}

/// Whether this is the rule for the local table and no desired rule replaces it. Deleting it would
/// stop the host from receiving any packets.
pub(super) fn is_only_local_rule(rule: &Rule, desired: &Desired) -> bool {
    let has_replacement = desired
        .rules
        .iter()
        .any(|other| other.ip_version == rule.ip_version && selects_local_table(other));
    selects_local_table(rule) && !has_replacement
}

fn selects_local_table(rule: &Rule) -> bool {
    *rule == Rule::new(rule.ip_version, rule.pref, Route::LOCAL)
}

pub(super) fn is_link_local(net: &IpNet) -> bool {
    matches!(net.addr(), IpAddr::V6(addr) if addr.is_unicast_link_local())
}
