//! Read-only queries about the calling thread's network namespace, for use by control planes.

pub(crate) mod routes;

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use nix::{errno::Errno, net::if_::if_nametoindex};
use overlay_linux::link::{Interface, LinkName};

pub use crate::kernel::routing_mesh::uplinks::uplink_mark;
pub use crate::model::link_names::{GATEWAY_BRIDGE, INGRESS_DEVICE};
use crate::{
    dns,
    kernel::{host::routes::NetworkSurvey, netlink},
    model::gateway::GatewayBridge,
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

    let mut survey = NetworkSurvey::new(&interfaces, dns_servers);
    netlink
        .for_each_route(|entry| survey.add(entry))
        .map_err(io::Error::other)?;
    Ok(survey.finish())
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

const PRIVATE_NETWORKS: [IpNet; 5] = [
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8)),
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10)),
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 12)),
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 0, 0), 16)),
    IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::from_bits(0xfc << 120), 7)),
];

#[cfg(test)]
mod tests {
    use super::*;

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
}
