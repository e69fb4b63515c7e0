//! The description of the cluster, and the tables that follow from it.
//!
//! ```text
//!   hosts, networks, workloads ───────────────────────▶ Topology   built again after a change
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
mod peers;
mod replace;
mod taps;
mod topology;
mod workloads;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use claims::Claims;
pub use error::{Refusal, ReplaceError, Resource, UpdateError};
use namespaces::SharedNamespace;
use network_state::NetworkState;
use workloads::AttachedWorkload;

use crate::{
    Description, Host, HostId, NetNs, Network, NetworkId, ObjectId, Peer, PortKey, Service,
    ServiceId, WorkloadId,
    kernel::{routing_mesh, tap::Pins},
    model::{gateway::GatewayAddresses, tables::Ports, underlay::ProbeResults},
};

/// The description of the cluster, as far as this host needs it.
///
/// [`DataPlane::update`](crate::DataPlane::update) changes it. Each `set_` method adds or replaces
/// one object, and does nothing if the object is equal to the present one. Removing an unknown
/// object does nothing. The cost of a change of an endpoint or a service depends on the size of
/// that service, not on the size of the cluster.
///
/// An object that is invalid on its own is rejected. Objects that contradict each other are accepted,
/// because the next update may resolve that, and are [reported](crate::FailedObject::Description)
/// for as long as it lasts. That applies to a [`Resource`] with two owners, to a workload that
/// differs from its own endpoint, to a VIP or ingress address that is not a valid address of its
/// network, and to addresses that a later change of the subnets has made invalid.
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
    /// The last owners of addresses that nobody has now.
    former_peers: BTreeMap<IpAddr, Peer>,
    /// The last owners of host ports that have been closed.
    former_host_ports: BTreeMap<PortKey, Peer>,
    gateway: GatewayAddresses,
    host_netns: Arc<NetNs>,
    /// Where an earlier data plane may have left the routers of virtual machines.
    pub(crate) pins: Option<Pins>,
    /// The backends of the published ports.
    ports: Ports,
    /// Ports whose entry in `ports` is out of date until the end of the update.
    changed_ports: BTreeSet<PortKey>,
    /// Whether the aliases of stacks are out of date until the end of the update.
    has_changed_stacks: bool,
    /// Increases with each change that can affect the topology.
    topology_version: u64,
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
            host_netns: Arc::new(host_netns),
            pins: None,
            ports: Ports::default(),
            changed_ports: BTreeSet::new(),
            has_changed_stacks: false,
            topology_version: 0,
        }
    }

    /// Sets the UDP port of VXLAN, which is the same on all hosts. The default is 4789. The next
    /// port is used too, but only inside of this host.
    pub fn set_vxlan_port(&mut self, port: u16) {
        if self.vxlan_port != port {
            self.vxlan_port = port;
            self.topology_version += 1;
        }
    }

    /// Sets the TCP and UDP ports of your control plane. Workloads reach them on no host. The port
    /// of VXLAN is always closed for them.
    pub fn set_control_ports(&mut self, ports: impl IntoIterator<Item = PortKey>) {
        let ports = ports.into_iter().collect();
        if self.control_ports != ports {
            self.control_ports = ports;
            self.topology_version += 1;
        }
    }

    /// Describes a host. This host needs a description, too.
    pub fn set_host(&mut self, id: impl Into<HostId>, host: Host) {
        let id = id.into();
        let present = self.hosts.get(&id);
        if present == Some(&host) {
            return;
        }

        // The FDB entries of its endpoints contain the VTEP.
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
        self.topology_version += 1;
    }

    /// Removes a host and its endpoints.
    pub fn remove_host(&mut self, id: impl Into<HostId>) {
        let id = id.into();
        if let Some(host) = self.hosts.get(&id) {
            self.claims
                .remove(&ObjectId::Host(id.clone()), self.claims.of_host(host));
            self.take_endpoints(self.endpoints_of_host(&id));
            self.hosts.remove(&id);
            self.topology_version += 1;
        }
    }

    /// The described hosts.
    pub fn hosts(&self) -> impl Iterator<Item = (&HostId, &Host)> {
        self.hosts.iter()
    }

    /// Describes a network. Its devices are created even if it has no local workload.
    ///
    /// # Errors
    ///
    /// Another network has the VNI or is the ingress network; the subnet of an ingress network
    /// is not usable.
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

        // Only endpoints of the ingress network have published ports, and only others have VIPs.
        let has_other_kind = present.is_some_and(|present| present.kind != network.kind);
        let mut changed = Vec::new();
        if has_other_kind {
            changed = self.take_endpoints(self.endpoints_of_network(&id));
        }

        match self.networks.get_mut(&id) {
            Some(state) => state.set_network(&id, network),
            None => {
                let state = NetworkState::new(&id, network, &self.this_host);
                self.networks.insert(id, state);
                self.has_changed_stacks = true;
            }
        }

        if has_other_kind {
            self.name_interfaces_again();
        }
        self.insert_endpoints(changed);
        self.topology_version += 1;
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

        let mut others = self.networks().filter(|(other, _)| *other != id);
        match others.find(|(_, other)| other.is_ingress()) {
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

        self.take_endpoints(self.endpoints_of_network(&id));
        for (workload, attached) in &mut self.workloads {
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
        self.topology_version += 1;
    }

    /// The described networks.
    pub fn networks(&self) -> impl Iterator<Item = (&NetworkId, &Network)> {
        self.networks.iter().map(|(id, state)| (id, &state.network))
    }

    /// Describes a service. It may name networks that this host does not know.
    ///
    /// If several services have the same VIP or published port, that is reported, and one of them gets
    /// all of its connections: the one with the lowest id among those with a ready member.
    pub fn set_service(&mut self, id: impl Into<ServiceId>, service: Service) {
        let id = id.into();
        let present = self.services.get(&id);
        if present.is_some_and(|present| present.service == service) {
            return;
        }

        // The tables contain a copy of the service's names, VIPs and ports for each member.
        let members = self.take_service(&id);
        self.note_service_change(&id, &service);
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
            self.claims.remove(
                &ObjectId::Service(id.clone()),
                claims::of_service(&state.service),
            );
        }
        members
    }

    /// Records what a service affects besides its members, when it is added or removed.
    fn note_service_change(&mut self, id: &ServiceId, service: &Service) {
        self.has_changed_stacks |= service.stack.is_some();

        // The name of a local workload's service decides which published ports it may use.
        let is_local = self
            .workloads()
            .any(|(_, it)| it.service.as_ref() == Some(id));
        if service.publish_on.is_some() || !service.access.is_open() || is_local {
            self.topology_version += 1;
        }
    }

    /// Sets what the probes have found. Returns whether it differs.
    pub(crate) fn set_path(&mut self, path: ProbeResults) -> bool {
        if self.path == path {
            return false;
        }

        self.path = path;
        self.topology_version += 1;
        true
    }

    /// Changes whenever [`topology`](Self::topology) may return something else.
    pub(crate) const fn topology_version(&self) -> u64 {
        self.topology_version
    }
}

#[cfg(test)]
mod tests;
