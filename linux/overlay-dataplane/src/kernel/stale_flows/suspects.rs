//! Which changes can make a conntrack entry stale, and where.
//!
//! | change | entries that it makes stale |
//! |---|---|
//! | a port or VIP loses a target | those with DNAT to that target |
//! | a port or VIP gets its first target | those that began earlier, and so have no DNAT |
//! | a namespace gets a workload or a port | those that began before its rules, and so have no NAT |
//! | a workload ends, or its host goes down | established connections to it, too |
//!
//! Other changes, such as adding a host or another replica, make no entries stale.

use std::{collections::BTreeSet, net::IpAddr};

use overlay_linux::link::IpVersion;

use super::targets::{PortTargets, endpoints_on_down_hosts};
use crate::{
    NetworkId, PortKey,
    kernel::routing_mesh,
    model::{
        tables::VirtualIps,
        topology::{DesiredState, LocalWorkload},
    },
};

/// The places that may have stale entries.
#[derive(Debug, Default, Eq, PartialEq)]
pub(super) struct Suspects {
    /// Any entry of the host's namespace may be stale.
    pub(super) any_port: bool,
    pub(super) ports: BTreeSet<(PortKey, IpVersion)>,
    /// The namespaces of workloads, by inode.
    pub(super) namespaces: BTreeSet<u64>,
}

/// The networks that have or once had a VIP. In the others, no connection of a workload has a DNAT.
#[derive(Debug, Default)]
pub(super) struct NetworksWithVips(BTreeSet<NetworkId>);

impl NetworksWithVips {
    pub(super) fn update(&mut self, before: Option<&DesiredState>, after: &DesiredState) {
        let known = before
            .map(|before| before.tables.vips.clone())
            .unwrap_or_default();
        for network in after.tables.vips.changed_keys(&known) {
            match after.tables.vips.get(network) {
                Some(vips) => self.0.extend(vips.keys().next().map(|_| network.clone())),
                None => drop(self.0.remove(network)),
            }
        }
    }
}

impl Suspects {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn extend(&mut self, other: &Self) {
        self.any_port |= other.any_port;
        self.ports.extend(&other.ports);
        self.namespaces.extend(&other.namespaces);
    }

    /// Adds the suspects that result from a change. If the previous state is unknown, everything is
    /// suspect.
    pub(super) fn add_change(
        &mut self,
        before: Option<&DesiredState>,
        after: &DesiredState,
        with_vips: &NetworksWithVips,
    ) {
        match before {
            Some(before) if !has_lost_endpoints(before, after) => {
                self.add_changed_ports(before, after);
                self.add_changed_namespaces(before, after);
                self.add_ended_workloads(before, after, with_vips);
            }
            Some(_) | None => {
                self.any_port = true;
                self.namespaces.extend(after.topology.namespaces.keys());
            }
        }
    }

    pub(super) fn add_published_ports(&mut self, state: &DesiredState) {
        for port in PortTargets::new(state).ports() {
            for ip in state.topology.gateway.ip_versions() {
                self.ports.insert((*port, ip.version));
            }
        }
    }

    fn add_changed_ports(&mut self, before: &DesiredState, after: &DesiredState) {
        // An entry without DNAT is stale only at an address that we serve, so recheck when those
        // change.
        let old = &before.topology;
        let new = &after.topology;
        if old.kept_ports != new.kept_ports || old.underlay.addresses != new.underlay.addresses {
            self.add_published_ports(after);
        }

        let mut ports = before.tables.ports.changed_keys(&after.tables.ports);

        // Targets also depend on the hosts and on the local workloads.
        let may_affect_all = routing_mesh::may_have_other_targets(old, new)
            || new
                .changed_workloads(old)
                .any(LocalWorkload::has_published_ports);
        if !may_affect_all && ports.is_empty() {
            return;
        }

        let old_targets = PortTargets::new(before);
        let new_targets = PortTargets::new(after);
        if may_affect_all {
            ports.extend(old_targets.ports().chain(new_targets.ports()));
        }

        for &port in ports {
            for version in [IpVersion::V4, IpVersion::V6] {
                if makes_stale(
                    &old_targets.of(port, version),
                    &new_targets.of(port, version),
                ) {
                    self.ports.insert((port, version));
                }
            }
        }
    }

    /// A draining workload has left the tables of ports and VIPs long before it ends, so they do not tell
    /// which entries lead to it.
    fn add_ended_workloads(
        &mut self,
        before: &DesiredState,
        after: &DesiredState,
        with_vips: &NetworksWithVips,
    ) {
        let mut networks = BTreeSet::new();
        for network in before.tables.remote.changed_keys(&after.tables.remote) {
            let old = before.tables.remote_of(network);
            let new = after.tables.remote_of(network);
            let changed = old.changed_keys(&new);
            if changed.into_iter().any(|key| new.get(key).is_none()) {
                networks.insert(network);
            }
        }

        for workload in after.topology.removed_workloads(&before.topology) {
            self.any_port |= workload.has_published_ports();
            networks.extend(
                workload
                    .interfaces
                    .iter()
                    .map(|interface| &interface.network),
            );
        }

        let ingress = after.topology.ingress.as_ref();
        self.any_port |= ingress.is_some_and(|ingress| networks.contains(&ingress.id));

        for network in networks {
            if with_vips.0.contains(network) {
                self.namespaces
                    .extend(after.topology.namespaces_in(network));
            }
        }
    }

    fn add_changed_namespaces(&mut self, before: &DesiredState, after: &DesiredState) {
        for network in before.tables.vips.changed_keys(&after.tables.vips) {
            if has_stale_vips(before, after, network) {
                self.namespaces
                    .extend(after.topology.namespaces_in(network));
            }
        }

        // A namespace may have connections that predate its current networks.
        let namespaces = &after.topology.namespaces;
        let changed = namespaces.changed_keys(&before.topology.namespaces);
        self.namespaces.extend(
            changed
                .into_iter()
                .filter(|inode| namespaces.contains_key(inode)),
        );
    }
}

/// Whether a change of targets makes entries stale: a target was removed, or the first was added.
fn makes_stale<T: Ord>(before: &BTreeSet<T>, after: &BTreeSet<T>) -> bool {
    !before.is_subset(after) || (before.is_empty() && !after.is_empty())
}

fn has_stale_vips(before: &DesiredState, after: &DesiredState, network: &NetworkId) -> bool {
    let empty = VirtualIps::default();
    let old = before.tables.vips.get(network).unwrap_or(&empty);
    let new = after.tables.vips.get(network).unwrap_or(&empty);

    new.changed_keys(old)
        .into_iter()
        .any(|vip| makes_stale(&backends(old, vip), &backends(new, vip)))
}

fn backends(vips: &VirtualIps, addr: &IpAddr) -> BTreeSet<IpAddr> {
    vips.get(addr)
        .into_iter()
        .flat_map(|vip| &vip.backends)
        .copied()
        .collect()
}

/// Whether a host with endpoints has gone down.
fn has_lost_endpoints(before: &DesiredState, after: &DesiredState) -> bool {
    if before.topology.peers == after.topology.peers {
        return false;
    }

    let lost_before = endpoints_on_down_hosts(before, before.tables.remote.values());
    let lost_after = endpoints_on_down_hosts(after, after.tables.remote.values());
    !lost_after.is_subset(&lost_before)
}
