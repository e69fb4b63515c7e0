//! Inspects and prepares the network namespaces of workloads.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr},
};

use ipnet::{IpNet, Ipv4Net};
use overlay_linux::{
    link::{LinkName, Netlink},
    netns::NetNs,
};

use crate::{
    MacAddr,
    kernel::{netlink, other_networks::OtherNetworks, workload_routes, workload_sysctls},
    model::link_names,
};

/// What is already in a workload's namespace: foreign links, and whatever this or a previous data
/// plane put there.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inventory {
    pub(crate) foreign_links: BTreeSet<LinkName>,
    pub(crate) own_links: BTreeSet<LinkName>,
    pub(crate) other_networks: OtherNetworks,
    /// Whether any link other than the loopback device is up.
    is_connected: bool,
    /// Our device on the gateway bridge.
    pub(crate) gateway_interface: Option<LinkName>,
    /// The address from which the gateway device's MAC address is derived.
    pub(crate) source_addr: Option<Ipv4Addr>,
    /// All addresses on the gateway device, each with its workload's first interface, if known.
    owners: BTreeMap<Ipv4Addr, Option<LinkName>>,
}

impl Inventory {
    /// `gateway` is the subnet of the gateway bridge.
    pub(crate) fn read(netns: &NetNs, gateway: Ipv4Net) -> io::Result<Self> {
        let netlink = Netlink::open_in(netns)?;
        let our_group = netlink::ownership_of_links().group().in_other_namespaces();

        let mut inventory = Self {
            other_networks: OtherNetworks::read(netns)?,
            ..Self::default()
        };
        for interface in netlink.interfaces().map_err(io::Error::other)? {
            inventory.is_connected |= interface.up && interface.name.as_str() != "lo";
            if interface.group != our_group {
                inventory.foreign_links.insert(interface.name);
                continue;
            }
            inventory.own_links.insert(interface.name.clone());

            // Our gateway device is the one with addresses in the gateway subnet. Its name is configurable, so we
            // cannot go by that.
            for address in &interface.addresses {
                if let IpNet::V4(address) = address
                    && [gateway.prefix_len(), 32].contains(&address.prefix_len())
                    && gateway.contains(address)
                {
                    inventory.gateway_interface = Some(interface.name.clone());
                    inventory.owners.insert(address.addr(), None);
                    if interface.mac == Some(MacAddr::from_ipv4(address.addr())) {
                        inventory.source_addr = Some(address.addr());
                    }
                }
            }
        }

        // The previous data plane recorded the owner of each address in an unused routing table.
        if inventory.gateway_interface.is_some() {
            let routes = netlink.routes_of_all_tables().map_err(io::Error::other)?;
            for (addr, interface) in workload_routes::address_owners(&routes) {
                if let Some(owner) = inventory.owners.get_mut(&addr) {
                    *owner = Some(interface.clone());
                }
            }
        }

        Ok(inventory)
    }

    /// The existing gateway addresses that the workload whose first interface is `interface` may
    /// reuse, best match first. A workload without interfaces may have had some before, so any
    /// address qualifies.
    pub(crate) fn bridge_addresses(&self, interface: Option<&LinkName>) -> Vec<IpAddr> {
        let mut candidates: Vec<_> = self
            .owners
            .iter()
            .filter(|(_, owner)| {
                interface.is_none() || owner.is_none() || owner.as_ref() == interface
            })
            .collect();
        candidates.sort_by_key(|(_, owner)| owner.as_ref() != interface);

        candidates
            .into_iter()
            .map(|(addr, _)| (*addr).into())
            .collect()
    }
}

/// Prepares the namespace of a workload for its first interface.
pub(crate) fn prepare(netns: &NetNs, inventory: &Inventory) -> io::Result<()> {
    netns.run(|| {
        // If a previous data plane has connected the namespace, its sysctls are now the workload's.
        if inventory.own_links.is_empty() {
            // The same goes for the inherited ones once any network is connected.
            if !inventory.is_connected {
                workload_sysctls::reset_inherited();
            }
            workload_sysctls::set_common();
        }

        // The DNS server listens on the loopback device.
        Netlink::open()?
            .set_up(&link_names::name("lo"))
            .map_err(io::Error::other)
    })?
}
