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
    model::{tables::VirtualIps, topology::DesiredState},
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
    pub(super) fn add_change(&mut self, before: Option<&DesiredState>, after: &DesiredState) {
        match before {
            Some(before) if !has_lost_endpoints(before, after) => {
                self.add_changed_ports(before, after);
                self.add_changed_namespaces(before, after);
                self.add_ended_workloads(before, after);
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
        if old == new && ports.is_empty() {
            return;
        }

        // Targets also depend on the hosts and on the local workloads.
        let old_targets = PortTargets::new(before);
        let new_targets = PortTargets::new(after);
        if old != new {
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
    fn add_ended_workloads(&mut self, before: &DesiredState, after: &DesiredState) {
        let mut networks = BTreeSet::new();
        for (network, old) in &before.tables.remote {
            let new = after.tables.remote_of(network);
            let changed = old.changed_keys(&new);
            if changed.into_iter().any(|key| new.get(key).is_none()) {
                networks.insert(network);
            }
        }

        if before.topology != after.topology {
            for (id, workload) in &before.topology.workloads {
                if !after.topology.workloads.contains_key(id) {
                    self.any_port |= workload.has_published_ports();
                    let interfaces = workload.interfaces.iter();
                    networks.extend(interfaces.map(|interface| &interface.network));
                }
            }
        }
        if networks.is_empty() {
            return;
        }

        let ingress = after.topology.ingress.as_ref();
        self.any_port |= ingress.is_some_and(|ingress| networks.contains(&ingress.id));
        for (inode, namespace) in &after.topology.namespaces {
            let mut interfaces = namespace.interfaces();
            if interfaces.any(|interface| networks.contains(&interface.network)) {
                self.namespaces.insert(*inode);
            }
        }
    }

    fn add_changed_namespaces(&mut self, before: &DesiredState, after: &DesiredState) {
        let changed: BTreeSet<_> = after
            .tables
            .vips
            .keys()
            .filter(|network| has_stale_vips(before, after, network))
            .collect();

        for (inode, namespace) in &after.topology.namespaces {
            // A namespace may have connections that predate its current networks.
            let is_new = before.topology.namespaces.get(inode) != Some(namespace);
            if is_new
                || namespace
                    .interfaces()
                    .any(|interface| changed.contains(&interface.network))
            {
                self.namespaces.insert(*inode);
            }
        }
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
    if before.topology == after.topology {
        return false;
    }

    let lost_before = endpoints_on_down_hosts(before, before.tables.remote.values());
    let lost_after = endpoints_on_down_hosts(after, after.tables.remote.values());
    !lost_after.is_subset(&lost_before)
}
