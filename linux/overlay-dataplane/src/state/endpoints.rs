//! Adds endpoints to the tables and removes them. Each change touches only the entries of its own
//! endpoint and service.

use std::{mem, net::IpAddr, sync::Arc};

use overlay_lb::swarm;
use overlay_linux::link::RemoteEndpoint;

use super::{EndpointKey, State, UpdateError, claims};
use crate::{
    Endpoint, HostId, Interface, NetworkId, ObjectId, Peer, PolicyClient, PortKey, Service,
    WorkloadId,
    kernel::{multicast, routing_mesh},
    model::tables::{Member, Tables},
};

impl State {
    /// Adds or replaces a workload's endpoint in the network given by `endpoint.interface`.
    ///
    /// # Errors
    ///
    /// Fails if:
    ///
    /// - the host, network or service has not been described
    /// - an address is outside the network's subnets, or is a network or broadcast address
    /// - the MAC address is not unicast
    pub fn set_endpoint(
        &mut self,
        workload: impl Into<WorkloadId>,
        endpoint: Endpoint,
    ) -> Result<(), UpdateError> {
        let workload = workload.into();
        if self.endpoint(&workload, &endpoint.interface.network) == Some(&endpoint) {
            return Ok(());
        }

        self.check_interface(&endpoint.interface)?;
        if !self.hosts.contains_key(&endpoint.host) {
            let host = endpoint.host;
            return Err(UpdateError::UnknownHost { host });
        }
        if let Some(service) = &endpoint.service
            && !self.services.contains_key(service)
        {
            let service = service.clone();
            return Err(UpdateError::UnknownService { service });
        }

        self.remove_endpoint(&workload, &endpoint.interface.network);
        self.insert_endpoint(workload, endpoint);
        Ok(())
    }

    /// Removes a workload's endpoint from a network. Its UDP flows move to other members of the
    /// service. TCP connections through VIPs and published ports are reset when they are next used, so
    /// let the endpoint [drain](crate::Phase::Draining) until its workload has ended.
    pub fn remove_endpoint(
        &mut self,
        workload: impl Into<WorkloadId>,
        network: impl Into<NetworkId>,
    ) {
        self.take_endpoint(&EndpointKey {
            network: network.into(),
            workload: workload.into(),
        });
    }

    /// The endpoint of a workload in a network.
    #[must_use]
    pub fn endpoint(
        &self,
        workload: impl Into<WorkloadId>,
        network: impl Into<NetworkId>,
    ) -> Option<&Endpoint> {
        let network = self.networks.get(&network.into())?;
        network.endpoints.get(&workload.into())
    }

    /// All endpoints, by network and workload.
    pub fn endpoints(&self) -> impl Iterator<Item = (&WorkloadId, &Endpoint)> {
        self.networks.values().flat_map(|state| &state.endpoints)
    }

    /// Whether any FDB entry, DNS name, VIP or policy in the network still refers to `addr`.
    ///
    /// Once this returns `false` and a subsequent [`sync`](crate::DataPlane::sync) succeeds, this
    /// host sends nothing new to the address. It is safe to reuse when that is true on every host.
    #[must_use]
    pub fn uses_address(&self, network: impl Into<NetworkId>, addr: IpAddr) -> bool {
        let network = self.networks.get(&network.into());
        network.is_some_and(|network| network.uses_address(addr))
    }

    pub(super) fn check_interface(&self, interface: &Interface) -> Result<(), UpdateError> {
        let Some(state) = self.networks.get(&interface.network) else {
            let network = interface.network.clone();
            return Err(UpdateError::UnknownNetwork { network });
        };

        for &addr in &interface.addresses {
            state.check_address(&interface.network, addr)?;
        }
        if !interface.mac.is_unicast() {
            return Err(UpdateError::InvalidMac { mac: interface.mac });
        }

        Ok(())
    }

    /// Scans all endpoints. Hosts rarely move or leave, so an index would not pay off.
    pub(super) fn endpoints_of_host(&self, host: &HostId) -> Vec<EndpointKey> {
        self.endpoints()
            .filter(|(_, endpoint)| endpoint.host == *host)
            .map(|(workload, endpoint)| EndpointKey::new(workload, endpoint))
            .collect()
    }

    pub(super) fn endpoints_of_network(&self, network: &NetworkId) -> Vec<EndpointKey> {
        let Some(state) = self.networks.get(network) else {
            return Vec::new();
        };

        state
            .endpoints
            .iter()
            .map(|(workload, endpoint)| EndpointKey::new(workload, endpoint))
            .collect()
    }

