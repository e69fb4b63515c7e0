//! The workloads of this host.

use std::{
    collections::{BTreeMap, BTreeSet},
    io, mem,
    net::Ipv4Addr,
    sync::Arc,
};

use super::{State, UpdateError, check_bypass, claims};
use crate::{
    HostAccess, LinkName, NetNs, NetworkId, NetworkKind, ObjectId, PublishedPort, Workload,
    WorkloadId, WorkloadKind,
    kernel::namespace::{self, Inventory},
    model::{
        gateway::GatewayBridge,
        link_names::{MAX_INTERFACES, interface_name},
        topology::LocalTap,
    },
};

/// A workload with what the data plane has allocated for it.
#[derive(Clone, Debug)]
pub(super) struct AttachedWorkload {
    pub(super) workload: Workload,
    /// Its own namespace, or the router of a virtual machine.
    pub(super) netns: Arc<NetNs>,
    pub(super) tap: Option<LocalTap>,
    /// Its address on the gateway bridge.
    pub(super) bridge_addr: Ipv4Addr,
    /// In the order of its interfaces. The ingress network has none.
    pub(super) devices: Vec<Device>,
}

/// The device of a workload in an overlay network.
#[derive(Clone, Debug)]
pub(super) struct Device {
    pub(super) network: NetworkId,
    pub(super) name: LinkName,
}

impl State {
    /// Adds or replaces a local workload. Its process can be started once the next
    /// [`sync`](crate::DataPlane::sync) succeeds.
    ///
    /// The first call for a namespace brings its loopback device up. A namespace that a previous
    /// data plane connected keeps its devices, addresses and connections.
    ///
    /// # Errors
    ///
    /// Fails if:
    ///
    /// - a network has not been described, or the namespace is already in it
    /// - an address is outside its network's subnets
    /// - an interface name or host port is taken
    /// - the namespace is the host's, or cannot be configured
    /// - the workload is new, and its namespace has more than about 1,000 links or 13,000 addresses
    /// - the workload is new, and its policy [cannot be enforced](crate::check_policy)
    /// - the gateway bridge has no free address or port
    /// - a TAP device is missing, in use or unsuitable
    /// - the process is close to its open-file limit
    pub fn set_workload(
        &mut self,
        id: impl Into<WorkloadId>,
        workload: Workload,
    ) -> Result<(), UpdateError> {
        self.attach(id.into(), workload, |netns, inventory| {
            namespace::prepare(netns, inventory)
        })
    }

    /// Implements `set_workload`. Calls `prepare` if the workload passes all checks and is the
    /// first in its namespace.
    pub(super) fn attach(
        &mut self,
        id: WorkloadId,
        workload: Workload,
        prepare: impl FnOnce(&Arc<NetNs>, &Inventory) -> io::Result<()>,
    ) -> Result<(), UpdateError> {
        let present = self.workloads.get(&id);
        if present.is_some_and(|present| present.workload == workload) {
            return Ok(());
        }

        self.check_workload(&workload)?;
        self.check_host_ports(&id, &workload)?;
        if present.is_none() {
            self.check_spare_descriptors()?;
        }

        let (netns, tap) = match &workload.kind {
            WorkloadKind::Namespace(netns) => (Arc::clone(netns), None),
            WorkloadKind::Tap { device, netns } => {
                let (router, tap) = self.router_of(&id, &workload, device, netns.as_ref())?;
                (router, Some(tap))
            }
        };

        // The namespace may not be empty: a previous data plane may have connected it, or another
        // program may have links in it. Names and addresses are chosen to fit what is there.
        let inode = netns.inode();
        self.check_bridge_ports(&id, inode, &workload)?;
        let devices = self.devices(&workload);
        let inventory = self.inventory(&netns, &workload, &devices)?;
        let gateway_interface = self.gateway_interface(&id, inode, &workload, &devices, &inventory);
        self.check_devices(&id, inode, &devices, &gateway_interface)?;
        check_foreign_links(&inventory, &devices, &gateway_interface)?;

        // Refusing a workload that already runs would leave it with an older policy or, after a restart, disconnect it.
        let first_device = devices
            .first()
            .map_or(&gateway_interface, |device| &device.name);
        let is_connected = inventory.own_links.contains(first_device)
            || self.members(inode).any(|(member, _)| *member == id);
        if !is_connected && inventory.is_crowded {
            return Err(UpdateError::namespace(io::Error::other(namespace::CROWDED)));
        }
        if !is_connected && let Some(policy) = self.policy_of(&workload) {
            check_bypass(&inventory.other_networks, policy)?;
        }

        let bridge_addr = self.bridge_addr(&id, inode, &devices, &inventory)?;
        if !self.namespaces.contains_key(&inode) {
            prepare(&netns, &inventory).map_err(UpdateError::namespace)?;
        }

        // Nothing below can fail, so a rejected workload leaves the state unchanged.
        let owner = ObjectId::Workload(id.clone());
        if let Some(previous) = self.workloads.get(&id) {
            self.claims
                .remove(&owner, claims::of_workload(&previous.workload));
        }
        self.claims.add(&owner, claims::of_workload(&workload));

        let attached = AttachedWorkload {
            workload,
            netns,
            tap,
            bridge_addr,
            devices,
        };
        self.join_namespace(id, attached, gateway_interface, &inventory);
        Ok(())
    }

