//! Finds the host's counters whose published port or local workload is gone.
//!
//! They would expire after a few minutes anyway. But if the port or the address were reused in the
//! meantime, its new owner would be credited with connections that it never had.

use std::{collections::BTreeSet, net::IpAddr};

use crate::{
    PortKey, PublishedPort,
    kernel::boundary::tally::{Observation, Path},
    model::{
        tables::Ports,
        topology::{DesiredState, Topology},
    },
};

/// Identifies the counters whose port or workload was removed by a pass.
#[derive(Debug)]
pub(crate) struct Departures {
    /// The ports that this pass has closed.
    closed_ports: BTreeSet<PortKey>,
    // The ports and addresses that still exist after the pass.
    mesh_ports: Ports,
    host_ports: BTreeSet<PortKey>,
    bridge_addresses: BTreeSet<IpAddr>,
}

impl Departures {
    /// Returns `None` if no port or workload was removed. Without a previous state, as after a
    /// restart, any may have been.
    pub(crate) fn between(before: Option<&DesiredState>, after: &DesiredState) -> Option<Self> {
        let mut closed_ports = BTreeSet::new();
        if let Some(before) = before {
            for port in before.tables.ports.changed_keys(&after.tables.ports) {
                if after.tables.ports.get(port).is_none() {
                    closed_ports.insert(*port);
                }
            }

            let old = &before.topology;
            let new = &after.topology;
            let mut has_lost_workload = false;
            if old != new {
                closed_ports.append(&mut (&host_ports(old) - &host_ports(new)));
                has_lost_workload = old
                    .workloads
                    .keys()
                    .any(|id| !new.workloads.contains_key(id));
            }
            if closed_ports.is_empty() && !has_lost_workload {
                return None;
            }
        }

        Some(Self {
            closed_ports,
            mesh_ports: after.tables.ports.clone(),
            host_ports: host_ports(&after.topology),
            bridge_addresses: bridge_addresses(&after.topology),
        })
    }

    /// Whether this counter belongs to a port or a workload that no longer exists.
    pub(super) fn includes(&self, seen: &Observation, topology: &Topology) -> bool {
        if seen.path == Path::Published {
            return seen.port().is_none_or(|port| {
                self.mesh_ports.get(&port).is_none() && !self.host_ports.contains(&port)
            });
        }

        // The host's other counters are for connections from local workloads. The port number alone does not identify a
        // published port there, because an outside server may use the same one.
        let was_for_closed_port = seen
            .port()
            .is_some_and(|port| self.closed_ports.contains(&port))
            && topology.is_host_address(seen.server);
        was_for_closed_port || !self.bridge_addresses.contains(&seen.client)
    }
}

fn host_ports(topology: &Topology) -> BTreeSet<PortKey> {
    let ports = topology
        .workloads
        .values()
        .flat_map(|workload| &workload.host_ports);
    ports.map(PublishedPort::key).collect()
}

fn bridge_addresses(topology: &Topology) -> BTreeSet<IpAddr> {
    let mut addresses = BTreeSet::new();
    for addr in topology
        .namespaces
        .values()
        .flat_map(|namespace| namespace.bridge_addresses())
    {
        for ip in topology.gateway.ip_versions() {
            addresses.insert(topology.gateway.interface(addr, ip.version).addr());
        }
    }
    addresses
}
