//! Multicast and broadcast in overlay networks, by head-end replication.
//!
//! ```text
//!   workload ─▶ its host ─┬─▶ the other local workloads of the network
//!                         └─▶ one VXLAN datagram for each VTEP of the flood list ─▶ its workloads
//! ```
//!
//! A network's [flood list](crate::model::tables::FloodList) contains the other hosts that have an
//! endpoint in it. It becomes all-zero FDB entries on a VXLAN device, and is part of the forwarding
//! table in user space. Group membership is not tracked, so each workload's stack drops what it has
//! not joined. ARP and neighbour discovery are answered locally and never flooded.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use overlay_linux::link::{IpVersion, Route};

use crate::{LinkName, MacAddr, model::topology::LocalNamespace};

/// The addresses to answer ARP and neighbour discovery for. With IPv6 this includes the link-local
/// address, because multicast to `ff02::/16` is sent from it and replies come back to it.
pub(crate) fn with_link_local(
    addresses: impl Iterator<Item = IpAddr> + Clone,
    mac: MacAddr,
) -> impl Iterator<Item = IpAddr> {
    let has_ipv6 = addresses.clone().any(|addr| addr.is_ipv6());
    addresses.chain(has_ipv6.then(|| mac.link_local().into()))
}

/// A namespace's multicast and broadcast routes. They make applications that do not pick an
/// interface use the first overlay interface of the right IP version, rather than the gateway.
pub(crate) fn routes(namespace: &LocalNamespace) -> Vec<Route> {
    let mut routes = Vec::new();

    if let Some(device) = first_interface(namespace, IpVersion::V4) {
        routes.push(Route::on_link(IPV4_GROUPS, device.clone()));
        routes.push(Route::on_link(LIMITED_BROADCAST, device.clone()));
    }

    if let Some(device) = first_interface(namespace, IpVersion::V6) {
        routes.push(Route::on_link(IPV6_GROUPS, device.clone()).in_table(table_for(IPV6_GROUPS)));
    }

    routes
}

/// The table that a route to this destination belongs in. The kernel's routes to `ff00::/8` are in the
/// local table, which comes before the main one.
pub(crate) fn table_for(dest: IpNet) -> u32 {
    if dest == IPV6_GROUPS {
        Route::LOCAL
    } else {
        Route::MAIN
    }
}

/// The first overlay interface with an address of this IP version.
fn first_interface(namespace: &LocalNamespace, version: IpVersion) -> Option<&LinkName> {
    let first = namespace.interfaces().find(|interface| {
        interface
            .addresses
            .iter()
            .any(|net| IpVersion::of(net.addr()) == version)
    })?;
    Some(&first.name)
}

const IPV4_GROUPS: IpNet = IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(224, 0, 0, 0)), 4);
const LIMITED_BROADCAST: IpNet = IpNet::new_assert(IpAddr::V4(Ipv4Addr::BROADCAST), 32);
/// A /9 beats the kernel's /8 routes and still covers every group, because the ninth bit is a
/// reserved flag (RFC 4291 §2.7).
const IPV6_GROUPS: IpNet = IpNet::new_assert(IpAddr::V6(Ipv6Addr::from_bits(0xff << 120)), 9);
