//! Queries about the calling thread's network namespace, for the control plane. They change nothing.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use ipnet::{IpNet, Ipv4Net};
use overlay_linux::link::{Interface, LinkError, Route};

use crate::{gateway::GatewayBridge, link_names::GATEWAY_BRIDGE, links, underlay::is_reachable};

/// The address and subnet that the gateway bridge has or will get.
///
/// If an earlier data plane has left the bridge, its address stays, because workloads may still use
/// it. Otherwise it is `configured`, or else the first of 172.18.0.0/16 to 172.31.0.0/16 and the
/// /20 subnets of 192.168.0.0/16 to which the host has no route.
#[must_use]
pub fn gateway_network(configured: Option<Ipv4Net>) -> Ipv4Net {
    existing_gateway_network()
        .or(configured)
        .or_else(free_gateway_network)
        .unwrap_or(GatewayBridge::DEFAULT_ADDRESS)
}

/// The networks that the subnets of overlay networks should avoid, sorted.
///
/// These are the networks on the host's own links, its `dns_servers`, and the subnets of the
/// gateway bridge with the address `gateway`. Networks behind a router are left out: such routes
/// often cover all of 10.0.0.0/8.
///
/// # Errors
///
/// The kernel's links or routes cannot be read.
pub fn networks_in_use(gateway: Ipv4Net, dns_servers: &[IpAddr]) -> Result<Vec<IpNet>, LinkError> {
    let netlink = links::open_netlink()?;
    let mut own_links = BTreeSet::new();
    for interface in netlink.interfaces()? {
        if is_own_link(&interface) {
            own_links.insert(interface.name);
        }
    }

    let mut routes = netlink.routes()?;
    routes.retain(|route| {
        route
            .dev
            .as_ref()
            .is_none_or(|dev| !own_links.contains(dev))
    });

    Ok(select_networks(&routes, dns_servers, gateway))
}

/// The names of the interfaces on which clients and other hosts can arrive. These are all that are
/// up, also tunnels such as WireGuard's, except for the loopback device, ports of bridges and the
/// data plane's own links.
#[must_use]
pub fn external_interfaces(interfaces: &[Interface]) -> BTreeSet<String> {
    interfaces
        .iter()
        .filter(|interface| interface.up && is_external(interface))
        .map(|interface| interface.name.to_string())
        .collect()
}

pub(crate) fn is_external(interface: &Interface) -> bool {
    interface.master.is_none() && interface.name.as_str() != "lo" && !is_own_link(interface)
}

fn is_own_link(interface: &Interface) -> bool {
    let group = links::ownership().group();
    interface.group == group || interface.group == group.in_other_namespaces()
}

fn existing_gateway_network() -> Option<Ipv4Net> {
    let bridge = links::open_netlink()
        .ok()?
        .interface(GATEWAY_BRIDGE)
        .ok()??;
    if !is_own_link(&bridge) {
        return None;
    }

    bridge.addresses.iter().find_map(|net| match net {
        IpNet::V4(net) => Some(*net),
        IpNet::V6(_) => None,
    })
}

/// The first address of the first candidate that overlaps with no route.
fn free_gateway_network() -> Option<Ipv4Net> {
    let mut routes = links::open_netlink().ok()?.routes().ok()?;
    routes.retain(|route| route.dest.prefix_len() > 0);

    let large = (18..=31).map(|second| Ipv4Net::new_assert(Ipv4Addr::new(172, second, 0, 1), 16));
    let small = (0..16).map(|n| Ipv4Net::new_assert(Ipv4Addr::new(192, 168, n * 16, 1), 20));

    large.chain(small).find(|candidate| {
        let subnet = IpNet::V4(candidate.trunc());
        let mut destinations = routes.iter().map(|route| route.dest);
        !destinations.any(|used| used.contains(&subnet) || subnet.contains(&used))
    })
}

fn select_networks(routes: &[Route], dns_servers: &[IpAddr], gateway: Ipv4Net) -> Vec<IpNet> {
    let mut networks = BTreeSet::new();
    for route in routes {
        let is_default_route = route.dest.prefix_len() == 0;
        if route.via.is_none() && !is_default_route && is_reachable(&route.dest.addr()) {
            networks.insert(route.dest);
        }
    }

    for server in dns_servers.iter().filter(|server| is_reachable(server)) {
        if !networks.iter().any(|net| net.contains(server)) {
            networks.insert(IpNet::from(*server));
        }
    }

    // An overlay network with one of these subnets would hide the gateway from its workloads.
    networks.insert(gateway.trunc().into());
    networks.insert(GatewayBridge::IPV6_SUBNET.into());

    networks.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use overlay_linux::link::LinkName;

    use super::*;

    #[test]
    fn only_on_link_networks_are_in_use() {
        let routes = [
            Route::default_via("192.0.2.1".parse().unwrap()),
            on_link("0.0.0.0/0", "ppp0"),
            Route::via("10.0.0.0/8".parse().unwrap(), "192.0.2.9".parse().unwrap()),
            on_link("192.0.2.0/24", "eth0"),
            on_link("10.0.1.0/24", "tun0"),
            on_link("172.17.0.0/16", "docker0"),
            on_link("fe80::/64", "eth0"),
            on_link("fd00:1::/64", "eth0"),
            on_link("ff00::/8", "eth0"),
            on_link("169.254.0.0/16", "eth0"),
        ];
        let servers = ["127.0.0.53", "192.0.2.53", "10.9.9.9", "::1"].map(|it| it.parse().unwrap());

        let networks = select_networks(&routes, &servers, GatewayBridge::DEFAULT_ADDRESS);

        let networks: Vec<String> = networks.iter().map(ToString::to_string).collect();
        let expected = [
            "10.0.1.0/24",
            "10.9.9.9/32",
            "172.17.0.0/16",
            "172.18.0.0/16",
            "192.0.2.0/24",
            "fd00:1::/64",
            "fd73:aeaa:b819::/64",
        ];
        assert_eq!(networks, expected);
    }

    fn on_link(net: &str, dev: &str) -> Route {
        Route::on_link(net.parse().unwrap(), LinkName::new(dev).unwrap())
    }
}
