//! Facts about the host that shape the desired state, as read by
//! [`kernel::underlay`](crate::kernel::underlay).

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    net::IpAddr,
    sync::Arc,
};

use ipnet::IpNet;
use overlay_core::mtu;
use overlay_linux::link::{IpVersion, Route, Rule};

use crate::{GroPort, HostProfile};

/// The host's own network configuration.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Underlay {
    /// The source address of the tunnels.
    pub(crate) addr: IpAddr,
    /// The interface with that address.
    pub(crate) interface: Option<String>,
    /// The kind of that interface.
    pub(crate) card: Card,
    /// The MTU of that interface.
    pub(crate) mtu: u16,
    /// What is known about the paths to the other hosts.
    pub(crate) path: ProbeResults,
    /// The interfaces on which clients of published ports arrive. Never empty.
    pub(crate) devices: BTreeSet<String>,
    /// The addresses on those interfaces, each with the name of its interface.
    pub(crate) addresses: BTreeSet<(IpAddr, String)>,
    /// The addresses on the remaining interfaces that are not ours, such as a service address on `lo`.
    /// Published ports are open there too.
    pub(crate) other_addresses: BTreeSet<IpAddr>,
    /// The networks that the host has specific routes to, excluding ours. A router can have very many.
    pub(crate) networks: Arc<NetworkSet>,
    /// The `devices` on which tunnel packets can arrive, regardless of the return route.
    pub(crate) tunnel_devices: BTreeSet<String>,
    /// The bridges of other programs, by name.
    pub(crate) bridges: BTreeMap<String, Bridge>,
    /// What the host would route if there were no data plane.
    pub(crate) forwarding: IpForwarding,
    /// The routes of each interface that has a default route, if several have one.
    pub(crate) uplinks: BTreeMap<String, Uplink>,
    /// Whether the kernel supports VXLAN devices, which then occupy the VXLAN port.
    pub(crate) kernel_vxlan: bool,
    /// Whether the kernel lets our rules write to packets.
    pub(crate) can_rewrite_packets: bool,
    /// From the configuration.
    pub(crate) gro_port: Option<GroPort>,
    pub(crate) ipv6: HostIpv6,
    /// The IP versions for which the firewall has a reverse path filter.
    pub(crate) reverse_path_filters: Vec<IpVersion>,
    /// Whether IPv6 is the host's only way to other networks.
    pub(crate) is_ipv6_only: bool,
    /// Identifies the loaded `br_netfilter`, if the host has both that module and a bridge that is not ours.
    pub(crate) bridge_netfilter: Option<u64>,
}

/// Networks without host bits, sorted so that a search among a million of them is quick.
#[derive(Debug, Default, Eq, PartialEq)]
pub(crate) struct NetworkSet(Vec<IpNet>);

/// The kind of interface through which the tunnels leave, as far as the fast path cares.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Card {
    /// An Ethernet interface for which the kernel segments tunnel packets.
    Plain,
    /// An Ethernet interface that segments tunnel packets itself.
    OffloadsTunnels,
    /// There is none, or it is something else, such as WireGuard or a bridge.
    Other,
}

/// What a foreign bridge connects to.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Bridge {
    /// Only to containers on this host: all its ports are veth devices, and it is not an uplink.
    Containers,
    /// To other machines, real or virtual.
    Machines,
}

/// IPv6 in the host's network namespace.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum HostIpv6 {
    /// The kernel does not support IPv6, so workloads have none either.
    Missing,
    /// The administrator has disabled it. Workloads still use it to reach each other.
    Disabled,
    /// Treated like `Disabled`, because the ingress network's MTU is too small for IPv6.
    MtuTooSmall,
    Enabled {
        /// The host's interfaces that accept router advertisements, and `default` if new ones do.
        accept_ra: BTreeSet<String>,
    },
}

/// An interface of the host that has a default route in any routing table.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Uplink {
    /// The mark of its connections, which is also the number of its table.
    pub(crate) mark: u32,
    /// The copies of the routes through it, in that table.
    pub(crate) routes: Vec<Route>,
    /// The rules that select the host's own tables, for the routes that are not copied.
    pub(crate) lookups: BTreeSet<Rule>,
}