    /// Rejects a workload while a few descriptors are still free. If it took the very last ones, its
    /// DNS server might not start, and repairs of other workloads would fail too.
    fn check_spare_descriptors(&self) -> Result<(), UpdateError> {
        // Hold all copies at the same time, which proves that this many descriptors are free.
        (0..SPARE_DESCRIPTORS)
            .map(|_| self.host_netns.try_clone())
            .collect::<io::Result<Vec<NetNs>>>()
            .map(drop)
            .map_err(UpdateError::namespace)
    }

    /// Rejects a workload whose namespace would find no port on the gateway bridge.
    fn check_bridge_ports(
        &self,
        id: &WorkloadId,
        inode: u64,
        workload: &Workload,
    ) -> Result<(), UpdateError> {
        let limit = GatewayBridge::MAX_NAMESPACES;
        if self.namespaces.len() < limit || !self.needs_bridge_port(workload) {
            return Ok(());
        }

        let others: BTreeSet<u64> = self
            .workloads
            .iter()
            .filter(|(other, attached)| *other != id && self.needs_bridge_port(&attached.workload))
            .map(|(_, attached)| attached.netns.inode())
            .collect();
        if others.len() >= limit && !others.contains(&inode) {
            return Err(UpdateError::HostFull { limit });
        }
        Ok(())
    }

    /// Whether the workload gives its namespace a gateway interface.
    fn needs_bridge_port(&self, workload: &Workload) -> bool {
        let is_in_mesh = workload.interfaces.iter().any(|interface| {
            let state = self.networks.get(&interface.network);
            state.is_some_and(|state| state.network.is_ingress())
        });

        !self.is_internal(workload)
            || is_in_mesh
            || !workload.host_ports.is_empty()
            || workload.host_access == HostAccess::Networks
    }

    fn check_workload(&self, workload: &Workload) -> Result<(), UpdateError> {
        if workload.netns() == Some(&self.host_netns) {
            return Err(UpdateError::HostNamespace);
        }
        if !workload.dns_addr.is_loopback() {
            let addr = workload.dns_addr;
            return Err(UpdateError::DnsAddress { addr });
        }

        let count = workload.interfaces.len();
        if count > MAX_INTERFACES {
            return Err(UpdateError::TooManyInterfaces { count });
        }

        let mut networks = BTreeSet::new();
        for interface in &workload.interfaces {
            self.check_interface(interface)?;
            if !networks.insert(&interface.network) {
                let network = interface.network.clone();
                return Err(UpdateError::TwoInterfaces { network });
            }
        }

        Ok(())
    }

