//! The interfaces of the workloads.

use std::sync::Arc;

use ipnet::IpNet;
use overlay_core::MacAddr;
use overlay_linux::link::{Desired, IpVersion, Link, NeighbourKey, NetnsLink, Route};

use super::{set_ipv6_use, set_sysctl, user_space};
use crate::{
    LinkName,
    kernel::routing_mesh::neighbour_addr,
    model::{
        gateway::GatewayIpv6,
        link_names::{GATEWAY_BRIDGE, gateway_link_name, name, overlay_link_name},
        topology::{LocalNamespace, LocalWorkload, OverlayInterface, Topology},
    },
};

/// Adds the workload's interface in each of its overlay networks. Each is a veth pair, so that the
/// host can tell which workload sent a frame by the device that it arrived on.
pub(super) fn add_overlay_links(
    desired: &mut Desired,
    topology: &Topology,
    workload: &LocalWorkload,
) {
    for link in topology.interfaces(workload) {
        let mtu = topology.mtu_of(link.network);
        let mut inner = inner_end(workload, &link.interface.name)
            .with_mac(link.interface.mac)
            .with_mtu(mtu);
        inner.addresses.extend(&link.interface.addresses);
        limit_ipv4_routes(&mut inner, topology, link);

        let veth = if link.network.is_in_user_space() {
            user_space::workload_link(topology, link.network, inner)
        } else {
            Link::veth(inner)
        };

        let device = overlay_link_name(&workload.netns, link.interface);
        desired.links.insert(device.clone(), veth.with_mtu(mtu));
        set_ipv6_use(desired, topology, device.as_str(), false);
    }
}

/// Adds the namespace's interface on the gateway bridge.
pub(super) fn add_gateway_link(
    desired: &mut Desired,
    topology: &Topology,
    namespace: &LocalNamespace,
) {
    let device = gateway_link_name(&namespace.netns);
    let mac = MacAddr::from_ipv4(namespace.bridge_addr);
    let mtu = topology.underlay.mtu;
    let mut inner = inner_end(namespace.first_workload(), &namespace.gateway_interface)
        .with_mac(mac)
        .with_mtu(mtu);

    // Programs take their own address from the interface with the lowest index or, like Java, from the
    // newest one. This index is high, and makes the link the first to be created.
    inner.index = Some(GATEWAY_INTERFACE_INDEX);

    for ip in namespace.ip_versions() {
        for addr in namespace.bridge_addresses() {
            // Servers that trust "the local subnet" need the real prefix length to recognise clients on the
            // host. Only the address that lasts as long as the link has it, because the kernel would delete
            // the others of its subnet along with it.
            let on_bridge = topology.gateway.interface(addr, ip.version);
            let has_prefix = ip.version == IpVersion::V4 && addr == namespace.bridge_addr;
            let addr = on_bridge.addr();
            inner
                .addresses
                .insert(if has_prefix { on_bridge } else { addr.into() });

            // Route through the veth rather than the bridge. Otherwise `br_netfilter` would bridge
            // a workload's connection to a port published on its own host, and port isolation would
            // drop it.
            desired.routes.insert(Route {
                src: Some(topology.gateway.own(ip.version).addr()),
                ..Route::on_link(IpNet::from(addr), device.clone())
            });
            let dev = device.clone();
            desired
                .neighbours
                .insert(NeighbourKey { dev, ip: addr }, mac);
        }

        for endpoint in namespace.mesh_endpoints() {
            let key = NeighbourKey {
                dev: device.clone(),
                ip: neighbour_addr(endpoint.address, ip.version),
            };
            desired.neighbours.insert(key, endpoint.mac);
        }
    }

    // Isolate the bridge port, so that workloads can reach each other only through overlay networks.
    let mut outer = Link::veth(inner)
        .with_mtu(mtu)
        .with_master(name(GATEWAY_BRIDGE))
        .isolated();

    if namespace.has_published_ports() {
        // Masquerading takes the address of the outgoing link. Without one, local clients would arrive from the
        // host's first address, which is often public.
        let gateway = topology.gateway.own(IpVersion::V4).addr();
        outer.addresses.insert(IpNet::from(gateway));

        // Connections from 127.0.0.1 leave through this link.
        let route_localnet = format!("net/ipv4/conf/{device}/route_localnet");
        set_sysctl(desired, &route_localnet, "1");
    }

    // The bridge cannot learn this, because the workload's frames reach it through the finisher.
    outer.sticky_mac = Some(mac);
    desired.links.insert(device.clone(), outer);
    let has_ipv6 = namespace.ipv6 != GatewayIpv6::Off;
    set_ipv6_use(desired, topology, device.as_str(), has_ipv6);
}

/// An interface that leaves IPv6 and a smaller MTU up to the workload.
fn inner_end(workload: &LocalWorkload, name: &LinkName) -> NetnsLink {
    NetnsLink {
        // The router of a virtual machine is all ours.
        may_lower_mtu: workload.tap.is_none(),
        has_ipv6_on_demand: true,
        ..NetnsLink::new(Arc::clone(&workload.netns), name.clone())
    }
}

/// Puts the tunnel MTU on an interface's IPv4 routes. This keeps IPv4 working when the interface's
/// own MTU had to be raised above the tunnel's to meet the IPv6 minimum.
fn limit_ipv4_routes(link: &mut NetnsLink, topology: &Topology, overlay: OverlayInterface<'_>) {
    let OverlayInterface { network, interface } = overlay;
    let fitting = network.tunnel_mtu(&topology.underlay);
    if fitting >= topology.mtu_of(network) {
        return;
    }

    // Routes to the two halves of a subnet override the existing route without replacing it.
    for subnet in interface.subnets().filter(|net| net.addr().is_ipv4()) {
        let halves = subnet.subnets(subnet.prefix_len() + 1);
        for half in halves.into_iter().flatten() {
            link.routes.insert(Route {
                mtu: Some(fitting.into()),
                ..Route::on_link(half, link.name.clone())
            });
        }
    }
}

/// Below 256, because older kernels list interfaces by the last byte of their index.
const GATEWAY_INTERFACE_INDEX: u32 = 100;
