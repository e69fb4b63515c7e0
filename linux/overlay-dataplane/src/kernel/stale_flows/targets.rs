//! Computes the DNAT targets that are valid in a given state.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

use overlay_linux::link::IpVersion;

use crate::{
    NetworkId, PortKey,
    kernel::routing_mesh::{self, Destinations, workload_of_mesh_addr},
    model::{
        tables::{self, Ports, RemoteEndpoints},
        topology::{DesiredState, LocalInterface, LocalNamespace},
    },
};

/// The DNAT targets of the published ports.
pub(super) struct PortTargets<'s> {
    of_services: &'s Ports,
    destinations: Vec<Destinations<'s>>,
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
            destinations: routing_mesh::destinations(topology).collect(),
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

/// Tells which DNAT targets have ended, so that nobody is left to close their connections.
pub(super) struct EndedTargets<'s> {
    state: &'s DesiredState,
    // Most searches find no entry with DNAT, so these are only collected on demand.
    on_down_hosts: OnceCell<BTreeSet<IpAddr>>,
    local: OnceCell<BTreeSet<IpAddr>>,
}

impl<'s> EndedTargets<'s> {
    pub(super) const fn new(state: &'s DesiredState) -> Self {
        Self {
            state,
            on_down_hosts: OnceCell::new(),
            local: OnceCell::new(),
        }
    }

    /// Whether a local workload has this address, on the gateway bridge or in an overlay network.
    fn is_local(&self, addr: IpAddr) -> bool {
        let topology = &self.state.topology;
        let local = self.local.get_or_init(|| {
            let mut local = BTreeSet::new();
            for workload in topology.workloads.values() {
                for version in [IpVersion::V4, IpVersion::V6] {
                    local.insert(topology.gateway_addr(workload, version));
                }
                local.extend(workload.interfaces.iter().flat_map(LocalInterface::ips));
            }
            local
        });
        local.contains(&addr)
    }

    /// Whether `target` is a gateway address or a mesh address whose workload has ended.
    pub(super) fn contains_port_target(&self, target: IpAddr) -> bool {
        let topology = &self.state.topology;
        let subnet = topology.gateway.own(IpVersion::of(target));
        if subnet.contains(&target) {
            // Other programs' rules lead to the gateway's own address, as `REDIRECT` does, or to real hosts
            // in the same range.
            let real_network = topology.underlay.networks.find_overlap(target.into());
            let is_foreign = target == subnet.addr() || real_network.is_some();
            return !is_foreign && !self.is_local(target);
        }

        topology.ingress.as_ref().is_some_and(|ingress| {
            workload_of_mesh_addr(ingress.address, target)
                .is_some_and(|workload| !self.is_remote(&ingress.id, workload.into()))
        })
    }

    /// Whether a namespace's rules may have translated `vip` to `target`, and its workload has ended. The VIP
    /// may have been removed, so any address of the network counts that is not the namespace's own.
    pub(super) fn contains_backend(
        &self,
        namespace: &LocalNamespace,
        vip: IpAddr,
        target: IpAddr,
    ) -> bool {
        let mut networks = namespace
            .interfaces()
            .filter(|interface| is_on_link(interface, vip) && is_on_link(interface, target))
            .map(|interface| &interface.network)
            .peekable();

        networks.peek().is_some()
            && !self.is_local(vip)
            && !self.is_local(target)
            && networks.all(|network| !self.is_remote(network, target))
    }

    /// Whether the address belongs to an endpoint on another host that is up.
    fn is_remote(&self, network: &NetworkId, addr: IpAddr) -> bool {
        let remote = self.state.tables.remote.get(network);
        remote.is_some_and(|remote| tables::remote_with_ip(remote, addr).next().is_some())
            && !self
                .on_down_hosts
                .get_or_init(|| {
                    endpoints_on_down_hosts(self.state, self.state.tables.remote.values())
                })
                .contains(&addr)
    }
}

fn is_on_link(interface: &LocalInterface, addr: IpAddr) -> bool {
    interface.subnets().any(|subnet| subnet.contains(&addr))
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
