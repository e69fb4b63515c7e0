//! The host's own interfaces, over which other hosts and clients reach it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::IpAddr,
    path::Path,
    sync::Arc,
};

use ipnet::IpNet;
use overlay_core::Vni;
use overlay_linux::{
    firewall::Firewall,
    link::{Desired, Feature, Interface, IpVersion, Link, LinkError, Netlink, Vxlan},
    netns::NetNs,
};

use crate::{
    kernel::{
        host::routes::{HostRoutes, RouteCache},
        host::{external_interfaces, is_external, is_own_link},
        netlink,
        routing_mesh::can_rewrite_packets,
        steering,
    },
    model::{
        link_names,
        underlay::{
            Bridge, Card, HostIpv6, IpForwarding, ProbeResults, Underlay, Uplink, is_reachable,
        },
    },
};

/// What the kernel supports, as far as it takes an experiment to find out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KernelFeatures {
    vxlan: bool,
    rewrites_packets: bool,
}

impl KernelFeatures {
    pub(crate) fn probe() -> Self {
        Self {
            vxlan: create_vxlan_device().unwrap_or(false),
            rewrites_packets: can_rewrite_packets(),
        }
    }
}

impl Underlay {
    /// Reads the interfaces of the calling thread's namespace.
    pub(crate) fn read(
        addr: IpAddr,
        kernel: KernelFeatures,
        cache: &mut RouteCache,
    ) -> Result<Self, LinkError> {
        let (interfaces, routes) = cache.read(&netlink::open_netlink()?)?;

        let interface = interfaces
            .iter()
            .find(|interface| interface.addresses.iter().any(|net| net.addr() == addr));
        let tunnel_mtu = interface.map_or(ETHERNET_MTU, |interface| {
            u16::try_from(interface.mtu).unwrap_or(u16::MAX)
        });

        let mut devices = external_interfaces(&interfaces);
        let mut addresses = BTreeSet::new();
        let mut other_addresses = BTreeSet::new();
        for interface in &interfaces {
            let ips = interface.addresses.iter().map(IpNet::addr);
            if devices.contains(interface.name.as_str()) {
                addresses.extend(ips.map(|ip| (ip, interface.name.to_string())));
            } else if !is_own_link(interface) {
                other_addresses.extend(ips.filter(is_reachable));
            }
        }

        let is_ipv6_only = !routes.has_default(IpVersion::V4)
            && (addr.is_ipv6() || routes.has_default(IpVersion::V6));
        let bridges = find_bridges(&interfaces, routes, addr);
        let uplinks = routes.by_link.uplinks(&interfaces, &devices);

        // Never accept tunnel packets from a container bridge, where a container could pose as a peer.
        let candidates = interfaces.iter().filter(|interface| {
            devices.contains(interface.name.as_str())
                && bridges.get(interface.name.as_str()) != Some(&Bridge::Containers)
        });
        let tunnel_devices = candidates
            .filter(|candidate| {
                interface.is_some_and(|owner| leads_to_address(candidate, owner, addr, &uplinks))
            })
            .map(|candidate| candidate.name.to_string())
            .collect();

        // A rule that matches a list of names needs at least one.
        if devices.is_empty() {
            devices.insert("none".to_owned());
        }

        Ok(Self {
            addr,
            interface: interface.map(|interface| interface.name.to_string()),
            card: interface.map_or(Card::Other, Card::read),
            mtu: tunnel_mtu,
            path: ProbeResults::default(),
            devices,
            addresses,
            other_addresses,
            networks: Arc::clone(&routes.networks),
            tunnel_devices,
            bridge_netfilter: steering::bridge_netfilter().filter(|_| !bridges.is_empty()),
            bridges,
            forwarding: IpForwarding::read(&interfaces),
            uplinks,
            kernel_vxlan: kernel.vxlan,
            can_rewrite_packets: kernel.rewrites_packets,
            gro_port: None,
            ipv6: HostIpv6::read(&interfaces),
            reverse_path_filters: reverse_path_filters(),
            is_ipv6_only,
        })
    }
}

impl Card {
    fn read(interface: &Interface) -> Self {
        // Bridges and VRFs are left out because they run netfilter hooks of their own.
        let is_ethernet = matches!(interface.kind.as_str(), "device" | "veth" | "bond" | "vlan")
            && interface.mac.is_some()
            && interface.master.is_none();
        if !is_ethernet {
            return Self::Other;
        }

        // If the query fails, nothing shows that the card leaves tunnels to the kernel.
        match Feature::TunnelSegmentation.is_on(&interface.name) {
            Ok(false) => Self::Plain,
            Ok(true) | Err(_) => Self::OffloadsTunnels,
        }
    }
}