    fn check_host_ports(&self, id: &WorkloadId, workload: &Workload) -> Result<(), UpdateError> {
        if workload.host_ports.is_empty() {
            return Ok(());
        }
        let ports: BTreeMap<_, _> = workload
            .host_ports
            .iter()
            .map(|port| (port.key(), port))
            .collect();

        for (other_id, other) in self.workloads().filter(|(other_id, _)| *other_id != id) {
            for port in other.host_ports.iter().map(PublishedPort::key) {
                let Some(own) = ports.get(&port) else {
                    continue;
                };
                if !other.can_share_port(workload.netns(), own, workload.publish_on.get(&port)) {
                    let workload = other_id.clone();
                    return Err(UpdateError::HostPortInUse { port, workload });
                }
            }
        }
        Ok(())
    }

    fn devices(&self, workload: &Workload) -> Vec<Device> {
        let mut devices = Vec::new();
        for interface in &workload.interfaces {
            let state = self.networks.get(&interface.network);
            if state.is_none_or(|state| state.network.is_ingress()) {
                continue;
            }

            let chosen = workload.interface_names.get(&interface.network).cloned();
            devices.push(Device {
                network: interface.network.clone(),
                name: chosen.unwrap_or_else(|| interface_name(devices.len())),
            });
        }
        devices
    }

    /// Reassigns device names after a network has changed kind, since the ingress network has no
    /// device.
    pub(super) fn name_interfaces_again(&mut self) {
        let mut workloads = mem::take(&mut self.workloads);
        for attached in workloads.values_mut() {
            attached.devices = self.devices(&attached.workload);
        }
        self.workloads = workloads;
        self.versions.change_host();
    }

    /// Removes a workload's devices and stops its DNS server. Remove its endpoints first, so that
    /// it receives no new connections.
    ///
    /// Removing the last workload from a namespace also deletes all our links, routes and rules
    /// there. Sysctls are not restored.
    pub fn remove_workload(&mut self, id: impl Into<WorkloadId>) {
        let id = id.into();
        if let Some(removed) = self.workloads.remove(&id) {
            self.leave_namespace(&id, &removed);
            self.remember_workload(&id, &removed);
            self.claims.remove(
                &ObjectId::Workload(id),
                claims::of_workload(&removed.workload),
            );
        }
    }

    /// The workload with this id.
    #[must_use]
    pub fn workload(&self, id: impl Into<WorkloadId>) -> Option<&Workload> {
        let attached = self.workloads.get(&id.into())?;
        Some(&attached.workload)
    }

    /// The workloads of this host.
    pub fn workloads(&self) -> impl Iterator<Item = (&WorkloadId, &Workload)> {
        self.workloads
            .iter()
            .map(|(id, attached)| (id, &attached.workload))
    }

    /// Returns a workload's address on the gateway bridge. For a workload with only internal
    /// networks and no published ports, the address is reserved but not assigned to a device.
    #[must_use]
    pub fn gateway_addr(&self, workload: impl Into<WorkloadId>) -> Option<Ipv4Addr> {
        let attached = self.workloads.get(&workload.into())?;
        Some(attached.bridge_addr)
    }

    /// Whether a workload has networks, and all of them are internal.
    pub(super) fn is_internal(&self, workload: &Workload) -> bool {
        let mut is_internal = false;
        for interface in &workload.interfaces {
            match self
                .networks
                .get(&interface.network)
                .map(|state| state.network.kind)
            {
                Some(NetworkKind::Normal) => return false,
                Some(NetworkKind::Internal) => is_internal = true,
                Some(NetworkKind::Ingress) | None => {}
            }
        }
        is_internal
    }
}

fn check_foreign_links(
    inventory: &Inventory,
    devices: &[Device],
    gateway_interface: &LinkName,
) -> Result<(), UpdateError> {
    match devices
        .iter()
        .map(|device| &device.name)
        .chain([gateway_interface])
        .find(|name| inventory.foreign_links.contains(*name))
    {
        Some(name) => Err(UpdateError::InterfaceExists { name: name.clone() }),
        None => Ok(()),
    }
}

/// Enough for the workload's own sockets, and for those that a pass opens temporarily.
const SPARE_DESCRIPTORS: usize = 32;
