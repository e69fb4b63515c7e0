//! Inspects and prepares the network namespaces of workloads.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::{IpAddr, Ipv4Addr},
};

use ipnet::{IpNet, Ipv4Net};
use overlay_linux::{
    link::{LinkName, Netlink},
    netns::NetNs,
};

use crate::{
    MacAddr,
    kernel::{netlink, other_networks::OtherNetworks, workload_routes},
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

            // Our gateway device is the one with a /32 address in the gateway subnet. Its name is configurable, so we
            // cannot go by that.
            for address in &interface.addresses {
                if let IpNet::V4(address) = address
                    && address.prefix_len() == 32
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
        shorten_time_wait_timeout();

        // A new namespace inherits the host's sysctls, which could make the workload route between
        // its networks and expose its loopback services. Leave a namespace that is already
        // connected alone, because there the values are the workload's own choice.
        if !inventory.is_connected {
            for setting in INHERITED_SETTINGS {
                // A kernel without IPv6 lacks some of them.
                if let Err(error) = fs::write(format!("/proc/sys/net/{setting}"), "0")
                    && error.kind() != io::ErrorKind::NotFound
                {
                    tracing::warn!(setting, %error, "cannot turn off a sysctl of a workload");
                }
            }
        }

        // The host drops an ARP request whose sender address belongs to another interface.
        let _ = fs::write("/proc/sys/net/ipv4/conf/all/arp_announce", "2");

        // Another workload could hijack traffic with router advertisements, so ignore them on new
        // interfaces. Errors are expected: the file is missing without IPv6, and /proc may be
        // read-only.
        let _ = fs::write("/proc/sys/net/ipv6/conf/default/accept_ra", "0");

        // Docker disables IPv6 by default in its namespaces and enables it per interface.
        let _ = fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "0");

        // The DNS server listens on the loopback device.
        Netlink::open()?
            .set_up(&link_names::name("lo"))
            .map_err(io::Error::other)
    })?
}

/// Makes conntrack expire closed TCP connections in this thread's namespace after 10 s instead of
/// 120 s. At 10,000 connections per second that leaves 100,000 such entries, plus at most as many
/// awaiting collection, which fits the default table size of 262,144.
pub(crate) fn shorten_time_wait_timeout() {
    // Best effort: without this, the table fills up at about 2,000 connections per second.
    let _ = fs::write(
        "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_time_wait",
        "10",
    );
}

const INHERITED_SETTINGS: [&str; 4] = [
    "ipv4/ip_forward",
    "ipv4/conf/all/route_localnet",
    "ipv4/conf/default/route_localnet",
    "ipv6/conf/all/forwarding",
];