    /// Removes and returns endpoints. Call this before changing their host, network or service,
    /// because the table entries to remove are computed from the old values.
    pub(super) fn take_endpoints(&mut self, keys: Vec<EndpointKey>) -> Vec<(WorkloadId, Endpoint)> {
        let mut taken = Vec::new();
        for key in keys {
            if let Some(endpoint) = self.take_endpoint(&key) {
                taken.push((key.workload, endpoint));
            }
        }
        taken
    }

    /// Adds the endpoints of [`take_endpoints`](Self::take_endpoints) again.
    pub(super) fn insert_endpoints(&mut self, endpoints: Vec<(WorkloadId, Endpoint)>) {
        for (workload, endpoint) in endpoints {
            self.insert_endpoint(workload, endpoint);
        }
    }

    fn take_endpoint(&mut self, key: &EndpointKey) -> Option<Endpoint> {
        let network = self.networks.get_mut(&key.network)?;
        let endpoint = network.endpoints.remove(&key.workload)?;
        self.changed_networks.insert(key.network.clone());

        // Only note the affected ports and VIPs here. `finish_update` recomputes each of them once,
        // however many endpoints the update has changed.
        if let Some(backend) = network.view.remove(key.workload.as_str()) {
            self.changed_ports.extend(port_keys(&backend));
            network.changed_vips.extend(backend.vips);
        }
        self.set_remote_entries(&key.workload, &endpoint, false);
        self.set_member_entries(&key.workload, &endpoint, false);

        let owner = ObjectId::Endpoint(key.workload.clone());
        self.claims
            .remove(&owner, claims::of_interface(&endpoint.interface));

        if let Some(service) = &endpoint.service
            && let Some(state) = self.services.get_mut(service)
        {
            state.members.remove(key);
        }

        Some(endpoint)
    }

    fn insert_endpoint(&mut self, workload: WorkloadId, endpoint: Endpoint) {
        self.set_remote_entries(&workload, &endpoint, true);
        self.set_member_entries(&workload, &endpoint, true);
        let Some(network) = self.networks.get_mut(&endpoint.interface.network) else {
            return;
        };

        let owner = ObjectId::Endpoint(workload.clone());
        self.claims
            .add(&owner, claims::of_interface(&endpoint.interface));

        let mut backend = backend(&workload, &endpoint);
        if let Some(id) = &endpoint.service
            && let Some(state) = self.services.get_mut(id)
        {
            state.members.insert(EndpointKey::new(&workload, &endpoint));

            if !endpoint.is_unlisted {
                backend.service_id = id.to_string();
                add_service(&mut backend, &state.service, &endpoint.interface.network);

                if network.network.is_ingress() {
                    backend.ports.clone_from(&state.service.ports);
                }
            }
        }

        self.changed_networks
            .insert(endpoint.interface.network.clone());
        self.changed_ports.extend(port_keys(&backend));
        network.changed_vips.extend(&backend.vips);

        network.view.insert(backend);
        network.endpoints.insert(workload, endpoint);
    }

    /// Adds or removes the FDB and neighbour entries of an endpoint on another host.
    fn set_remote_entries(&mut self, workload: &WorkloadId, endpoint: &Endpoint, is_present: bool) {
        if endpoint.host == self.this_host {
            return;
        }
        let Some(host) = self.hosts.get(&endpoint.host) else {
            return;
        };
        let Some(network) = self.networks.get_mut(&endpoint.interface.network) else {
            return;
        };

        if !mem::replace(&mut network.needs_tunnel, true) {
            self.versions
                .change_network(&endpoint.interface.network, true);
        }

        let Interface { addresses, mac, .. } = &endpoint.interface;
        let mac = if network.network.is_ingress() {
            routing_mesh::request_mac(workload, *mac)
        } else {
            *mac
        };

        for ip in multicast::with_link_local(addresses.iter().copied(), mac) {
            if ip.is_ipv6() && !self.has_ipv6 {
                continue;
            }
            let entry = RemoteEndpoint {
                ip,
                mac,
                vtep: host.vtep,
            };
            network.set_remote(entry, is_present);
        }
    }

