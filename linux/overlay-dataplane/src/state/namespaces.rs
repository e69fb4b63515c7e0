//! What the workloads of one network namespace share, and how they keep out of each other's way.

use std::{collections::BTreeMap, mem, net::Ipv4Addr};

use super::{
    State, UpdateError,
    workloads::{AttachedWorkload, Device},
};
use crate::{
    LinkName, NetNs, Workload, WorkloadId,
    kernel::namespace::Inventory,
    model::link_names::{interface_name, interface_tag},
};

/// A namespace with at least one workload.
#[derive(Clone, Debug)]
pub(super) struct SharedNamespace {
    /// The name of its device on the gateway bridge.
    pub(super) gateway_interface: LinkName,
    /// The source address of outbound connections on the gateway bridge. It is taken from the first
    /// workload to join, and is kept when that workload leaves.
    pub(super) bridge_addr: Ipv4Addr,
    /// Docker leaves its server and its DNAT rules in place after a disconnect, so this stays set.
    pub(super) has_docker_dns: bool,
    /// Whether it has been given several addresses for a name while it had published ports.
    pub(super) keeps_address_order: bool,
    /// Sorted by precedence, independently of the order in which they were described.
    workloads: Vec<WorkloadId>,
}

impl State {
    /// The workloads of the namespace with this inode, in their order.
    pub(super) fn members(
        &self,
        namespace: u64,
    ) -> impl Iterator<Item = (&WorkloadId, &AttachedWorkload)> + Clone {
        let shared = self.namespaces.get(&namespace);
        shared
            .into_iter()
            .flat_map(|shared| &shared.workloads)
            .filter_map(|id| self.workloads.get_key_value(id))
    }

    /// Reads what is already in the namespace of a workload.
    pub(super) fn inventory(
        &self,
        netns: &NetNs,
        workload: &Workload,
        devices: &[Device],
    ) -> Result<Inventory, UpdateError> {
        let gateway_interface = wanted_gateway_interface(workload, devices);
        let mut names: Vec<_> = devices.iter().map(|device| &device.name).collect();
        names.push(&gateway_interface);

        Inventory::read(netns, self.gateway.subnet(), &names).map_err(UpdateError::namespace)
    }

    /// Chooses the name of the gateway interface. Renaming means recreating the device, so it
    /// happens only if this workload has the namespace to itself and its new description calls for
    /// it.
    pub(super) fn gateway_interface(
        &self,
        id: &WorkloadId,
        inode: u64,
        workload: &Workload,
        devices: &[Device],
        inventory: &Inventory,
    ) -> LinkName {
        let wanted = wanted_gateway_interface(workload, devices);
        let present = match self.namespaces.get(&inode) {
            Some(namespace) => &namespace.gateway_interface,
            None => inventory.gateway_interface.as_ref().unwrap_or(&wanted),
        };
        if self.members(inode).any(|(other, _)| other != id) {
            return present.clone();
        }

        let is_needed = devices.iter().any(|device| device.name == *present);
        let wants_another = self.members(inode).any(|(_, former)| {
            wanted_gateway_interface(&former.workload, &former.devices) != wanted
        });
        if is_needed || wants_another {
            return wanted;
        }
        present.clone()
    }

    /// Rejects a duplicate network or interface name within the namespace.
    pub(super) fn check_devices(
        &self,
        id: &WorkloadId,
        inode: u64,
        devices: &[Device],
        gateway_interface: &LinkName,
    ) -> Result<(), UpdateError> {
        let members = self.members(inode);
        let others = members.filter(|(other, _)| *other != id);

        // Compare tags rather than names, because two names with the same tag would collide on the
        // host.
        let mut owners = BTreeMap::new();
        for (other_id, other) in others.clone() {
            for device in &other.devices {
                if devices.iter().any(|own| own.network == device.network) {
                    return Err(UpdateError::NetworkInUse {
                        network: device.network.clone(),
                        workload: other_id.clone(),
                    });
                }
                owners.insert(interface_tag(&device.name), other_id);
            }
        }

        let first = others.map(|(other_id, _)| other_id).next();
        owners.insert(interface_tag(gateway_interface), first.unwrap_or(id));

        for device in devices {
            if let Some(owner) = owners.insert(interface_tag(&device.name), id) {
                return Err(UpdateError::InterfaceNameInUse {
                    name: device.name.clone(),
                    workload: owner.clone(),
                });
            }
        }
        Ok(())
    }