/// The state of the host's forwarding sysctls.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct IpForwarding {
    pub(crate) ipv4: Setting,
    pub(crate) ipv6: Setting,
    /// Interfaces that forward an IP version although the host as a whole does not.
    pub(crate) interfaces: BTreeSet<(IpVersion, String)>,
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum Setting {
    #[default]
    Off,
    ForEveryone,
    ForDataPlane,
}

/// What the probes have found.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct ProbeResults {
    /// The path MTU of the cluster, if it is less than the MTU of this host's interface.
    pub(crate) mtu: Option<u16>,
    /// Why the probe socket could not be opened.
    pub(crate) socket_error: Option<String>,
}

impl Underlay {
    pub(crate) fn has_address(&self, addr: IpAddr) -> bool {
        self.addresses.iter().any(|(own, _)| *own == addr) || self.other_addresses.contains(&addr)
    }

    /// This host's addresses that other hosts can use, with their interfaces.
    fn reachable(&self) -> impl Iterator<Item = &(IpAddr, String)> {
        self.addresses.iter().filter(|(ip, _)| is_reachable(ip))
    }

    /// The MTU inside the tunnels of a network whose datagrams have at most `max_mtu` bytes.
    pub(crate) fn inner_mtu(&self, max_mtu: Option<u16>) -> u16 {
        let outer = self
            .path
            .mtu
            .into_iter()
            .chain(max_mtu)
            .fold(self.mtu, u16::min);
        mtu::inner(outer, IpVersion::of(self.addr))
    }

    /// What other hosts should know about this one.
    pub(crate) fn profile(&self) -> HostProfile {
        // Skip container bridges: they come and go, and other hosts have no route to them.
        let addresses = self
            .reachable()
            .filter(|(_, device)| self.bridges.get(device) != Some(&Bridge::Containers))
            .map(|(ip, _)| *ip)
            .chain(self.other_addresses.iter().copied());

        // Put the tunnel address first so that truncation never drops it.
        let addresses = [self.addr]
            .into_iter()
            .chain(addresses.filter(|ip| *ip != self.addr));

        HostProfile {
            addresses: addresses.take(HostProfile::MAX_ADDRESSES).collect(),
            ipv6: self.ipv6.is_enabled(),
            has_ipv6_address: self.reachable().any(|(ip, _)| ip.is_ipv6()),
            lacks_kernel_vxlan: !self.kernel_vxlan,
            gro_port: self.gro_port.map(GroPort::number),
        }
    }
}

impl NetworkSet {
    pub(crate) fn new(mut networks: Vec<IpNet>) -> Self {
        networks.sort();
        networks.shrink_to_fit();
        Self(networks)
    }

    /// The smallest network that contains `net`, or else one that lies within it.
    pub(crate) fn find_overlap(&self, net: IpNet) -> Option<IpNet> {
        let net = net.trunc();
        let around = iter::successors(Some(net), IpNet::supernet)
            .find(|supernet| self.0.binary_search(supernet).is_ok());

        let next = self.0.get(self.0.partition_point(|other| *other < net));
        around.or(next.copied().filter(|next| net.contains(next)))
    }
}

impl HostIpv6 {
    pub(crate) const fn is_enabled(&self) -> bool {
        matches!(self, Self::Enabled { .. })
    }
}

/// Whether other hosts can use an address. Link-local addresses are excluded because they need a scope.
pub(crate) fn is_reachable(ip: &IpAddr) -> bool {
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !(is_link_local || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_overlaps_with_those_around_and_within_it() {
        let networks = ["10.1.2.0/24", "10.1.0.0/16", "10.3.4.5/32", "fd00:1::/48"];
        let set = NetworkSet::new(networks.map(|net| net.parse().unwrap()).to_vec());

        for (net, overlap) in [
            ("10.1.2.3/32", Some("10.1.2.0/24")),
            ("10.1.3.0/24", Some("10.1.0.0/16")),
            ("10.2.0.0/16", None),
            ("10.3.0.0/16", Some("10.3.4.5/32")),
            ("10.4.0.0/16", None),
            ("fd00::/16", Some("fd00:1::/48")),
        ] {
            let found = set.find_overlap(net.parse().unwrap());
            assert_eq!(found, overlap.map(|net| net.parse().unwrap()), "{net}");
        }
    }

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