impl HostIpv6 {
    fn read(interfaces: &[Interface]) -> Self {
        let Some(disabled_for_all) = ipv6_sysctl("all", "disable_ipv6") else {
            return Self::Missing;
        };
        if disabled_for_all != 0 || ipv6_sysctl("default", "disable_ipv6") != Some(0) {
            return Self::Disabled;
        }

        // Include interfaces that are down, since they may come up later, and `default`, which
        // applies to interfaces created later.
        let accept_ra = interfaces
            .iter()
            .filter(|interface| is_external(interface))
            .map(|interface| interface.name.as_str())
            .chain(["default"])
            .filter(|device| accepts_router_advertisements(device))
            .map(str::to_owned)
            .collect();
        Self::Enabled { accept_ra }
    }
}

/// The IP versions for which the host's firewall has a reverse path filter.
pub(crate) fn reverse_path_filters() -> Vec<IpVersion> {
    // Reading fails while iptables-legacy is changing the rules. Needless reverse paths only cost some speed.
    Firewall::reverse_path_filters().unwrap_or_else(|_| vec![IpVersion::V4, IpVersion::V6])
}

/// Whether the kernel supports IPv6, even if it is disabled.
pub(crate) fn supports_ipv6() -> bool {
    Path::new("/proc/sys/net/ipv6/conf/all").exists()
}

/// Whether the kernel supports IPsec policies. Some kernels hide this in a user namespace.
pub(crate) fn supports_ipsec() -> bool {
    Path::new("/proc/sys/net/core/xfrm_acq_expires").exists()
}

/// Returns whether that succeeds in a new namespace.
fn create_vxlan_device() -> Option<bool> {
    let netns = NetNs::create().ok()?;
    let netlink = Netlink::open_in(&netns).ok()?;

    let vxlan = Vxlan::new(Vni::new(1).ok()?, IpAddr::from([127, 0, 0, 1]));
    let mut desired = Desired::default();
    desired
        .links
        .insert(link_names::name("probe"), Link::vxlan(vxlan));

    let report = netlink.reconcile(&netlink::ownership(), &desired).ok()?;
    Some(report.is_ok())
}

/// Whether other hosts' packets for `addr`, which belongs to `owner`, can arrive on `interface`.
fn leads_to_address(
    interface: &Interface,
    owner: &Interface,
    addr: IpAddr,
    uplinks: &BTreeMap<String, Uplink>,
) -> bool {
    // Linux answers ARP for an address on every interface that is in the same LAN. A card and its macvlans
    // are, even those without an address.
    let [card, owners_card] =
        [interface, owner].map(|link| link.lower.as_ref().unwrap_or(&link.name));
    let is_in_same_lan =
        card == owners_card || interface.addresses.iter().any(|net| net.contains(&addr));
    let are_both_uplinks = [interface, owner]
        .iter()
        .all(|link| uplinks.contains_key(link.name.as_str()));

    // An address on a loopback or dummy device is reached by routing, possibly through any interface.
    is_in_same_lan || are_both_uplinks || matches!(owner.kind.as_str(), "loopback" | "dummy")
}

/// Classifies bridges by their ports and routes. Names are no guide, because Docker, Podman and CNI
/// plugins all let the user choose them.
fn find_bridges(
    interfaces: &[Interface],
    routes: &HostRoutes,
    tunnel_addr: IpAddr,
) -> BTreeMap<String, Bridge> {
    let mut bridges = BTreeMap::new();
    for bridge in interfaces
        .iter()
        .filter(|interface| interface.kind == "bridge" && is_external(interface))
    {
        let name = Some(&bridge.name);
        // Consider only the main table, since others often have a default route through a VPN
        // container.
        // Port types alone are not enough, because a host that is itself a container has a veth as
        // its uplink.
        let leads_to_machines = interfaces
            .iter()
            .filter(|interface| interface.master.as_ref() == name)
            .any(|port| port.kind != "veth")
            || routes.by_link.has_main_default(bridge.index)
            || bridge.addresses.iter().any(|net| net.addr() == tunnel_addr);
        let kind = if leads_to_machines {
            Bridge::Machines
        } else {
            Bridge::Containers
        };
        bridges.insert(bridge.name.to_string(), kind);
    }
    bridges
}

fn accepts_router_advertisements(device: &str) -> bool {
    // 1 means "unless the device forwards", 2 means "always".
    match ipv6_sysctl(device, "accept_ra") {
        Some(1) => ipv6_sysctl(device, "forwarding") == Some(0),
        mode => mode == Some(2),
    }
}

fn ipv6_sysctl(device: &str, key: &str) -> Option<u8> {
    let text = fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{device}/{key}")).ok()?;
    text.trim().parse().ok()
}

/// The MTU to assume while no interface has the tunnel address.
const ETHERNET_MTU: u16 = 1500;
