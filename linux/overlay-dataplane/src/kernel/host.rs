//! Read-only queries about the calling thread's network namespace, for use by control planes.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use nix::{errno::Errno, net::if_::if_nametoindex};
use overlay_linux::link::{Interface, LinkName, Route};

pub use crate::kernel::routing_mesh::uplinks::uplink_mark;
pub use crate::model::link_names::{GATEWAY_BRIDGE, INGRESS_DEVICE};
use crate::{
    dns,
    kernel::netlink,
    model::{gateway::GatewayBridge, underlay::is_reachable},
};

/// Address ranges that the host already uses and overlay subnets should avoid. Both lists are sorted.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct NetworksInUse {
    /// What the host itself depends on: the subnets of its addresses, its routers and its DNS
    /// servers.
    pub attached: Vec<IpNet>,
    /// The other private networks to which it has routes, in any routing table. Such a route may
    /// cover all of 10.0.0.0/8, so it is not always possible to avoid them.
    pub routed: Vec<IpNet>,
}

/// Returns the address and subnet that the gateway bridge has, or would be given.
///
/// A bridge left by a previous data plane keeps its address, because workloads may still depend on
/// it. Otherwise the result is `configured`, or the first of the [`gateway_candidates`] that
/// overlaps neither the [`networks_in_use`] nor `avoided` (pass the other hosts' addresses and the
/// overlay subnets). If no candidate is free, the search is repeated ignoring routed networks, and
/// then ignoring `avoided` as well.
///
/// # Errors
///
/// The kernel's links or routes, or the host's DNS servers, cannot be read.
pub fn gateway_network(configured: Option<Ipv4Net>, avoided: &[IpNet]) -> io::Result<Ipv4Net> {
    if let Some(gateway) = existing_gateway_network()?.or(configured) {
        return Ok(gateway);
    }

    let in_use = networks_in_use(&dns::host_servers()?)?;
    Ok(select_gateway(&in_use, avoided))
}

/// The default choices for the gateway bridge's address, in Docker's order: the first address of
/// each subnet from 172.18.0.0/16 to 172.31.0.0/16, then of each /20 in 192.168.0.0/16.
pub fn gateway_candidates() -> impl Iterator<Item = Ipv4Net> {
    let large = (18..=31).map(|second| Ipv4Net::new_assert(Ipv4Addr::new(172, second, 0, 1), 16));
    let small = (0..16).map(|n| Ipv4Net::new_assert(Ipv4Addr::new(192, 168, n * 16, 1), 20));
    large.chain(small)
}

/// Returns the networks that the host uses, including its `dns_servers` but not the
/// [`gateway_network`].
///
/// # Errors
///
/// The kernel's links or routes cannot be read.
pub fn networks_in_use(dns_servers: &[IpAddr]) -> io::Result<NetworksInUse> {
    let netlink = netlink::open_netlink().map_err(io::Error::other)?;
    let interfaces = netlink.interfaces().map_err(io::Error::other)?;
    let routes = netlink.routes_of_all_tables().map_err(io::Error::other)?;
    Ok(networks_of_others(&interfaces, &routes, dns_servers))
}

/// Collects the networks of these interfaces and routes, ignoring the data plane's own links.
pub(crate) fn networks_of_others(
    interfaces: &[Interface],
    routes: &[Route],
    dns_servers: &[IpAddr],
) -> NetworksInUse {
    let mut own_links = BTreeSet::new();
    let mut addresses = Vec::new();
    for interface in interfaces {
        if is_own_link(interface) {
            own_links.insert(&interface.name);
        } else {
            addresses.extend(&interface.addresses);
        }
    }

    let mut of_others = Vec::new();
    let mut dns_servers = dns_servers.to_vec();
    for route in routes.iter().filter(|route| route.table != Route::LOCAL) {
        if !route
            .dev
            .as_ref()
            .is_some_and(|device| own_links.contains(device))
        {
            of_others.push(route.clone());
        } else if route.via.is_some() {
            // The host may use a DNS server inside an overlay network that we expose to it. That
            // must not make the network conflict with itself.
            dns_servers.retain(|server| !route.dest.contains(server));
        }
    }
    select_networks(&addresses, &of_others, &dns_servers)
}

/// Whether a network lies entirely in private address space: RFC 1918, the shared range of RFC
/// 6598, or unique local addresses (RFC 4193).
#[must_use]
pub fn is_private(net: IpNet) -> bool {
    PRIVATE_NETWORKS
        .iter()
        .any(|network| network.contains(&net))
}

/// Returns the interfaces on which traffic from clients and other hosts can arrive: every interface
/// that is up, including tunnels such as WireGuard, except loopback, bridge ports and the data
/// plane's own links.
pub(crate) fn external_interfaces(interfaces: &[Interface]) -> BTreeSet<String> {
    interfaces
        .iter()
        .filter(|interface| interface.up && is_external(interface))
        .map(|interface| interface.name.to_string())
        .collect()
}

