//! The validated description of the cluster, and the tables derived from it.
//!
//! ```text
//!   hosts, networks, workloads ───────────────────────▶ Topology   changed by network and namespace
//!   endpoints + their host and service ─▶ View ─▶ VIPs, ports ─▶ Tables   changed entry by entry
//!                                           └───▶ DNS answers
//! ```

mod access;
mod claims;
mod dns;
mod endpoints;
mod error;
mod namespaces;
mod network_state;
mod own_names;
mod peers;
mod probes;
mod replace;
mod taps;
mod topology;
mod versions;
mod workloads;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

pub(crate) use access::check_bypass;
pub use access::check_policy;
use claims::Claims;
pub use error::{Refusal, ReplaceError, Resource, UpdateError};
use namespaces::SharedNamespace;
use network_state::NetworkState;
use probes::Announcements;
pub(crate) use topology::TopologyBuilder;
pub(crate) use versions::Versions;
use workloads::AttachedWorkload;

use crate::{
    Description, Host, HostId, NetNs, Network, NetworkId, ObjectId, Peer, PortKey, Service,
    ServiceId, WorkloadId,
    kernel::{routing_mesh, tap::Pins},
    model::{gateway::GatewayAddresses, tables::Tables, underlay::ProbeResults},
};

/// This host's view of the cluster, which you edit through
/// [`DataPlane::update`](crate::DataPlane::update).
///
/// Each `set_` method adds or replaces one object. Setting an unchanged object or removing an
/// unknown one is a no-op. Changing an endpoint or a service costs time in proportion to the size
/// of that service, not of the cluster. Adding a workload or a network leaves the others alone.
///
/// An object that is invalid on its own is rejected. Conflicts between objects are accepted,
/// because the next update may resolve them, and are [reported](crate::FailedObject::Description)
/// for as long as they last. The possible conflicts are:
///
/// - a [`Resource`] with two owners
/// - a workload that disagrees with its own endpoint
/// - a VIP or ingress address that is not valid in its network
/// - an address that became invalid when its network's subnets changed
#[derive(Debug)]
pub struct State {
    this_host: HostId,
    /// Whether the kernel supports IPv6. If not, IPv6 addresses are left out of all tables.
    has_ipv6: bool,
    vxlan_port: u16,
    path: ProbeResults,
    control_ports: BTreeSet<PortKey>,
    hosts: BTreeMap<HostId, Host>,
    networks: BTreeMap<NetworkId, NetworkState>,
    services: BTreeMap<ServiceId, ServiceState>,
    workloads: BTreeMap<WorkloadId, AttachedWorkload>,
    /// The namespaces of the workloads, by inode.
    namespaces: BTreeMap<u64, SharedNamespace>,
    claims: Claims,
    /// The most recent owners of released addresses.
    former_peers: BTreeMap<IpAddr, Peer>,
    /// The last owners and targets of host ports that have been closed.
    former_host_ports: BTreeMap<PortKey, (Peer, u16)>,
    gateway: GatewayAddresses,
    /// The addresses of all namespaces and workloads on the gateway bridge.
    bridge_addresses: BTreeSet<Ipv4Addr>,
    host_netns: Arc<NetNs>,
    /// Where an earlier data plane may have left the routers of virtual machines.
    pub(crate) pins: Option<Pins>,
    tables: Tables,
    /// Ports whose entry in `tables` is out of date until the end of the update.
    changed_ports: BTreeSet<PortKey>,
    /// Likewise for networks.
    changed_networks: BTreeSet<NetworkId>,
    probes: Announcements,
    /// Records each change that can affect the topology or a DNS server.
    versions: Versions,
}

/// A service with its members.
#[derive(Clone, Debug)]
struct ServiceState {
    service: Service,
    members: BTreeSet<EndpointKey>,
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct EndpointKey {
    network: NetworkId,
    workload: WorkloadId,
}

impl State {
    pub(crate) fn new(
        this_host: HostId,
        host_netns: NetNs,
        has_ipv6: bool,
        gateway: GatewayAddresses,
    ) -> Self {
        Self {
            this_host,
            has_ipv6,
            vxlan_port: Description::DEFAULT_VXLAN_PORT,
            path: ProbeResults::default(),
            control_ports: BTreeSet::new(),
            hosts: BTreeMap::new(),
            networks: BTreeMap::new(),
            services: BTreeMap::new(),
            workloads: BTreeMap::new(),
            namespaces: BTreeMap::new(),
            claims: Claims::default(),
            former_peers: BTreeMap::new(),
            former_host_ports: BTreeMap::new(),
            gateway,
            bridge_addresses: BTreeSet::new(),
            host_netns: Arc::new(host_netns),
            pins: None,
            tables: Tables::default(),
            changed_networks: BTreeSet::new(),
            changed_ports: BTreeSet::new(),
            probes: Announcements::default(),
            versions: Versions::default(),
        }
    }