    /// Adds or removes the entries by which policies and counters recognise an endpoint.
    fn set_member_entries(&mut self, workload: &WorkloadId, endpoint: &Endpoint, is_present: bool) {
        let Interface {
            network,
            addresses,
            mac,
        } = &endpoint.interface;
        let network = self.networks.get_mut(network);
        let Some(network) = network.filter(|state| !state.network.is_ingress()) else {
            return;
        };

        let service = endpoint
            .service
            .as_ref()
            .and_then(|id| self.services.get(id));
        let client = match service {
            Some(state) => state.service.as_client(),
            None if endpoint.is_for_host => PolicyClient::Host,
            None => PolicyClient::Standalone,
        };
        let member = Arc::new(Member {
            peer: Peer::of(workload, endpoint.service.as_ref()),
            service_name: Some(client.name().to_owned()),
        });
        for ip in multicast::with_link_local(addresses.iter().copied(), *mac) {
            network
                .members
                .set((ip, *mac), is_present.then(|| Arc::clone(&member)));
        }

        for &addr in addresses {
            if is_present {
                self.former_peers.remove(&addr);
            } else {
                self.remember_peer(addr, member.peer.clone());
            }
        }
    }

    /// Recomputes the table entries that an update has invalidated, once each however often they
    /// changed.
    pub(crate) fn finish_update(&mut self) {
        let mut ingress = self.claims.ingress().cloned();
        for id in mem::take(&mut self.changed_networks) {
            if let Some(state) = self.networks.get_mut(&id) {
                if !self.has_ipv6 {
                    state.changed_vips.retain(IpAddr::is_ipv4);
                }
                state.update_vips();
            }
            self.update_tables_of(&id);

            let is_ingress = self
                .networks
                .get(&id)
                .is_some_and(|state| state.network.is_ingress());
            if is_ingress || ingress.as_ref() == Some(&id) {
                let mut networks = self.networks();
                ingress =
                    networks.find_map(|(id, network)| network.is_ingress().then(|| id.clone()));
            }
        }

        let state = ingress.as_ref().and_then(|id| self.networks.get(id));
        for port in mem::take(&mut self.changed_ports) {
            let table = state.and_then(|state| state.view.port_table(port));
            self.tables.ports.set(port, table.map(Arc::new));
        }

        self.find_contradictions(ingress);
    }

    fn update_tables_of(&mut self, id: &NetworkId) {
        let state = self.networks.get(id);
        let overlay = state.filter(|state| !state.network.is_ingress());

        let tables = &mut self.tables;
        tables
            .remote
            .set(id.clone(), state.map(|state| state.remote.clone()));
        tables
            .vips
            .set(id.clone(), overlay.map(|state| state.vips.clone()));
        tables
            .members
            .set(id.clone(), overlay.map(|state| state.members.clone()));
        tables
            .flood_lists
            .set(id.clone(), overlay.map(|state| state.flood_list.clone()));
    }

    /// A snapshot of the tables as of the last update. It is cheap, because they are copy-on-write.
    pub(crate) fn tables(&self) -> Tables {
        self.tables.clone()
    }
}

impl EndpointKey {
    fn new(workload: &WorkloadId, endpoint: &Endpoint) -> Self {
        Self {
            network: endpoint.interface.network.clone(),
            workload: workload.clone(),
        }
    }
}

/// The endpoint as the load balancer and DNS need it, without its service.
fn backend(workload: &WorkloadId, endpoint: &Endpoint) -> swarm::Endpoint {
    let name = endpoint.name.as_deref().unwrap_or(workload.as_str());

    let mut backend =
        swarm::Endpoint::new(workload.as_str(), endpoint.host.as_str(), endpoint.phase);
    backend.container_name = name.to_owned();
    backend.is_suspected = endpoint.is_suspected;
    backend.addresses.clone_from(&endpoint.interface.addresses);
    backend.aliases.clone_from(&endpoint.aliases);
    backend.hostnames.clone_from(&endpoint.hostnames);
    backend
}

fn add_service(backend: &mut swarm::Endpoint, service: &Service, network: &NetworkId) {
    backend.service_name.clone_from(&service.name);
    backend.stack.clone_from(&service.stack);
    backend.policy = service.policy;
    backend.is_service_removed = service.is_removed;
    backend.named_ports.clone_from(&service.named_ports);

    if let Some(vips) = service.vips.get(network) {
        backend.vips.clone_from(vips);
    }
    if let Some(aliases) = service.aliases.get(network) {
        backend.aliases.extend_from_slice(aliases);
    }
}

fn port_keys(backend: &swarm::Endpoint) -> impl Iterator<Item = PortKey> {
    backend.ports.iter().map(swarm::PublishedPort::key)
}