/// Returns the index of the named link, or `None` if it does not exist. A recreated link has a new
/// index. The cost does not depend on the number of links.
///
/// # Errors
///
/// The process cannot open a socket.
pub fn link_index(name: &LinkName) -> io::Result<Option<u32>> {
    match if_nametoindex(name.as_str()) {
        Ok(index) => Ok(Some(index)),
        Err(Errno::ENODEV) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// Whether the links in this group, as `ip link` shows it, are those that the data plane creates.
#[must_use]
pub fn is_own_link_group(group: u32) -> bool {
    let own = netlink::ownership().group();
    [own, own.in_other_namespaces(), own.for_deletion()]
        .map(u32::from)
        .contains(&group)
}

pub(crate) fn is_external(interface: &Interface) -> bool {
    interface.master.is_none() && interface.name.as_str() != "lo" && !is_own_link(interface)
}

pub(crate) fn is_own_link(interface: &Interface) -> bool {
    is_own_link_group(interface.group.into())
}

fn existing_gateway_network() -> io::Result<Option<Ipv4Net>> {
    let netlink = netlink::open_netlink().map_err(io::Error::other)?;
    let bridge = netlink
        .interface(GATEWAY_BRIDGE)
        .map_err(io::Error::other)?;
    let Some(bridge) = bridge.filter(is_own_link) else {
        return Ok(None);
    };

    Ok(bridge.addresses.iter().find_map(|net| match net {
        IpNet::V4(net) => Some(*net),
        IpNet::V6(_) => None,
    }))
}

fn select_gateway(in_use: &NetworksInUse, avoided: &[IpNet]) -> Ipv4Net {
    free_gateway(&[&in_use.attached, avoided, &in_use.routed])
        .or_else(|| free_gateway(&[&in_use.attached, avoided]))
        .or_else(|| free_gateway(&[&in_use.attached]))
        .unwrap_or(GatewayBridge::DEFAULT_ADDRESS)
}

/// The first candidate that does not overlap any of the listed networks.
fn free_gateway(lists: &[&[IpNet]]) -> Option<Ipv4Net> {
    gateway_candidates().find(|candidate| {
        let subnet = IpNet::V4(candidate.trunc());
        !lists
            .iter()
            .copied()
            .flatten()
            .any(|used| used.contains(&subnet) || subnet.contains(used))
    })
}

fn select_networks(addresses: &[IpNet], routes: &[Route], dns_servers: &[IpAddr]) -> NetworksInUse {
    let mut attached = BTreeSet::new();
    for address in addresses
        .iter()
        .filter(|address| is_reachable(&address.addr()))
    {
        attached.insert(address.trunc());
    }

    let routers = routes.iter().filter_map(|route| route.via);
    for server in routers.chain(dns_servers.iter().copied()) {
        if is_reachable(&server) && !attached.iter().any(|net| net.contains(&server)) {
            attached.insert(IpNet::from(server));
        }
    }

    // An overlay network with this subnet would hide the gateway from its workloads.
    attached.insert(GatewayBridge::IPV6_SUBNET.into());

    // Considering only private ranges skips default routes, and the /1 halves that VPNs split them
    // into.
    let mut routed = BTreeSet::new();
    for route in routes {
        if is_private(route.dest) && !attached.contains(&route.dest) {
            routed.insert(route.dest);
        }
    }

    NetworksInUse {
        attached: attached.into_iter().collect(),
        routed: routed.into_iter().collect(),
    }
}

const PRIVATE_NETWORKS: [IpNet; 5] = [
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8)),
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10)),
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 12)),
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 0, 0), 16)),
    IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::from_bits(0xfc << 120), 7)),
];

#[cfg(test)]
mod tests {
    use overlay_linux::link::LinkName;

    use super::*;

    #[test]
    fn addresses_routers_and_dns_servers_are_attached_and_private_routes_are_routed() {
        let addresses = nets(&["127.0.0.1/8", "192.0.2.7/24", "10.0.1.3/32", "fe80::1/64"]);
        let routes = [
            Route::default_via("192.0.2.1".parse().unwrap()),
            Route::via("10.0.0.0/16".parse().unwrap(), "10.0.0.1".parse().unwrap()),
            on_link("10.0.0.1/32", "eth1"),
            on_link("192.0.2.0/24", "eth0"),
            on_link("0.0.0.0/1", "tun0"),
            on_link("8.0.0.0/5", "tun0"),
            on_link("10.0.0.0/8", "tun0"),
            on_link("fd00:1::/48", "tun0"),
            on_link("ff00::/8", "eth0"),
        ];
        let servers =
            ["127.0.0.53", "192.0.2.53", "10.9.9.9", "::1"].map(|addr| addr.parse().unwrap());

        let in_use = select_networks(&addresses, &routes, &servers);

        let mut attached = nets(&["10.0.0.1/32", "10.0.1.3/32", "10.9.9.9/32", "192.0.2.0/24"]);
        attached.push(GatewayBridge::IPV6_SUBNET.into());
        assert_eq!(in_use.attached, attached);
        assert_eq!(
            in_use.routed,
            nets(&["10.0.0.0/8", "10.0.0.0/16", "fd00:1::/48"])
        );
    }

    #[test]
    fn the_gateway_avoids_routed_networks_as_long_as_that_is_possible() {
        let mut in_use = NetworksInUse {
            attached: nets(&["172.18.0.9/32"]),
            routed: nets(&["172.20.0.0/14"]),
        };
        let other_hosts = nets(&["172.19.3.4/32"]);
        let gateway = select_gateway(&in_use, &other_hosts);
        assert_eq!(gateway.to_string(), "172.24.0.1/16");

        in_use.routed = nets(&["172.16.0.0/12", "192.168.0.0/16"]);
        let gateway = select_gateway(&in_use, &other_hosts);
        assert_eq!(gateway.to_string(), "172.20.0.1/16");
    }

    fn nets(texts: &[&str]) -> Vec<IpNet> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn on_link(net: &str, dev: &str) -> Route {
        Route::on_link(net.parse().unwrap(), LinkName::new(dev).unwrap())
    }
}
