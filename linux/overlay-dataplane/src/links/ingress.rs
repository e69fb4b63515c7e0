//! The VXLAN device of the ingress network, and the routes through it to the other hosts.

use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;
use overlay_core::MacAddr;
use overlay_linux::link::{
    Desired, FdbEntry, IpVersion, Link, Mark, NeighbourKey, Route, Rule, Vxlan,
};

use super::{RULE_PREFERENCE, add_mesh_route, set_ipv6, set_sysctl, through};
use crate::{
    link_names::{GATEWAY_BRIDGE, INGRESS_DEVICE, name},
    mark, mesh_addresses,
    topology::{IngressNetwork, IngressPeer, Topology},
    underlay::HostIpv6,
};

pub(super) fn add_device(desired: &mut Desired, ingress: &IngressNetwork, topology: &Topology) {
    let underlay = &topology.underlay;
    let vxlan = Vxlan {
        port: topology.vxlan_port,
        ..Vxlan::new(ingress.vni, underlay.addr)
    };
    // Without a route to the subnet, which would hide clients with such addresses. All routes to
    // other hosts are `onlink`.
    let address = IpNet::from(ingress.address.addr());
    let mut link = Link::vxlan(vxlan)
        .with_mtu(underlay.inner_mtu(ingress.max_mtu))
        .with_address(address);
    if let Some(mac) = ingress_mac(ingress.address.addr()) {
        link = link.with_mac(mac);
    }
    desired.links.insert(name(INGRESS_DEVICE), link);
    set_sysctl(desired, "net.ipv4.conf.ofabric.rp_filter", "0");
    // Otherwise the kernel looks up the source of each packet in all routing tables.
    set_sysctl(desired, "net.ipv4.conf.ofabric.accept_local", "1");
    // `curl 127.0.0.1:8080` leaves by these devices. `swarm-gateway` drops what others send to
    // 127.0.0.0/8.
    set_sysctl(desired, "net.ipv4.conf.ofabric.route_localnet", "1");
    set_sysctl(desired, "net.ipv4.conf.docker_gwbridge.route_localnet", "1");
    // A program can only connect to an address with a route, even if nf_tables replaces the
    // address.
    let any_host = IpNet::from(IpAddr::V4(mesh_addresses::ANY_HOST));
    add_mesh_route(desired, Route::on_link(any_host, name(INGRESS_DEVICE)));
    if underlay.ipv6 != HostIpv6::Missing {
        set_ipv6(desired, INGRESS_DEVICE, "accept_ra", "0");
    }
}

/// The tunnel to another host, and the routes to it when it is the backend host. For IPv6 also the
/// route for replies.
pub(super) fn add_peer(
    desired: &mut Desired,
    ingress: &IngressNetwork,
    peer: &IngressPeer,
    ipv6: bool,
) {
    let (Some(mac), Some(number)) = (
        ingress_mac(peer.address),
        mark::host_part(peer.address, ingress.address),
    ) else {
        return;
    };
    desired.fdb.insert(FdbEntry {
        dev: name(INGRESS_DEVICE),
        mac,
        dst: peer.vtep,
        vni: None,
    });
    // The ingress network has no IPv6 addresses: the link-local one follows from the MAC address.
    let link_local = ipv6.then(|| IpAddr::V6(link_local(mac)));
    for ip in link_local.into_iter().chain([peer.address]) {
        desired.neighbours.insert(
            NeighbourKey {
                dev: name(INGRESS_DEVICE),
                ip,
            },
            mac,
        );
        let to_workloads = mesh_addresses::direct_subnets_of(number).filter(|_| ip.is_ipv4());
        for network in mesh_addresses::to_host(number, IpVersion::of(ip))
            .into_iter()
            .chain(to_workloads)
        {
            add_mesh_route(desired, through(INGRESS_DEVICE, Route::via(network, ip)));
        }
    }
    if let Some(via) = link_local {
        add_return_route(desired, ingress, peer, via);
    }
}

/// The route for replies when the other host is the ingress host. `via` is its address.
pub(super) fn add_return_route(
    desired: &mut Desired,
    ingress: &IngressNetwork,
    peer: &IngressPeer,
    via: IpAddr,
) {
    let Some(mark) = mark::of_host(peer.address, ingress.address) else {
        return;
    };
    desired.routes.insert(through(
        INGRESS_DEVICE,
        Route::default_via(via).in_table(mark),
    ));
    desired.rules.insert(Rule {
        iif: Some(name(GATEWAY_BRIDGE)),
        mark: Some(Mark {
            value: mark,
            mask: u32::MAX,
        }),
        ..Rule::new(IpVersion::of(via), RULE_PREFERENCE, mark)
    });
}

/// The link-local address that the kernel derives from a MAC address ([RFC 4291], appendix A).
///
/// [RFC 4291]: https://www.rfc-editor.org/rfc/rfc4291
fn link_local(mac: MacAddr) -> Ipv6Addr {
    let [a, b, c, d, e, f] = mac.octets();
    let [one, two] = [[a ^ 2, b], [c, 0xff]].map(u16::from_be_bytes);
    let [three, four] = [[0xfe, d], [e, f]].map(u16::from_be_bytes);
    Ipv6Addr::new(0xfe80, 0, 0, 0, one, two, three, four)
}

/// The MAC address of the host with this address in the ingress network; `None` for IPv6.
pub(crate) fn ingress_mac(ip: IpAddr) -> Option<MacAddr> {
    match ip {
        IpAddr::V4(ip) => Some(MacAddr::from_ipv4(ip)),
        IpAddr::V6(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::link_local;

    #[test]
    fn the_link_local_address_follows_from_the_mac_address() {
        let mac = "02:42:0a:00:00:03".parse().unwrap();
        assert_eq!(link_local(mac).to_string(), "fe80::42:aff:fe00:3");
    }
}
