//! The host's device in the ingress network, with the routes and neighbours of the
//! [routing mesh](crate::kernel::routing_mesh).

use std::net::IpAddr;

use ipnet::IpNet;
use overlay_core::MacAddr;
use overlay_linux::link::{Desired, FdbEntry, Link, NeighbourKey, RemoteEndpoint, Route, Vxlan};

use super::{accept_replies, ignore_router_advertisements, user_space};
use crate::{
    kernel::routing_mesh::{host_addr, mesh_addr, mesh_network},
    model::{
        link_names::{INGRESS_DEVICE, name},
        topology::{IngressNetwork, Topology},
    },
};

pub(super) fn add_device(desired: &mut Desired, topology: &Topology, ingress: &IngressNetwork) {
    let mut link = link(desired, topology, ingress).with_mac(MacAddr::from_ipv4(ingress.address));

    for ip in topology.gateway.ip_versions() {
        // Use a host address, because a subnet route would shadow clients in the same range.
        link.addresses
            .insert(IpNet::from(host_addr(ingress.address, ip.version)));

        // The `local` table is consulted before any policy rule, so not even a VPN can divert this.
        let route = Route::on_link(mesh_network(ip.version), name(INGRESS_DEVICE));
        desired.routes.insert(route.in_table(Route::LOCAL));
    }
    desired.links.insert(name(INGRESS_DEVICE), link);

    accept_replies(desired, INGRESS_DEVICE);
    ignore_router_advertisements(desired, topology, INGRESS_DEVICE);
}

fn link(desired: &mut Desired, topology: &Topology, ingress: &IngressNetwork) -> Link {
    if ingress.network.is_in_user_space() {
        return user_space::tunnel(desired, topology, &ingress.network, &name(INGRESS_DEVICE));
    }

    let vxlan = Vxlan {
        port: topology.vxlan_port,
        ..Vxlan::new(ingress.network.vni, topology.underlay.addr)
    };
    Link::vxlan(vxlan).with_mtu(topology.mtu_of(&ingress.network))
}

/// Adds the neighbour and FDB entries that carry replies back to the other hosts.
pub(super) fn add_peers(desired: &mut Desired, topology: &Topology, ingress: &IngressNetwork) {
    for peer in topology.peers.values() {
        let Some(address) = peer.ingress_addr else {
            continue;
        };

        let addresses = topology
            .gateway
            .ip_versions()
            .iter()
            .map(|ip| host_addr(address, ip.version));
        add_entries(
            desired,
            ingress,
            addresses,
            MacAddr::from_ipv4(address),
            peer.vtep,
        );
    }
}

/// Adds the neighbour and FDB entries that carry requests to a remote workload.
pub(super) fn add_workload(
    desired: &mut Desired,
    topology: &Topology,
    ingress: &IngressNetwork,
    workload: &RemoteEndpoint,
) {
    let IpAddr::V4(address) = workload.ip else {
        return;
    };

    let addresses = topology
        .gateway
        .ip_versions()
        .iter()
        .map(|ip| mesh_addr(ingress.address, address, ip.version));
    add_entries(desired, ingress, addresses, workload.mac, workload.vtep);
}

fn add_entries(
    desired: &mut Desired,
    ingress: &IngressNetwork,
    addresses: impl Iterator<Item = IpAddr>,
    mac: MacAddr,
    vtep: IpAddr,
) {
    for ip in addresses {
        let dev = name(INGRESS_DEVICE);
        desired.neighbours.insert(NeighbourKey { dev, ip }, mac);
    }

    // The user-space data plane has an FDB of its own.
    if !ingress.network.is_in_user_space() {
        desired.fdb.insert(FdbEntry {
            dev: name(INGRESS_DEVICE),
            mac,
            dst: vtep,
            vni: None,
        });
    }
}
