//! Properties of the host that the desired state depends on.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    path::Path,
};

use ipnet::{IpNet, Ipv4Net};
use overlay_core::{Vni, mtu};
use overlay_linux::{
    link::{Desired, Interface, Link, LinkName, Netlink, Report, Vxlan},
    netns::NetNs,
};

use super::{
    desired_state::{GatewayBridge, HostIpv6},
    link_names::{GATEWAY_BRIDGE, INGRESS_DEVICE},
    links,
};

/// Whether the kernel supports VXLAN devices: creates one in a new namespace.
pub(crate) fn supports_vxlan() -> bool {
    create_vxlan_device().is_some_and(|report| report.is_ok())
}

fn create_vxlan_device() -> Option<Report> {
    let netns = NetNs::create().ok()?;
    let vxlan = Vxlan::new(Vni::new(1).ok()?, IpAddr::from([127, 0, 0, 1]));
    let mut desired = Desired::default();
    desired
        .links
        .insert(LinkName::new(INGRESS_DEVICE).ok()?, Link::vxlan(vxlan));
    Netlink::open_in(&netns)
        .ok()?
        .reconcile(&links::scope(), &desired)
        .ok()
}

/// Whether the data plane created the interface in the node's namespace.
pub(crate) fn is_own_link(interface: &Interface) -> bool {
    links::scope().owns_link(interface)
}

/// The gateway bridge's address with its network: that of the existing bridge, which an earlier
/// daemon created, or the configured one, or the first of Docker's default
/// networks that the host does not reach in another way.
pub(crate) fn gateway_network(data_dir: &Path) -> Ipv4Net {
    let netlink = Netlink::open().ok();
    let bridge = netlink
        .as_ref()
        .and_then(|netlink| netlink.interface(GATEWAY_BRIDGE).ok()?)
        .filter(is_own_link);
    if let Some(existing) = bridge.and_then(|bridge| bridge.addresses.iter().find_map(ipv4_net)) {
        return existing;
    }
    if let Some(configured) = configured_gateway_network(data_dir) {
        return configured;
    }
    let routes = netlink
        .and_then(|netlink| netlink.routes().ok())
        .unwrap_or_default();
    let used: Vec<Ipv4Net> = routes
        .iter()
        .filter(|route| route.dest.prefix_len() > 0)
        .filter_map(|route| ipv4_net(&route.dest))
        .collect();
    let large = (18..=31).map(|second| Ipv4Net::new_assert(Ipv4Addr::new(172, second, 0, 0), 16));
    let small =
        (0..16).map(|third| Ipv4Net::new_assert(Ipv4Addr::new(192, 168, third * 16, 0), 20));
    let mut networks = large.chain(small);
    match networks.find(|net| {
        !used
            .iter()
            .any(|used| used.contains(net) || net.contains(used))
    }) {
        Some(net) => Ipv4Net::new_assert(
            Ipv4Addr::from_bits(net.addr().to_bits() + 1),
            net.prefix_len(),
        ),
        None => GatewayBridge::default().address,
    }
}

/// The file in the data directory with the operator's choice, such as `10.11.0.1/16`.
pub(crate) const GATEWAY_FILE: &str = "gateway-network";

pub(crate) fn configured_gateway_network(data_dir: &Path) -> Option<Ipv4Net> {
    std::fs::read_to_string(data_dir.join(GATEWAY_FILE))
        .ok()?
        .trim()
        .parse()
        .ok()
}

fn ipv4_net(net: &IpNet) -> Option<Ipv4Net> {
    if let IpNet::V4(net) = net {
        Some(*net)
    } else {
        None
    }
}

/// The interfaces on which clients and other nodes can arrive: all active ones except loopback and
/// the data plane's own, also tunnels such as WireGuard's.
pub(crate) fn external_devices(interfaces: &[Interface]) -> BTreeSet<String> {
    let external = interfaces
        .iter()
        .filter(|interface| interface.up && is_external(interface));
    external
        .map(|interface| interface.name.to_string())
        .collect()
}

fn is_external(interface: &Interface) -> bool {
    let name = interface.name.as_str();
    interface.master.is_none() && name != "lo" && !is_own_link(interface)
}

