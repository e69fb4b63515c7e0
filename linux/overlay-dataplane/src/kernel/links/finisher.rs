//! The two veth pairs of the [`Finisher`].

use std::sync::Arc;

use overlay_linux::link::{Desired, Link, NetnsLink};

use super::{ignore_router_advertisements, suppress_link_local_address};
use crate::{
    kernel::boundary::Finisher,
    model::{
        link_names::{CHECKSUM_LANE, GATEWAY_BRIDGE, GSO_LANE, name},
        topology::Topology,
    },
};

pub(super) fn add_lanes(desired: &mut Desired, topology: &Topology) {
    for (lane, mtu) in [
        (CHECKSUM_LANE, u16::MAX),
        (GSO_LANE, Finisher::GSO_LANE_MTU),
    ] {
        let entry = NetnsLink::new(Arc::clone(&topology.host_netns), name(lane.entry));

        // The frames of gateway links enter the bridge here. All others are forwarded by their guard.
        let exit = Link::veth(entry.with_mtu(mtu))
            .with_mtu(mtu)
            .with_master(name(GATEWAY_BRIDGE))
            .isolated();
        desired.links.insert(name(lane.exit), exit);

        for device in [lane.entry, lane.exit] {
            suppress_link_local_address(desired, topology, device);
            ignore_router_advertisements(desired, topology, device);
        }
    }
}