    /// Sets the VXLAN UDP port, which must be the same on all hosts. The default is 4789. The data
    /// plane also binds the next port up, but only uses it within this host.
    pub fn set_vxlan_port(&mut self, port: u16) {
        if self.vxlan_port != port {
            self.vxlan_port = port;
            self.versions.change_host();
        }
    }

    /// Sets the TCP and UDP ports of your control plane, which workloads are then blocked from on
    /// every host. The VXLAN port is always blocked.
    pub fn set_control_ports(&mut self, ports: impl IntoIterator<Item = PortKey>) {
        let ports = ports.into_iter().collect();
        if self.control_ports != ports {
            self.control_ports = ports;
            self.versions.change_host();
        }
    }

    /// Adds or replaces a host. The local host must be described too.
    pub fn set_host(&mut self, id: impl Into<HostId>, host: Host) {
        let id = id.into();
        let present = self.hosts.get(&id);
        if present == Some(&host) {
            return;
        }

        // FDB entries contain the VTEP, so a host's endpoints have to be reinserted when it moves.
        let has_moved = present.is_some_and(|present| present.vtep != host.vtep);
        let mut moved = Vec::new();
        if has_moved {
            moved = self.take_endpoints(self.endpoints_of_host(&id));
        }

        let owner = ObjectId::Host(id.clone());
        self.claims.add(&owner, self.claims.of_host(&host));
        if let Some(previous) = self.hosts.insert(id, host) {
            self.claims.remove(&owner, self.claims.of_host(&previous));
        }
        self.insert_endpoints(moved);
        self.versions.change_host();
    }

    /// Removes a host and its endpoints.
    pub fn remove_host(&mut self, id: impl Into<HostId>) {
        let id = id.into();
        if let Some(host) = self.hosts.get(&id) {
            self.claims
                .remove(&ObjectId::Host(id.clone()), self.claims.of_host(host));
            self.take_endpoints(self.endpoints_of_host(&id));
            self.hosts.remove(&id);
            self.versions.change_host();
        }
    }

    /// The described hosts.
    pub fn hosts(&self) -> impl Iterator<Item = (&HostId, &Host)> {
        self.hosts.iter()
    }

    /// Adds or replaces a network. Its tunnel device is created with its first endpoint on another host, in
    /// any phase and even if it has no local workloads, and stays until the network is removed.
    ///
    /// # Errors
    ///
    /// Fails if the VNI is taken, if this would be a second ingress network, or if an ingress
    /// network's subnet is unsuitable.
    pub fn set_network(
        &mut self,
        id: impl Into<NetworkId>,
        network: Network,
    ) -> Result<(), UpdateError> {
        let id = id.into();
        self.check_vni(&id, &network)?;
        self.check_ingress(&id, &network)?;
        self.set_network_unchecked(id, network);
        Ok(())
    }

    fn set_network_unchecked(&mut self, id: NetworkId, network: Network) {
        let present = self.networks.get(&id).map(|state| &state.network);
        if present == Some(&network) {
            return;
        }

        let owner = ObjectId::Network(id.clone());
        self.claims
            .remove(&owner, present.map(claims::of_network).unwrap_or_default());
        self.claims.add(&owner, claims::of_network(&network));
        if present.is_none_or(|present| present.subnets != network.subnets) {
            self.claims.note_changed_subnets(&id);
        }

        // Ingress endpoints carry published ports while the others carry VIPs, so a change of kind
        // means reinserting them.
        let has_other_kind = present.is_some_and(|present| present.kind != network.kind);
        self.note_network_change(&id);
        let mut changed = Vec::new();
        if has_other_kind {
            changed = self.take_endpoints(self.endpoints_of_network(&id));
        }

        match self.networks.get_mut(&id) {
            Some(state) => state.set_network(&id, network),
            None => {
                let mut state = NetworkState::new(&id, network, &self.this_host);
                for (service_id, service) in self.services() {
                    state.add_service(&id, service_id, service);
                }
                self.networks.insert(id.clone(), state);
            }
        }

        if has_other_kind {
            self.name_interfaces_again();
        }
        self.insert_endpoints(changed);
        self.note_network_change(&id);
    }

    /// Records what depends on a network. Call this both before and after changing it.
    fn note_network_change(&mut self, id: &NetworkId) {
        let network = self.networks.get(id).map(|state| &state.network);
        self.changed_networks.insert(id.clone());
        self.versions.change_network(id, network.is_some());
        let Some(network) = network else {
            return;
        };

        // Probes and upstream DNS servers are treated differently if their address is in an overlay network.
        if network.is_ingress() || !self.probes.is_empty() {
            self.versions.change_host();
        }
        for AttachedWorkload {
            workload, netns, ..
        } in self.workloads.values()
        {
            let mut servers = workload.dns_servers.iter();
            if servers.any(|addr| network.with_prefix_len(*addr).is_some()) {
                self.versions.change_namespace(netns.inode(), true);
            }
        }

        for workload in self.claims.workloads_in(id) {
            if let Some(attached) = self.workloads.get(&workload) {
                self.versions.change_namespace(attached.netns.inode(), true);
            }
        }
    }

