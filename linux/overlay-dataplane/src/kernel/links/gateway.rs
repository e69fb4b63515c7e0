//! The gateway bridge with its routes and sysctls.

use overlay_core::MacAddr;
use overlay_linux::link::{Change, Desired, Link, NeighbourKey, Op, Route, Rule};

use super::{accept_replies, ignore_router_advertisements, set_ipv6};
use crate::kernel::routing_mesh::uplinks;
use crate::model::{
    ip_fields::IpFields,
    link_names::{GATEWAY_BRIDGE, name},
    topology::{LocalNamespace, Topology},
    underlay::HostIpv6,
};

pub(super) fn add_bridge(desired: &mut Desired, topology: &Topology) {
    let mut bridge = Link::bridge().with_mtu(topology.underlay.mtu);
    for ip in topology.gateway.ip_versions() {
        bridge.addresses.insert(topology.gateway.own(ip.version));
    }

    // Pin the MAC address. By default a bridge takes the lowest address among its ports, which
    // would change as workloads come and go, leaving the others with a stale ARP entry for up to a
    // minute.
    bridge.mac = Some(MacAddr::from_ipv4(topology.gateway.address.addr()));
    desired.links.insert(name(GATEWAY_BRIDGE), bridge);

    // Docker looks for free subnets in the main routing table, so ours needs a route there. A
    // working route would shadow real hosts in the same range, so use a TOS value that never
    // matches.
    desired.routes.insert(Route {
        tos: UNUSED_TOS,
        ..Route::on_link(topology.gateway.address.into(), name(GATEWAY_BRIDGE))
    });

    accept_replies(desired, GATEWAY_BRIDGE);
    add_sysctls(desired, topology);
}

/// Lets the packets of workloads pass a strict reverse path filter, as the firewalls of NixOS and firewalld have.
///
/// They arrive on the bridge, whereas the routes to workloads point at their veths. The filter looks a route
/// up as if the host were sending, so such lookups get a table that points at the bridge. Forwarded packets
/// still take the veths.
///
/// This is only done where there is such a filter, because the first policy rule makes every route lookup of
/// the host more expensive.
pub(super) fn add_reverse_paths(
    desired: &mut Desired,
    topology: &Topology,
    to_workloads: &[Route],
) {
    for ip in filtered_versions(topology) {
        let routes = to_workloads
            .iter()
            .filter(|route| ip.matches(route.dest.addr()));
        for route in routes {
            desired.routes.insert(Route {
                table: REVERSE_PATHS,
                dev: Some(name(GATEWAY_BRIDGE)),
                ..route.clone()
            });
        }
        desired.rules.insert(Rule {
            iif: Some(name("lo")),
            ..Rule::new(ip.version, uplinks::RULE_PREFERENCE, REVERSE_PATHS)
        });
    }
}

/// The host's own packets follow the [reverse paths](add_reverse_paths), and should not have to ask all
/// workloads for an address.
pub(super) fn add_neighbours(
    desired: &mut Desired,
    topology: &Topology,
    namespace: &LocalNamespace,
) {
    for ip in filtered_versions(topology) {
        for addr in namespace.bridge_addresses() {
            let key = NeighbourKey {
                dev: name(GATEWAY_BRIDGE),
                ip: topology.gateway.interface(addr, ip.version).addr(),
            };
            let mac = MacAddr::from_ipv4(namespace.bridge_addr);
            desired.neighbours.insert(key, mac);
        }
    }
}

/// The IP versions of the bridge for which the firewall has a reverse path filter.
fn filtered_versions(topology: &Topology) -> impl Iterator<Item = &IpFields> {
    let versions = topology.gateway.ip_versions().iter();
    versions.filter(|ip| topology.underlay.reverse_path_filters.contains(&ip.version))
}

fn add_sysctls(desired: &mut Desired, topology: &Topology) {
    ignore_router_advertisements(desired, topology, GATEWAY_BRIDGE);

    if let HostIpv6::Enabled { accept_ra } = &topology.underlay.ipv6
        && topology.gateway.ipv6
    {
        // With forwarding enabled, the kernel ignores router advertisements unless accept_ra is 2.
        for device in accept_ra {
            set_ipv6(desired, device, "accept_ra", "2");
        }
    }
}

/// Deletes the subnet route that the kernel adds for the bridge, because it would shadow real hosts
/// in the same range. Each workload has a host route instead.
pub(super) fn delete_subnet_route(topology: &Topology) -> Op {
    let route = Route::on_link(topology.gateway.address.into(), name(GATEWAY_BRIDGE));
    Op::new(Change::DeleteRoute { route })
}

/// One of our routing tables. No uplink uses it, because no interface has the index 0.
const REVERSE_PATHS: u32 = uplinks::uplink_mark(0);
/// DSCP 63. Route lookups use only the lower three bits of a packet's DSCP, so none matches this.
const UNUSED_TOS: u8 = 0xfc;
