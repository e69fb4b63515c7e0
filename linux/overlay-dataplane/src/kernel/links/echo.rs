//! The VXLAN device that returns [echoes](crate::health::echo) while the ingress network is in user space, whose
//! tunnel stops with this process.

use overlay_linux::link::{Desired, FdbEntry, Link, Vxlan};

use super::set_ipv6;
use crate::{
    MacAddr,
    kernel::netlink::set_sysctl,
    model::{
        link_names::{ECHO_DEVICE, name},
        topology::Topology,
        underlay::HostIpv6,
    },
};

pub(super) fn add_device(desired: &mut Desired, topology: &Topology) {
    let Some(ingress) = topology.ingress_with_echo_device() else {
        return;
    };

    let vxlan = Vxlan {
        port: topology.vxlan_port,
        ..Vxlan::new(ingress.network.vni, topology.underlay.addr)
    };
    let link = Link::vxlan(vxlan).with_mtu(topology.mtu_of(&ingress.network));
    desired.links.insert(name(ECHO_DEVICE), link);

    // The host's stack must accept nothing from this device, even if our rules have been deleted. The
    // reverse-path filter rejects every IPv4 packet on a device without an address.
    let rp_filter = format!("net/ipv4/conf/{ECHO_DEVICE}/rp_filter");
    set_sysctl(desired, &rp_filter, "1");
    if topology.underlay.ipv6 != HostIpv6::Missing {
        set_ipv6(desired, ECHO_DEVICE, "disable_ipv6", "1");
    }

    for peer in topology.peers.values() {
        if let Some(address) = peer.ingress_addr {
            desired.fdb.insert(FdbEntry {
                dev: name(ECHO_DEVICE),
                mac: MacAddr::from_ipv4(address),
                dst: peer.vtep,
                vni: None,
            });
        }
    }
}
