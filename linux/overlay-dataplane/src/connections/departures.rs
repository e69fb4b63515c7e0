//! Finds the host's counters whose published port or local workload is gone.
//!
//! They would expire after a few minutes anyway. But if the port or the address were reused in the
//! meantime, its new owner would be credited with connections that it never had.

use std::{collections::BTreeSet, net::IpAddr};

use overlay_linux::link::IpVersion;

use crate::{
    PortKey, PublishedPort,
    kernel::boundary::tally::{Observation, Path},
    model::topology::{DesiredState, LocalWorkload, Topology},
};

/// Identifies the counters whose port or workload was removed by a pass.
#[derive(Debug)]
pub(crate) struct Departures {
    /// The ports that this pass has closed.
    closed_ports: BTreeSet<PortKey>,
    /// The ports that are still open. `None` if the pass has closed none.
    open_ports: Option<BTreeSet<PortKey>>,
    addresses: Addresses,
}

/// Tells which addresses on the gateway bridge are no longer in use.
#[derive(Debug)]
enum Addresses {
    Released(BTreeSet<IpAddr>),
    AllExcept(BTreeSet<IpAddr>),
}

impl Departures {
    /// Returns `None` if no port or workload was removed. Without a previous state, as after a
    /// restart, any may have been.
    pub(crate) fn between(before: Option<&DesiredState>, after: &DesiredState) -> Option<Self> {
        let new = &after.topology;
        let Some(before) = before else {
            return Some(Self {
                closed_ports: BTreeSet::new(),
                open_ports: Some(open_ports(after)),
                addresses: Addresses::AllExcept(bridge_addresses(new, new.namespaces.keys())),
            });
        };
        let old = &before.topology;

        let mut closed_ports: BTreeSet<PortKey> =
            new.changed_workloads(old).flat_map(host_ports).collect();
        for port in before.tables.ports.changed_keys(&after.tables.ports) {
            if !after.tables.ports.contains_key(port) {
                closed_ports.insert(*port);
            }
        }
        let open_ports = (!closed_ports.is_empty()).then(|| open_ports(after));
        closed_ports.retain(|port| open_ports.as_ref().is_some_and(|open| !open.contains(port)));

        let changed = new.namespaces.changed_keys(&old.namespaces);
        let [had, has] =
            [old, new].map(|topology| bridge_addresses(topology, changed.iter().copied()));
        let released = &had - &has;

        (!closed_ports.is_empty() || !released.is_empty()).then(|| Self {
            open_ports: open_ports.filter(|_| !closed_ports.is_empty()),
            closed_ports,
            addresses: Addresses::Released(released),
        })
    }

    pub(super) const fn includes_ports(&self) -> bool {
        self.open_ports.is_some()
    }

    /// Whether this counter belongs to a port or a workload that no longer exists.
    pub(super) fn includes(&self, seen: &Observation, topology: &Topology) -> bool {
        if seen.path == Path::Published {
            let open = self.open_ports.as_ref();
            return open.is_some_and(|open| seen.port().is_none_or(|port| !open.contains(&port)));
        }

        // The host's other counters are for connections from local workloads. The port number alone does not identify a
        // published port there, because an outside server may use the same one.
        let was_for_closed_port = seen
            .port()
            .is_some_and(|port| self.closed_ports.contains(&port))
            && topology.is_host_address(seen.server);
        let is_from_removed = match &self.addresses {
            Addresses::Released(released) => released.contains(&seen.client),
            Addresses::AllExcept(used) => !used.contains(&seen.client),
        };
        was_for_closed_port || is_from_removed
    }
}

fn open_ports(state: &DesiredState) -> BTreeSet<PortKey> {
    let workloads = state.topology.workloads.values();
    let of_workloads = workloads.flat_map(|workload| host_ports(workload));
    of_workloads
        .chain(state.tables.ports.keys().copied())
        .collect()
}

fn host_ports(workload: &LocalWorkload) -> impl Iterator<Item = PortKey> {
    workload.host_ports.iter().map(PublishedPort::key)
}

/// The addresses of those of the namespaces that exist.
fn bridge_addresses<'i>(
    topology: &Topology,
    inodes: impl Iterator<Item = &'i u64>,
) -> BTreeSet<IpAddr> {
    let mut addresses = BTreeSet::new();
    for namespace in inodes.filter_map(|inode| topology.namespaces.get(inode)) {
        for version in [IpVersion::V4, IpVersion::V6] {
            addresses.extend(topology.addresses_on_bridge(namespace, version));
        }
    }
    addresses
}
