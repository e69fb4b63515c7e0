//! Computes the DNAT targets that are valid in a given state.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

use overlay_linux::link::IpVersion;

use crate::{
    PortKey,
    kernel::routing_mesh::{self, Destinations, mesh_addr},
    model::{
        tables::{Ports, RemoteEndpoints},
        topology::DesiredState,
    },
};

/// The DNAT targets of the published ports.
pub(super) struct PortTargets<'s> {
    of_services: &'s Ports,
    destinations: Vec<Destinations>,
    host_ports: BTreeMap<PortKey, Vec<SocketAddr>>,
}

impl<'s> PortTargets<'s> {
    pub(super) fn new(state: &'s DesiredState) -> Self {
        let topology = &state.topology;

        let mut host_ports: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for workload in topology.workloads.values() {
            for ip in topology.gateway.ip_versions() {
                let addr = topology.gateway_addr(workload, ip.version);
                for port in &workload.host_ports {
                    let targets = host_ports.entry(port.key()).or_default();
                    targets.push(SocketAddr::new(addr, port.target));
                }
            }
        }

        Self {
            of_services: &state.tables.ports,
            destinations: routing_mesh::destinations(topology),
            host_ports,
        }
    }

    pub(super) fn ports(&self) -> impl Iterator<Item = &PortKey> {
        self.of_services.keys().chain(self.host_ports.keys())
    }

    pub(super) fn of(&self, port: PortKey, version: IpVersion) -> BTreeSet<SocketAddr> {
        let local = self.host_ports.get(&port).into_iter().flatten().copied();
        let mut targets: BTreeSet<_> = local
            .filter(|target| IpVersion::of(target.ip()) == version)
            .collect();

        if let Some(backends) = self.of_services.get(&port)
            && let Some(destinations) = self
                .destinations
                .iter()
                .find(|destination| destination.version() == version)
        {
            targets.extend(
                backends
                    .serving
                    .iter()
                    .filter_map(|backend| destinations.target(backend)),
            );
        }
        targets
    }
}

/// The mesh addresses of the workloads on hosts that are down.
pub(super) fn targets_on_down_hosts(state: &DesiredState) -> BTreeSet<IpAddr> {
    let Some(ingress) = &state.topology.ingress else {
        return BTreeSet::new();
    };

    let mut targets = BTreeSet::new();
    for addr in endpoints_on_down_hosts(state, state.tables.remote.get(&ingress.id)) {
        if let IpAddr::V4(addr) = addr {
            targets.insert(mesh_addr(ingress.address, addr, IpVersion::V4));
            targets.insert(mesh_addr(ingress.address, addr, IpVersion::V6));
        }
    }
    targets
}

/// The addresses of the endpoints of these networks on hosts that are down.
pub(super) fn endpoints_on_down_hosts<'a>(
    state: &DesiredState,
    networks: impl IntoIterator<Item = &'a RemoteEndpoints>,
) -> BTreeSet<IpAddr> {
    // A machine that has rejoined appears as two hosts with one VTEP, and the old one is down. A
    // VTEP is therefore down only if no live host uses it.
    let peers = &state.topology.peers;
    let mut down: BTreeSet<IpAddr> = peers.values().map(|peer| peer.vtep).collect();
    for peer in peers.values().filter(|peer| !peer.is_down) {
        down.remove(&peer.vtep);
    }
    if down.is_empty() {
        return BTreeSet::new();
    }

    networks
        .into_iter()
        .flat_map(|vips| vips.keys())
        .filter(|endpoint| down.contains(&endpoint.vtep))
        .map(|endpoint| endpoint.ip)
        .collect()
}
