//! Maps the addresses and ports in the kernel's connection counters back to services and workloads.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
};

use super::{State, workloads::AttachedWorkload};
use crate::{
    NetworkId, Peer, PortKey, Workload, WorkloadId,
    model::{tables, topology::LocalNamespace},
};

impl State {
    /// Whether the host with this VTEP has an endpoint in a network.
    pub(crate) fn has_endpoint_at(&self, network: &NetworkId, vtep: IpAddr) -> bool {
        self.networks
            .get(network)
            .is_some_and(|state| state.flood_list.get(&vtep).is_some())
    }

    /// Some addresses of a network's endpoints behind a VTEP, each with a port that it is known to serve.
    pub(crate) fn servers_at(
        &self,
        network: &NetworkId,
        vtep: IpAddr,
    ) -> Vec<(IpAddr, Option<u16>)> {
        // This runs periodically, so its cost must not grow with the network.
        const MAX_ENDPOINTS: usize = 128;

        let endpoints = self
            .networks
            .get(network)
            .into_iter()
            .flat_map(|state| state.endpoints.values());
        let mut servers = Vec::new();
        for endpoint in endpoints.take(MAX_ENDPOINTS) {
            let host = self.hosts.get(&endpoint.host);
            if host.is_none_or(|host| host.vtep != vtep) {
                continue;
            }

            let service = endpoint
                .service
                .as_ref()
                .and_then(|id| self.services.get(id));
            let port = service
                .and_then(|state| state.service.ports.first())
                .map(|port| port.target);
            for addr in &endpoint.interface.addresses {
                servers.push((*addr, port));
            }
        }
        servers
    }

    /// The workload with this address in one of the networks of a local namespace. The owners in
    /// `released` come first, because the description can be ahead of the kernel.
    pub(crate) fn peer_in_networks_of(
        &self,
        namespace: &LocalNamespace,
        addr: IpAddr,
        released: &BTreeMap<(NetworkId, IpAddr), Peer>,
    ) -> Option<Peer> {
        for workload in &namespace.workloads {
            for interface in &workload.interfaces {
                if let Some(peer) = released.get(&(interface.network.clone(), addr)) {
                    return Some(peer.clone());
                }
                if interface.ips().any(|own| own == addr) {
                    return Some(workload.peer.clone());
                }
                if let Some(network) = self.networks.get(&interface.network)
                    && let Some((_, member)) =
                        tables::members_with_ip(&network.members, addr).next()
                {
                    return Some(member.peer.clone());
                }
            }
        }
        None
    }

    /// The last workload that had an address which is now free.
    pub(crate) fn former_peer(&self, addr: IpAddr) -> Option<Peer> {
        self.former_peers.get(&addr).cloned()
    }

    /// The local workload with this address on the gateway bridge, or the last one that had it.
    pub(crate) fn peer_on_bridge(&self, addr: IpAddr) -> Option<Peer> {
        // An IPv6 address on the bridge has the workload's IPv4 address in its low 32 bits.
        let addr = match addr {
            IpAddr::V4(addr) => addr,
            IpAddr::V6(addr) => {
                let [.., a, b, c, d] = addr.octets();
                Ipv4Addr::new(a, b, c, d)
            }
        };

        match self
            .namespaces
            .iter()
            .find(|(_, namespace)| namespace.bridge_addr == addr)
        {
            Some((inode, _)) => {
                let (id, attached) = self.members(*inode).next()?;
                Some(peer_of(id, &attached.workload))
            }
            None => self.former_peers.get(&addr.into()).cloned(),
        }
    }

    /// The server behind a published port or host port, and its target port.
    pub(crate) fn peer_at_port(&self, port: PortKey) -> Option<(Peer, u16)> {
        if let Some(table) = self.tables.ports.get(&port) {
            let (id, state) = self.services.get_key_value(table.service.as_str())?;
            let published = state
                .service
                .ports
                .iter()
                .find(|published| published.key() == port)?;
            return Some((Peer::Service(id.clone()), published.target));
        }

        self.workloads().find_map(|(id, workload)| {
            let published = workload
                .host_ports
                .iter()
                .find(|published| published.key() == port)?;
            Some((peer_of(id, workload), published.target))
        })
    }

    /// Who serves a published port, or served it last. A port is closed for a moment while its only
    /// task is replaced, which must not lose the connections counted until then.
    pub(crate) fn last_peer_at_port(&self, port: PortKey) -> Option<(Peer, u16)> {
        if let Some(current) = self.peer_at_port(port) {
            return Some(current);
        }

        for (id, service) in self.services() {
            if let Some(published) = service
                .ports
                .iter()
                .find(|published| published.key() == port)
            {
                return Some((Peer::Service(id.clone()), published.target));
            }
        }
        self.former_host_ports.get(&port).cloned()
    }

    /// Remembers who owned a released address, because a short-lived job may be gone before its
    /// connection counters are read.
    pub(super) fn remember_peer(&mut self, addr: IpAddr, peer: Peer) {
        if self.former_peers.len() >= MAX_FORMER_PEERS {
            self.former_peers.pop_first();
        }
        self.former_peers.insert(addr, peer);
    }

    pub(super) fn remember_workload(&mut self, id: &WorkloadId, removed: &AttachedWorkload) {
        let peer = peer_of(id, &removed.workload);
        for port in &removed.workload.host_ports {
            if self.former_host_ports.len() >= MAX_FORMER_PEERS {
                self.former_host_ports.pop_first();
            }
            self.former_host_ports
                .insert(port.key(), (peer.clone(), port.target));
        }
        self.remember_peer(removed.bridge_addr.into(), peer);
    }
}

fn peer_of(id: &WorkloadId, workload: &Workload) -> Peer {
    Peer::of(id, workload.service.as_ref())
}

const MAX_FORMER_PEERS: usize = 1024;