    fn check_vni(&self, id: &NetworkId, network: &Network) -> Result<(), UpdateError> {
        let vni = network.vni;
        match self.claims.owners(&Resource::Vni(vni)) {
            [ObjectId::Network(other)] if other != id => {
                let network = other.clone();
                Err(UpdateError::VniInUse { vni, network })
            }
            _ => Ok(()),
        }
    }

    fn check_ingress(&self, id: &NetworkId, network: &Network) -> Result<(), UpdateError> {
        if !network.is_ingress() {
            return Ok(());
        }
        if !routing_mesh::is_usable_ingress(&network.subnets) {
            return Err(UpdateError::IngressSubnet);
        }

        match self
            .networks()
            .filter(|(other, _)| *other != id)
            .find(|(_, other)| other.is_ingress())
        {
            Some((other, _)) => Err(UpdateError::SecondIngress {
                network: other.clone(),
            }),
            None => Ok(()),
        }
    }

    /// Removes a network and its endpoints. Workloads lose their interfaces in it.
    pub fn remove_network(&mut self, id: impl Into<NetworkId>) {
        let id = id.into();
        let Some(state) = self.networks.get(&id) else {
            return;
        };
        self.claims.remove(
            &ObjectId::Network(id.clone()),
            claims::of_network(&state.network),
        );
        self.claims.note_changed_subnets(&id);

        self.note_network_change(&id);
        self.take_endpoints(self.endpoints_of_network(&id));
        for workload in self.claims.workloads_in(&id) {
            let Some(attached) = self.workloads.get_mut(&workload) else {
                continue;
            };
            let interfaces = &mut attached.workload.interfaces;
            for lost in interfaces.extract_if(.., |interface| interface.network == id) {
                self.claims.remove(
                    &ObjectId::Workload(workload.clone()),
                    claims::of_interface(&lost),
                );
            }
            attached.devices.retain(|device| device.network != id);
        }

        self.networks.remove(&id);
        self.note_network_change(&id);
    }

    /// The described networks.
    pub fn networks(&self) -> impl Iterator<Item = (&NetworkId, &Network)> {
        self.networks.iter().map(|(id, state)| (id, &state.network))
    }

    /// Adds or replaces a service. It may refer to networks that are not described on this host.
    ///
    /// If several services have the same VIP or published port, the conflict is reported, and all
    /// connections go to the service with the lowest id that has a ready member.
    pub fn set_service(&mut self, id: impl Into<ServiceId>, service: Service) {
        let id = id.into();
        let present = self.services.get(&id);
        if present.is_some_and(|present| present.service == service) {
            return;
        }

        // Each member holds a copy of the service's names, VIPs and ports, so reinsert them all.
        let members = self.take_service(&id);
        self.note_service_change(&id, &service);
        for network in service.networks() {
            if let Some(state) = self.networks.get_mut(network) {
                state.add_service(network, &id, &service);
            }
        }
        self.claims
            .add(&ObjectId::Service(id.clone()), claims::of_service(&service));

        let state = ServiceState {
            service,
            members: BTreeSet::new(),
        };
        self.services.insert(id, state);
        self.insert_endpoints(members);
    }

    /// Removes a service and the endpoints that are its members.
    pub fn remove_service(&mut self, id: impl Into<ServiceId>) {
        self.take_service(&id.into());
    }

    /// The described services.
    pub fn services(&self) -> impl Iterator<Item = (&ServiceId, &Service)> {
        self.services.iter().map(|(id, state)| (id, &state.service))
    }

    /// Removes a service. Returns its members.
    fn take_service(&mut self, id: &ServiceId) -> Vec<(WorkloadId, crate::Endpoint)> {
        let Some(state) = self.services.get(id) else {
            return Vec::new();
        };
        let members = self.take_endpoints(state.members.iter().cloned().collect());

        if let Some(state) = self.services.remove(id) {
            self.note_service_change(id, &state.service);
            for network in state.service.networks() {
                if let Some(network) = self.networks.get_mut(network) {
                    network.remove_service(id);
                }
            }
            self.claims.remove(
                &ObjectId::Service(id.clone()),
                claims::of_service(&state.service),
            );
        }
        members
    }

    /// Records what a service affects besides its members, when it is added or removed.
    fn note_service_change(&mut self, id: &ServiceId, service: &Service) {
        for network in service.networks() {
            self.changed_networks.insert(network.clone());
        }

        // The name of a local workload's service decides which published ports it may use.
        let is_local = self
            .workloads()
            .any(|(_, workload)| workload.service.as_ref() == Some(id));
        if !service.ports.is_empty()
            || !service.access.is_open()
            || is_local
            || self.is_in_listed_group(service)
        {
            self.versions.change_host();
        }
    }

    /// Stores the probe results and returns whether they changed.
    pub(crate) fn set_path(&mut self, path: ProbeResults) -> bool {
        if self.path == path {
            return false;
        }

        self.path = path;
        self.versions.change_host();
        true
    }

    pub(crate) const fn versions(&self) -> &Versions {
        &self.versions
    }
}

#[cfg(test)]
mod tests;
