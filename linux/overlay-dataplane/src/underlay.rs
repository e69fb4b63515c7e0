//! The host's own interfaces, over which other hosts and clients reach it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::IpAddr,
    path::Path,
};

use ipnet::IpNet;
use overlay_core::{Vni, mtu};
use overlay_linux::{
    link::{Desired, Interface, IpVersion, Link, LinkError, Netlink, Vxlan},
    netns::NetNs,
};

use crate::{
    HostProfile,
    host::{external_interfaces, is_external},
    link_names, links, path_mtu,
    routing_mesh::uplinks::{self, Uplink},
};

/// What the desired state needs to know about the host.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Underlay {
    /// The source address of the tunnels.
    pub(crate) addr: IpAddr,
    /// The interface with that address.
    pub(crate) interface: Option<String>,
    /// The MTU of that interface.
    pub(crate) mtu: u16,
    /// What is known about the paths to the other hosts.
    pub(crate) path: path_mtu::Findings,
    /// The interfaces on which clients of published ports arrive. Never empty.
    pub(crate) devices: BTreeSet<String>,
    /// The addresses on those interfaces.
    pub(crate) addresses: BTreeSet<IpAddr>,
    /// The bridges of a Docker engine on this host.
    pub(crate) engine_bridges: BTreeSet<String>,
    /// The routes of each interface that has a default route, if several have one.
    pub(crate) uplinks: BTreeMap<String, Uplink>,
    /// Whether the kernel supports VXLAN devices. If it does, they occupy the port of VXLAN.
    pub(crate) kernel_vxlan: bool,
    pub(crate) ipv6: HostIpv6,
}

/// IPv6 in the host's network namespace.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum HostIpv6 {
    /// The kernel does not support IPv6, so workloads have none either.
    Missing,
    /// The administrator has disabled it. Workloads still use it to reach each other.
    Disabled,
    /// As `Disabled`, because the MTU of the ingress network is too small for it.
    MtuTooSmall,
    Enabled {
        /// The host's interfaces that accept router advertisements, and `default` if new ones do.
        accept_ra: BTreeSet<String>,
    },
}

impl Underlay {
    /// Reads the interfaces of the calling thread's namespace.
    pub(crate) fn read(addr: IpAddr, kernel_vxlan: bool) -> Result<Self, LinkError> {
        let netlink = links::open_netlink()?;
        let interfaces = netlink.interfaces()?;

        let interface = interfaces
            .iter()
            .find(|interface| interface.addresses.iter().any(|net| net.addr() == addr));
        let tunnel_mtu =
            interface.map_or(ETHERNET_MTU, |it| u16::try_from(it.mtu).unwrap_or(u16::MAX));

        let mut devices = external_interfaces(&interfaces);
        let addresses = interfaces
            .iter()
            .filter(|interface| devices.contains(interface.name.as_str()))
            .flat_map(|interface| interface.addresses.iter().map(IpNet::addr))
            .collect();

        let uplinks = uplinks::find(&netlink, &interfaces, &devices)?;
        let engine_bridges = interfaces
            .iter()
            .filter(|interface| is_engine_bridge(interface))
            .map(|interface| interface.name.to_string())
            .collect();

        // A rule that matches a list of names needs at least one.
        if devices.is_empty() {
            devices.insert("none".to_owned());
        }

        Ok(Self {
            addr,
            interface: interface.map(|it| it.name.to_string()),
            mtu: tunnel_mtu,
            path: path_mtu::Findings::default(),
            devices,
            addresses,
            engine_bridges,
            uplinks,
            kernel_vxlan,
            ipv6: HostIpv6::read(&interfaces),
        })
    }

    /// This host's addresses that other hosts can use.
    pub(crate) fn reachable(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().copied().filter(is_reachable)
    }

    /// The MTU inside of the tunnels of a network whose datagrams have at most `max_mtu` bytes.
    pub(crate) fn inner_mtu(&self, max_mtu: Option<u16>) -> u16 {
        let limits = self.path.mtu.into_iter().chain(max_mtu);
        let outer = limits.fold(self.mtu, u16::min);
        mtu::inner(outer, IpVersion::of(self.addr))
    }

    /// What other hosts should know about this one.
    pub(crate) fn profile(&self) -> HostProfile {
        HostProfile {
            ipv6: self.ipv6.is_enabled(),
            has_ipv6_address: self.reachable().any(|ip| ip.is_ipv6()),
            lacks_kernel_vxlan: !self.kernel_vxlan,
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

        // Interfaces that are down count too, because they may come up later. Those that are
        // created later get the settings of `default`.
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

    pub(crate) const fn is_enabled(&self) -> bool {
        matches!(self, Self::Enabled { .. })
    }
}

/// Whether the kernel supports IPv6, even if it is disabled.
pub(crate) fn supports_ipv6() -> bool {
    Path::new("/proc/sys/net/ipv6/conf/all").exists()
}

/// Whether the kernel supports VXLAN devices. Creates one in a new namespace to find out.
pub(crate) fn supports_vxlan() -> bool {
    create_vxlan_device().unwrap_or(false)
}

fn create_vxlan_device() -> Option<bool> {
    let netns = NetNs::create().ok()?;
    let netlink = Netlink::open_in(&netns).ok()?;

    let vxlan = Vxlan::new(Vni::new(1).ok()?, IpAddr::from([127, 0, 0, 1]));
    let mut desired = Desired::default();
    desired
        .links
        .insert(link_names::name("probe"), Link::vxlan(vxlan));

    let report = netlink.reconcile(&links::ownership(), &desired).ok()?;
    Some(report.is_ok())
}

/// Whether other hosts can use an address. A link-local one requires the name of an interface.
pub(crate) fn is_reachable(ip: &IpAddr) -> bool {
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !(is_link_local || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast())
}

/// Docker names its bridges `docker0`, `docker_gwbridge`, and `br-` with 12 hexadecimal digits.
fn is_engine_bridge(interface: &Interface) -> bool {
    let name = interface.name.as_str();
    let id = name.strip_prefix("br-").unwrap_or_default();
    let has_network_id = id.len() == 12 && id.bytes().all(|digit| digit.is_ascii_hexdigit());

    interface.kind == "bridge" && (has_network_id || name.starts_with("docker"))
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

/// Assumed while no interface has the address of the tunnels.
const ETHERNET_MTU: u16 = 1500;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_that_mean_nothing_to_other_hosts_are_not_reachable() {
        for ip in ["192.0.2.1", "fd99::100", "2001:db8::1"] {
            assert!(is_reachable(&ip.parse().unwrap()), "{ip}");
        }

        let ipv4 = ["169.254.1.1", "127.0.0.1", "0.0.0.0", "224.0.0.1"];
        let ipv6 = ["fe80::1", "::1", "::", "ff02::1"];
        for ip in ipv4.into_iter().chain(ipv6) {
            assert!(!is_reachable(&ip.parse().unwrap()), "{ip}");
        }
    }
}
