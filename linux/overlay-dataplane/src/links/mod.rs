//! The links, addresses, routes and neighbours of the host and its workloads.

mod gateway;
mod ingress;
mod overlays;
mod sync;
mod workloads;

use overlay_core::mtu;
use overlay_linux::link::{Desired, IpVersion, LinkError, Netlink, Ownership, Route, Rule};

pub(crate) use self::{
    ingress::ingress_mac,
    sync::{HostLinks, LinkSync},
    workloads::prepare_workload,
};
use crate::{
    direct_workloads,
    link_names::{GATEWAY_BRIDGE, name},
    mark, mesh_addresses,
    topology::{DataPlaneKind, Topology},
};

/// The links, routing tables and policy rules of the host that belong to the data plane.
pub(crate) fn ownership() -> Ownership {
    Ownership::new(OWNER)
        .with_tables(mark::RANGE)
        .with_rules(RULE_PREFERENCE..=RULE_PREFERENCE)
}

/// Opens a socket in the calling thread's namespace.
pub(crate) fn open_netlink() -> Result<Netlink, LinkError> {
    Netlink::open().map_err(open_error)
}

fn open_error(source: std::io::Error) -> LinkError {
    LinkError::Io {
        operation: "open netlink".into(),
        source,
    }
}

/// Everything but the entries for endpoints on other hosts.
fn desired(topology: &Topology) -> Desired {
    let mut desired = Desired::default();
    gateway::add_bridge(&mut desired, topology);

    if let Some(network) = &topology.ingress {
        ingress::add_device(&mut desired, network, topology);

        let has_ipv4_replies = !direct_workloads::serve_all_connections(topology, IpVersion::V4);
        for peer in network.peers.values() {
            ingress::add_peer(&mut desired, network, peer, topology.gateway.ipv6);
            if has_ipv4_replies {
                ingress::add_return_route(&mut desired, network, peer, peer.address);
            }
        }

        add_routes_to_mesh_subnets(&mut desired, topology);
    }

    for network in topology.overlays.values() {
        if let DataPlaneKind::Kernel(layout) = network.data_plane {
            overlays::add_device(&mut desired, topology, network, layout);
        }
    }

    let mesh_subnets = topology.mesh_subnets(IpVersion::V4);
    for workload in topology.workloads.values() {
        workloads::add_overlay_links(&mut desired, topology, workload);

        if workload.is_on_gateway_bridge {
            // Without a mesh subnet, replies to clients of published ports take the default route.
            let replies_by_default_route = workload.ingress_addr.is_some()
                && !mesh_subnets.contains_key(&workload.bridge_addr);
            workloads::add_gateway_link(&mut desired, topology, workload, replies_by_default_route);
        }
    }

    desired
}

fn add_routes_to_mesh_subnets(desired: &mut Desired, topology: &Topology) {
    for version in [IpVersion::V4, IpVersion::V6] {
        for (workload, subnet) in topology.mesh_subnets(version) {
            if let Some(address) = topology.gateway.interface(workload, version) {
                let route = Route::via(subnet, address.addr());
                add_mesh_route(desired, through(GATEWAY_BRIDGE, route));
            }
        }
    }
}

/// Changes an IPv6 setting of a device. A device whose MTU is too small for IPv6 has none.
fn set_ipv6(desired: &mut Desired, device: &str, key: &str, value: &str) {
    let device_mtu = desired.links.get(device).and_then(|link| link.mtu);
    if device_mtu.is_some_and(|it| it < mtu::MIN_IPV6.into()) {
        return;
    }

    // With slashes, because the name of a device may contain a dot.
    set_sysctl(desired, &format!("net/ipv6/conf/{device}/{key}"), value);
}

fn set_sysctl(desired: &mut Desired, key: &str, value: &str) {
    desired.sysctls.insert(key.to_owned(), value.to_owned());
}

/// Adds a route to addresses of the routing mesh. It takes precedence over the policy rules of the
/// host, such as those of a VPN.
///
/// Those of IPv4 are in the table `local`, which comes first without a rule: the first rule makes
/// all lookups of the host slower.
fn add_mesh_route(desired: &mut Desired, route: Route) {
    let version = IpVersion::of(route.dest.addr());
    if version == IpVersion::V4 {
        desired.routes.insert(route.in_table(Route::LOCAL));
        return;
    }

    desired.routes.insert(route.in_table(MESH_ROUTING_TABLE));
    for to in [
        mesh_addresses::between_hosts(version),
        mesh_addresses::workload_subnets(version),
    ] {
        desired.rules.insert(Rule {
            to: Some(to),
            ..Rule::new(version, RULE_PREFERENCE, MESH_ROUTING_TABLE)
        });
    }
}

/// Sets the device of a route. The host has no routes to the IPv4 subnets of these devices.
fn through(device: &str, route: Route) -> Route {
    Route {
        dev: Some(name(device)),
        onlink: route.dest.addr().is_ipv4(),
        ..route
    }
}

/// The owner of the links that the data plane creates. It must never change: links outlive programs.
const OWNER: &str = "overlay-dataplane";
/// The routing table with the IPv6 routes to hosts and workloads that serve published ports. In a
/// workload's namespace it has the route for replies from its mesh subnets. No host has this mark.
const MESH_ROUTING_TABLE: u32 = mark::BASE;
/// The preference of the policy rules for published ports.
const RULE_PREFERENCE: u32 = 147;

#[cfg(test)]
mod tests;
