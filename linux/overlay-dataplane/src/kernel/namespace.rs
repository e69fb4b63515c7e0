//! Inspects and prepares the network namespaces of workloads.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr},
};

use ipnet::{IpNet, Ipv4Net};
use overlay_linux::{
    link::{Interface, LinkError, LinkName, Netlink},
    netns::{NetNs, visit},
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
    /// Whether it has too many links or addresses to list them, so that only our own devices are known.
    pub(crate) is_crowded: bool,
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
    /// `gateway` is the subnet of the gateway bridge, and `names` are those that our devices would have.
    pub(crate) fn read(netns: &NetNs, gateway: Ipv4Net, names: &[&LinkName]) -> io::Result<Self> {
        let netlink = Netlink::open_in(netns)?;

        let inventory = match netlink.interfaces() {
            Ok(interfaces) => Self::of_listed(&netlink, interfaces, gateway),
            Err(LinkError::TooMany { .. }) => Self::of_crowded(&netlink, gateway, names),
            Err(error) => Err(error),
        };
        inventory.map_err(io::Error::other)
    }

    /// Looks only for our devices, which is enough to keep a workload connected across a restart.
    fn of_crowded(
        netlink: &Netlink,
        gateway: Ipv4Net,
        names: &[&LinkName],
    ) -> Result<Self, LinkError> {
        let mut interfaces = Vec::new();
        for name in names {
            interfaces.extend(netlink.interface(name.as_str())?);
        }

        Ok(Self {
            is_crowded: true,
            other_networks: OtherNetworks::read_without_links(netlink.netns())?,
            ..Self::of_interfaces(interfaces, gateway)
        })
    }

    fn of_interfaces(interfaces: Vec<Interface>, gateway: Ipv4Net) -> Self {
        let our_group = netlink::ownership_of_links().group().in_other_namespaces();

        let mut inventory = Self::default();
        for interface in interfaces {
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
        inventory
    }

    /// Also finds the other networks and the owners of addresses, which are both derived from the routes.
    fn of_listed(
        netlink: &Netlink,
        interfaces: Vec<Interface>,
        gateway: Ipv4Net,
    ) -> Result<Self, LinkError> {
        let mut inventory = Self {
            other_networks: OtherNetworks::of_interfaces(netlink, &interfaces)?,
            ..Self::of_interfaces(interfaces, gateway)
        };

        // The previous data plane recorded the owner of each address in an unused routing table.
        if inventory.gateway_interface.is_some() {
            for (addr, interface) in workload_routes::address_owners(netlink)? {
                if let Some(owner) = inventory.owners.get_mut(&addr) {
                    *owner = Some(interface);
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

/// Why a namespace is neither connected to further networks nor has its routes repaired.
pub(crate) const CROWDED: &str = "its network namespace has more links or addresses than the node reads, which is about 1,000 links and 13,000 addresses";

/// Prepares the namespace of a workload for its first interface.
pub(crate) fn prepare(netns: &NetNs, inventory: &Inventory) -> io::Result<()> {
    visit(netns, || {
        // If a previous data plane has connected the namespace, its sysctls are now the workload's.
        if inventory.own_links.is_empty() {
            // The same goes for the inherited ones once any network is connected.
            if !inventory.is_connected {
                workload_sysctls::reset_inherited()?;
            }
            workload_sysctls::set_common();
        }

        // The DNS server listens on the loopback device.
        Netlink::open()?
            .set_up(&link_names::name("lo"))
            .map_err(io::Error::other)
    })?
}
