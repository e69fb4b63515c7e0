//! The gateway bridge, and the sysctls that let the host route for its workloads.

use overlay_core::MacAddr;
use overlay_linux::link::{Change, Desired, Link, Op, Route};

use super::{accept_replies, set_ipv6, set_sysctl};
use crate::{
    link_names::{GATEWAY_BRIDGE, name},
    topology::Topology,
    underlay::HostIpv6,
};

pub(super) fn add_bridge(desired: &mut Desired, topology: &Topology) {
    let mut bridge = Link::bridge().with_mtu(topology.underlay.mtu);
    for ip in topology.gateway.ip_versions() {
        bridge.addresses.insert(topology.gateway.own(ip.version));
    }

    // Otherwise the bridge has the lowest MAC address of its ports. It would change when workloads
    // start and stop, and the others would send to the old address for up to a minute.
    bridge.mac = Some(MacAddr::from_ipv4(topology.gateway.address.addr()));
    desired.links.insert(name(GATEWAY_BRIDGE), bridge);

    accept_replies(desired, GATEWAY_BRIDGE);
    add_sysctls(desired, topology);
}

fn add_sysctls(desired: &mut Desired, topology: &Topology) {
    set_sysctl(desired, "net.ipv4.ip_forward", "1");

    // A workload must not become the host's router.
    if topology.underlay.ipv6 != HostIpv6::Missing {
        set_ipv6(desired, GATEWAY_BRIDGE, "accept_ra", "0");
    }

    if let HostIpv6::Enabled { accept_ra } = &topology.underlay.ipv6
        && topology.gateway.ipv6
    {
        set_sysctl(desired, "net.ipv6.conf.all.forwarding", "1");

        // With forwarding enabled, the kernel ignores router advertisements unless accept_ra is 2.
        for device in accept_ra {
            set_ipv6(desired, device, "accept_ra", "2");
        }
    }
}

/// Deletes the route to the whole subnet of the bridge, which the kernel adds. It would hide
/// clients and servers with such addresses. Each workload has its own route.
pub(super) fn delete_subnet_route(topology: &Topology) -> Op {
    let route = Route::on_link(topology.gateway.address.into(), name(GATEWAY_BRIDGE));
    Op::new(Change::DeleteRoute { route })
}
