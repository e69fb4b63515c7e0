//! Finds the host's counters whose published port or local workload is gone.
//!
//! They would expire after a few minutes anyway. But if the port or the address were reused in the
//! meantime, its new owner would be credited with connections that it never had.

use std::{collections::BTreeSet, net::IpAddr};

use crate::{
    PortKey, PublishedPort,
    kernel::boundary::tally::{Observation, Path},
    model::topology::{DesiredState, Topology},
};

/// What a pass has removed.
#[derive(Debug)]
pub(crate) struct Departures {
    ports: BTreeSet<PortKey>,
    /// Addresses on the gateway bridge.
    workloads: BTreeSet<IpAddr>,
}

impl Departures {
    /// Returns `None` if no port or workload was removed.
    pub(crate) fn between(before: &DesiredState, after: &DesiredState) -> Option<Self> {
        let changed = before.tables.ports.changed_keys(&after.tables.ports);
        let mut ports: BTreeSet<PortKey> = changed.into_iter().copied().collect();
        ports.retain(|port| after.tables.ports.get(port).is_none());

        let mut workloads = BTreeSet::new();
        if before.topology != after.topology {
            ports.extend(&host_ports(&before.topology) - &host_ports(&after.topology));
            workloads = &bridge_addresses(&before.topology) - &bridge_addresses(&after.topology);
        }

        (!ports.is_empty() || !workloads.is_empty()).then_some(Self { ports, workloads })
    }

    pub(super) fn includes(&self, seen: &Observation, topology: &Topology) -> bool {
        let is_closed = self.ports.contains(&seen.port);
        if seen.path == Path::Published {
            return is_closed;
        }
        self.workloads.contains(&seen.client)
            || (is_closed && topology.is_host_address(seen.server))
    }
}

fn host_ports(topology: &Topology) -> BTreeSet<PortKey> {
    let ports = topology.workloads.values().flat_map(|it| &it.host_ports);
    ports.map(PublishedPort::key).collect()
}

fn bridge_addresses(topology: &Topology) -> BTreeSet<IpAddr> {
    let mut addresses = BTreeSet::new();
    for addr in topology
        .namespaces
        .values()
        .flat_map(|it| it.bridge_addresses())
    {
        for ip in topology.gateway.ip_versions() {
            addresses.insert(topology.gateway.interface(addr, ip.version).addr());
        }
    }
    addresses
}