/// The state of IPv6 in the node's namespace. `ingress_mtu` is the MTU of the ingress network.
pub(crate) fn host_ipv6(interfaces: &[Interface], ingress_mtu: u16) -> HostIpv6 {
    match (
        sysctl("all", "disable_ipv6"),
        sysctl("default", "disable_ipv6"),
    ) {
        (Some(0), Some(0)) if ingress_mtu >= mtu::MIN_IPV6 => {
            // Also interfaces that come up or are created later. New ones have the settings of
            // `default`.
            let external = interfaces.iter().filter(|interface| is_external(interface));
            let devices = external
                .map(|interface| interface.name.as_str())
                .chain(["default"]);
            let accept_ra = devices.filter(|device| accepts_router_advertisements(device));
            HostIpv6::Enabled {
                accept_ra: accept_ra.map(str::to_owned).collect(),
            }
        }
        (None, _) | (_, None) => HostIpv6::Missing,
        (Some(_), Some(_)) => HostIpv6::Disabled,
    }
}

fn accepts_router_advertisements(device: &str) -> bool {
    match sysctl(device, "accept_ra") {
        Some(1) => sysctl(device, "forwarding") == Some(0), // only without forwarding
        mode => mode == Some(2),                            // always
    }
}

fn sysctl(device: &str, key: &str) -> Option<u8> {
    let text = std::fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{device}/{key}")).ok()?;
    text.trim().parse().ok()
}

/// Shortens the time for which the entry of a closed TCP connection is kept in this thread's
/// network namespace, from 120 s. With 10,000 connections per second there are 100,000 such entries
/// then, and at most as many expired ones; the kernel's table has 262,144 by default.
pub(crate) fn shorten_time_wait_timeout() {
    // Fails if this process may not change it: then the table is full at 2,000 connections per
    // second.
    let _ = std::fs::write(
        "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_time_wait",
        "10",
    );
}

#[cfg(test)]
mod tests {
    use overlay_linux::link::{NetnsLink, Ownership};

    use super::*;

    #[test]
    fn the_gateway_bridge_avoids_networks_of_the_host_and_keeps_its_own() {
        let Ok(netns) = NetNs::create() else {
            println!("skipped: needs root");
            return;
        };
        let other = std::sync::Arc::new(NetNs::create().unwrap());
        let [eth0, eth9, bridge] =
            ["eth0", "eth9", GATEWAY_BRIDGE].map(|name| LinkName::new(name).unwrap());
        let [used, own] =
            ["172.18.5.1/24", "10.99.0.1/24"].map(|net| net.parse::<IpNet>().unwrap());
        let mut desired = Desired::default();
        desired.links.insert(
            eth9,
            Link::veth(NetnsLink::new(other, eth0)).with_address(used),
        );
        assert_eq!(
            netns
                .run(|| gateway_network(Path::new("/")))
                .unwrap()
                .to_string(),
            "172.18.0.1/16"
        );
        reconcile(&netns, &links::scope(), &desired);
        assert_eq!(
            netns
                .run(|| gateway_network(Path::new("/")))
                .unwrap()
                .to_string(),
            "172.19.0.1/16"
        );
        desired
            .links
            .insert(bridge, Link::bridge().with_address(own));
        reconcile(&netns, &links::scope(), &desired);
        assert_eq!(
            netns
                .run(|| gateway_network(Path::new("/")))
                .unwrap()
                .to_string(),
            "10.99.0.1/24"
        );
    }

    #[test]
    fn interfaces_that_come_up_later_accept_router_advertisements_too() {
        let Ok(netns) = NetNs::create() else {
            println!("skipped: needs root");
            return;
        };
        let other = std::sync::Arc::new(NetNs::create().unwrap());
        let [eth0, eth9] = ["eth0", "eth9"].map(|name| LinkName::new(name).unwrap());
        let mut desired = Desired::default();
        desired
            .links
            .insert(eth9, Link::veth(NetnsLink::new(other, eth0)));
        reconcile(&netns, &Ownership::new("host"), &desired);
        let mut interfaces = Netlink::open_in(&netns).unwrap().interfaces().unwrap();
        interfaces
            .iter_mut()
            .for_each(|interface| interface.up = false);
        let ipv6 = |ingress_mtu| netns.run(|| host_ipv6(&interfaces, ingress_mtu)).unwrap();
        if ipv6(1280) == HostIpv6::Missing {
            println!("skipped: needs IPv6");
            return;
        }
        let accept_ra = ["default", "eth9"].map(str::to_owned).into();
        assert_eq!(ipv6(1280), HostIpv6::Enabled { accept_ra });
        assert_eq!(
            ipv6(1279),
            HostIpv6::Disabled,
            "published ports cannot be served over IPv6"
        );
    }

    fn reconcile(netns: &NetNs, ownership: &Ownership, desired: &Desired) {
        let netlink = Netlink::open_in(netns).unwrap();
        let report = netlink.reconcile(ownership, desired).unwrap();
        assert!(report.is_ok(), "{report}");
    }
}
