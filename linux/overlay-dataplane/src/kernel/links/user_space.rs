//! The links of the networks that the user-space data plane forwards.

use std::sync::Arc;

use overlay_core::offload::MAX_SEGMENTS;
use overlay_linux::{
    link::{Desired, Link, NetnsLink},
    userspace::{BIG_TCP_GSO_MAX_SIZE, GSO_MAX_SIZE},
};

use super::{ignore_router_advertisements, suppress_link_local_address};
use crate::{
    LinkName,
    model::{
        link_names::port_name,
        topology::{OverlayNetwork, Topology},
    },
};

/// The veth pair that takes the place of a VXLAN device. Adds the settings of its other end.
pub(super) fn tunnel(
    desired: &mut Desired,
    topology: &Topology,
    network: &OverlayNetwork,
    device: &LinkName,
) -> Link {
    let mtu = topology.mtu_of(network);
    let port = NetnsLink::new(Arc::clone(&topology.host_netns), port_name(device))
        .with_mtu(mtu)
        .with_gso_max_size(BIG_TCP_GSO_MAX_SIZE);

    // Whatever the host sent through the port would reach the workloads. The port has no IPv6 settings if
    // its MTU is too small for that.
    if mtu >= overlay_core::mtu::MIN_IPV6 {
        suppress_link_local_address(desired, topology, port.name.as_str());
        ignore_router_advertisements(desired, topology, port.name.as_str());
    }

    Link::veth(port)
        .with_mtu(mtu)
        .with_gso_max_size(max_packet_len(topology, network).min(DEFAULT_GSO_MAX_SIZE))
}

/// A workload's veth pair. It sends packets that fit into one UDP message, and passes those of the tunnel on
/// without segmenting them.
pub(super) fn workload_link(
    topology: &Topology,
    network: &OverlayNetwork,
    inner: NetnsLink,
) -> Link {
    let inner = inner.with_gso_max_size(max_packet_len(topology, network).min(GSO_MAX_SIZE));
    Link::veth(inner).with_gso_max_size(BIG_TCP_GSO_MAX_SIZE)
}

/// A packet must fit into [`MAX_SEGMENTS`] segments that the tunnel can carry.
fn max_packet_len(topology: &Topology, network: &OverlayNetwork) -> u32 {
    let tunnel_mtu = network.tunnel_mtu(&topology.underlay);
    let segment_len = tunnel_mtu.saturating_sub(MAX_TCP_HEADERS_LEN).max(1);
    u32::from(segment_len) * u32::from(MAX_SEGMENTS)
}

/// An IPv6 header, and a TCP header with all options.
const MAX_TCP_HEADERS_LEN: u16 = 100;
const DEFAULT_GSO_MAX_SIZE: u32 = 65_536;
