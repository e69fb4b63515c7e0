//! The links, addresses, routes and neighbours of the host and its workloads.
//!
//! They are built from fragments: one for the host, one for each network and one for each namespace. An update
//! builds only the fragments that it touches, as they were and as they will be, and applies the difference.

mod echo;
mod finisher;
mod gateway;
mod ingress;
mod offloads;
mod overlays;
mod paused;
mod route_claims;
mod sync;
mod user_space;
mod workloads;

use overlay_core::mtu;
use overlay_linux::link::{Desired, Route};

pub(crate) use self::paused::lacks_only_tunnels;
pub(crate) use self::route_claims::RouteClaims;
pub(crate) use self::sync::{HostLinks, LinkSync, are_in_place};
use crate::{
    kernel::{host_access, netlink::set_sysctl, routing_mesh::uplinks, tap},
    model::{
        topology::{LocalNamespace, Topology},
        touched::Touched,
        underlay::HostIpv6,
    },
};

/// Builds the touched fragments, except for the entries of remote endpoints.
fn desired(topology: &Topology, touched: &Touched, claims: &RouteClaims) -> Desired {
    // Every namespace has a port on the bridge, and may have entries on it.
    let mut desired = Desired::default();
    gateway::add_bridge(&mut desired, topology);

    for id in &touched.networks {
        if let Some(network) = topology.overlays.get(id) {
            overlays::add_device(&mut desired, topology, network);
        } else if let Some(network) = topology.ingress_named(id) {
            ingress::add_device(&mut desired, topology, network);
        }
    }
    if touched.is_everything {
        add_host(&mut desired, topology);
    }

    for inode in &touched.namespaces {
        if let Some(namespace) = topology.namespaces.get(inode) {
            add_namespace_links(&mut desired, topology, namespace);
            add_namespace_routes(&mut desired, topology, namespace, claims);
        }
    }

    let to_workloads = routes_to_workloads(&desired);
    gateway::add_reverse_paths(&mut desired, topology, &to_workloads);
    uplinks::add_routes(&mut desired, topology, &to_workloads);
    desired
}

fn add_host(desired: &mut Desired, topology: &Topology) {
    finisher::add_lanes(desired, topology);
    echo::add_device(desired, topology);
    if let Some(network) = &topology.ingress {
        ingress::add_peers(desired, topology, network);
    }
}

fn add_namespace_links(desired: &mut Desired, topology: &Topology, namespace: &LocalNamespace) {
    for workload in &namespace.workloads {
        workloads::add_overlay_links(desired, topology, workload);
        tap::add_link(desired, workload);
    }
    if namespace.is_on_gateway_bridge() {
        workloads::add_gateway_link(desired, topology, namespace);
    }
}

fn add_namespace_routes(
    desired: &mut Desired,
    topology: &Topology,
    namespace: &LocalNamespace,
    claims: &RouteClaims,
) {
    for (dest, route) in host_access::wanted_routes(topology, namespace) {
        if claims.owner(dest) == Some(namespace.netns.inode()) {
            host_access::add_route(desired, topology, dest, route);
        }
    }
    gateway::add_neighbours(desired, topology, namespace);
}

/// The routes through the ports of the gateway bridge.
fn routes_to_workloads(desired: &Desired) -> Vec<Route> {
    let through_port = desired.routes.iter().filter(|route| {
        let link = route.dev.as_ref().and_then(|dev| desired.links.get(dev));
        link.is_some_and(|link| link.master.is_some())
    });
    through_port.cloned().collect()
}

/// Lets a device receive replies from workloads that serve published ports.
fn accept_replies(desired: &mut Desired, device: &str) {
    // Routes to workloads point at their veth rather than the bridge, so strict reverse-path
    // filtering would drop their packets. The kernel uses the maximum of this value and `all`, so
    // loose mode (2) always wins.
    set_sysctl(desired, &format!("net/ipv4/conf/{device}/rp_filter"), "2");

    // Needed for replies to clients on 127.0.0.1. The boundary drops anything else sent to 127.0.0.0/8.
    set_sysctl(
        desired,
        &format!("net/ipv4/conf/{device}/route_localnet"),
        "1",
    );
}

/// Keeps a workload from becoming the host's router, even if our rules have just been deleted. New
/// devices would otherwise inherit `accept_ra = 2` while the host forwards IPv6.
fn ignore_router_advertisements(desired: &mut Desired, topology: &Topology, device: &str) {
    if topology.underlay.ipv6 != HostIpv6::Missing {
        set_ipv6(desired, device, "accept_ra", "0");
    }
}

/// Turns IPv6 on or off for the host's end of a workload's link. A link with IPv6 sends several packets when
/// it comes up, and gets routes that every later deletion of a link has to search.
fn set_ipv6_use(desired: &mut Desired, topology: &Topology, device: &str, is_used: bool) {
    ignore_router_advertisements(desired, topology, device);
    if topology.underlay.ipv6 != HostIpv6::Missing {
        set_ipv6(
            desired,
            device,
            "disable_ipv6",
            if is_used { "0" } else { "1" },
        );
    }
}

/// Without an address, the host's processes do not send multicast through the device.
fn suppress_link_local_address(desired: &mut Desired, topology: &Topology, device: &str) {
    if topology.underlay.ipv6 != HostIpv6::Missing {
        set_ipv6(desired, device, "addr_gen_mode", "1");
    }
}

/// Sets an IPv6 sysctl of a device, unless its MTU is too small for IPv6 and the sysctl does not exist.
fn set_ipv6(desired: &mut Desired, device: &str, key: &str, value: &str) {
    let device_mtu = desired.links.get(device).and_then(|link| link.mtu);
    if device_mtu.is_some_and(|device_mtu| device_mtu < mtu::MIN_IPV6.into()) {
        return;
    }

    // Separate with slashes, because a device name may contain dots.
    set_sysctl(desired, &format!("net/ipv6/conf/{device}/{key}"), value);
}

#[cfg(test)]
mod tests;