    /// Returns the workload's address on the gateway bridge, allocating one if necessary.
    pub(super) fn bridge_addr(
        &mut self,
        id: &WorkloadId,
        inode: u64,
        devices: &[Device],
        inventory: &Inventory,
    ) -> Result<Ipv4Addr, UpdateError> {
        if let Some((_, present)) = self.members(inode).find(|(other, _)| *other == id) {
            return Ok(present.bridge_addr);
        }

        // The namespace's source address may go to a new member if its first owner has left.
        let shared = self.namespaces.get(&inode).map(|shared| shared.bridge_addr);
        let vacant = shared.filter(|addr| {
            self.members(inode)
                .all(|(_, member)| member.bridge_addr != *addr)
        });
        if let Some(addr) = vacant {
            self.bridge_addresses.remove(&addr);
        }

        let present = inventory.bridge_addresses(devices.first().map(|device| &device.name));
        let allocated = self.gateway.allocate(&self.bridge_addresses, &present);
        self.bridge_addresses.extend(vacant);

        let subnet = self.gateway.subnet();
        allocated.ok_or(UpdateError::GatewayExhausted { subnet })
    }

    /// Adds or replaces a workload that has passed all checks.
    pub(super) fn join_namespace(
        &mut self,
        id: WorkloadId,
        mut attached: AttachedWorkload,
        gateway_interface: LinkName,
        inventory: &Inventory,
    ) {
        let inode = attached.netns.inode();
        let (bridge_addr, mut workloads) = match self.namespaces.get_mut(&inode) {
            Some(present) => (present.bridge_addr, mem::take(&mut present.workloads)),
            None => {
                // Keep the source address that a previous data plane gave the namespace, so that
                // its outbound connections survive, unless another namespace has it now.
                let inherited = inventory.source_addr;
                let free = inherited.filter(|addr| !self.bridge_addresses.contains(addr));
                (free.unwrap_or(attached.bridge_addr), Vec::new())
            }
        };

        if attached.workload.uses_gateway_addr {
            attached.bridge_addr = bridge_addr;
        }

        // The workload may have moved here from another namespace.
        let former = self.workloads.insert(id.clone(), attached);
        if let Some(former) = &former {
            if former.netns.inode() == inode {
                self.bridge_addresses.remove(&former.bridge_addr);
            } else {
                self.leave_namespace(&id, former);
            }
        }

        if !workloads.contains(&id) {
            workloads.push(id);
        }
        workloads.sort_by_cached_key(|id| (self.rank(id), id.clone()));

        let present = self.namespaces.get(&inode);
        let namespace = SharedNamespace {
            gateway_interface,
            bridge_addr,
            has_docker_dns: inventory.other_networks.has_docker_dns,
            keeps_address_order: present.is_some_and(|present| present.keeps_address_order),
            workloads,
        };
        self.namespaces.insert(inode, namespace);
        self.note_namespace_change(inode);
    }

    /// The sort key for precedence: internal workloads last, then by interface name with `eth2`
    /// before `eth10`.
    fn rank(&self, id: &WorkloadId) -> Option<(bool, Option<(usize, &LinkName)>)> {
        let attached = self.workloads.get(id)?;
        let name = attached.devices.first().map(|device| &device.name);

        Some((
            self.is_internal(&attached.workload),
            name.map(|name| (name.as_str().len(), name)),
        ))
    }

    pub(super) fn leave_namespace(&mut self, id: &WorkloadId, left: &AttachedWorkload) {
        let inode = left.netns.inode();
        let Some(namespace) = self.namespaces.get_mut(&inode) else {
            return;
        };

        self.bridge_addresses.remove(&left.bridge_addr);
        namespace.workloads.retain(|other| other != id);
        if namespace.workloads.is_empty() {
            self.bridge_addresses.remove(&namespace.bridge_addr);
            self.namespaces.remove(&inode);
        }
        self.note_namespace_change(inode);
    }

    /// Also marks all its addresses as used, because one that a workload has released may be shared.
    fn note_namespace_change(&mut self, inode: u64) {
        let shared = self.namespaces.get(&inode).map(|shared| shared.bridge_addr);
        let of_members = self.members(inode).map(|(_, member)| member.bridge_addr);
        let addresses: Vec<_> = of_members.chain(shared).collect();

        self.bridge_addresses.extend(addresses);
        self.versions.change_namespace(inode, shared.is_some());
    }
}

/// The chosen name, or the first free `ethN` after the workload's devices.
fn wanted_gateway_interface(workload: &Workload, devices: &[Device]) -> LinkName {
    if let Some(name) = &workload.gateway_interface_name {
        return name.clone();
    }

    let mut index = devices.len();
    while devices
        .iter()
        .any(|device| device.name == interface_name(index))
    {
        index += 1;
    }
    interface_name(index)
}
