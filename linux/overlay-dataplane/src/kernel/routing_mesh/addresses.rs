//! Mesh addresses: the destinations that connections carry between hosts, invisible to applications.
//!
//! A mesh address is the XOR of the ingress addresses of the entry host and the workload. These
//! differ only in their host part, and the ingress subnet is at most a /8, so the result lies in
//! 0.0.0.0/8. No real host uses that range ([RFC 1122]), yet Linux has routed it normally since
//! 5.3. Mesh addresses therefore never shadow anything, cannot run out, and stay the same when the
//! subnet grows.
//!
//! For IPv6, the same 32 bits follow a unique local prefix ([RFC 4193]).
//!
//! [RFC 1122]: https://www.rfc-editor.org/rfc/rfc1122#section-3.2.1.3
//! [RFC 4193]: https://www.rfc-editor.org/rfc/rfc4193

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use overlay_linux::link::IpVersion;

use crate::{MacAddr, WorkloadId, kernel::peer_tags::fnv1a};

/// Whether these subnets can yield mesh addresses, which takes exactly one IPv4 subnet no larger
/// than a /8.
pub(crate) fn is_usable_ingress(subnets: &[IpNet]) -> bool {
    let ipv4: Vec<&IpNet> = subnets
        .iter()
        .filter(|subnet| subnet.addr().is_ipv4())
        .collect();
    matches!(ipv4[..], [subnet] if subnet.prefix_len() >= 8)
}

/// Picks an endpoint's IPv4 address, which is the only one that the mesh uses.
pub(crate) fn ipv4_of(addresses: &[IpAddr]) -> Option<Ipv4Addr> {
    addresses.iter().find_map(|addr| match addr {
        IpAddr::V4(addr) => Some(*addr),
        IpAddr::V6(_) => None,
    })
}

/// The mesh address for connections from `host` to `workload`, given their ingress addresses.
pub(crate) fn mesh_addr(host: Ipv4Addr, workload: Ipv4Addr, version: IpVersion) -> IpAddr {
    with_prefix(
        MESH_PREFIX,
        Ipv4Addr::from_bits(host.to_bits() ^ workload.to_bits()),
        version,
    )
}

/// The reverse of [`mesh_addr`]: the workload's ingress address. `None` if `addr` is not a mesh address.
pub(crate) fn workload_of_mesh_addr(host: Ipv4Addr, addr: IpAddr) -> Option<Ipv4Addr> {
    let low_bits = match addr {
        IpAddr::V4(addr) => addr.to_bits(),
        IpAddr::V6(addr) => {
            let [.., a, b, c, d] = addr.octets();
            u32::from_be_bytes([a, b, c, d])
        }
    };

    let is_in_mesh = mesh_network(IpVersion::of(addr)).contains(&addr);
    is_in_mesh.then(|| Ipv4Addr::from_bits(host.to_bits() ^ low_bits))
}

/// The MAC address to which other hosts send a workload's requests, given that of its ingress endpoint.
///
/// It depends on the workload's id, so a host with outdated tables cannot reach whoever has inherited
/// the endpoint's addresses. All versions must compute the same value.
pub(crate) fn request_mac(workload: &WorkloadId, endpoint: MacAddr) -> MacAddr {
    let [.., a, b, c] = fnv1a(workload.as_str().as_bytes()).to_be_bytes();

    // The last two bytes are normally those of the IP address, which rules out collisions within a /16.
    let [.., d, e] = endpoint.octets();
    MacAddr::new([0x0a, a, b, c, d, e])
}

/// All mesh addresses.
pub(crate) const fn mesh_network(version: IpVersion) -> IpNet {
    match version {
        IpVersion::V4 => IpNet::new_assert(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 8),
        IpVersion::V6 => IpNet::new_assert(IpAddr::V6(MESH_PREFIX), 96),
    }
}

/// The address that a host with this ingress address has on its ingress device.
pub(crate) fn host_addr(host: Ipv4Addr, version: IpVersion) -> IpAddr {
    with_prefix(HOST_PREFIX, host, version)
}

/// The sources with which the workloads and processes of entry hosts arrive, given the ingress subnets.
pub(crate) fn masqueraded_clients(subnets: &[IpNet]) -> Vec<IpNet> {
    let mut clients = vec![
        IpNet::new_assert(HOST_PREFIX.into(), 96),
        LOOPBACK_CLIENT.into(),
    ];
    clients.extend(subnets.iter().filter(|subnet| subnet.addr().is_ipv4()));
    clients
}

/// The bits that distinguish the addresses of the ingress network.
pub(super) const fn host_part(addr: Ipv4Addr) -> u32 {
    addr.to_bits() & 0x00ff_ffff
}

/// A placeholder next hop that resolves to the workload's MAC address at both ends of its gateway
/// link. It never appears in a packet and cannot collide with a real neighbour.
pub(crate) fn neighbour_addr(workload: Ipv4Addr, version: IpVersion) -> IpAddr {
    with_prefix(
        MESH_PREFIX,
        Ipv4Addr::from_bits(host_part(workload)),
        version,
    )
}

/// The value that, XORed with one of the workload's mesh addresses, yields the entry host's
/// [`host_addr`].
pub(super) fn reply_key(workload: Ipv4Addr, version: IpVersion) -> IpAddr {
    let prefixes = Ipv6Addr::from_bits(MESH_PREFIX.to_bits() ^ HOST_PREFIX.to_bits());
    with_prefix(prefixes, workload, version)
}

fn with_prefix(prefix: Ipv6Addr, addr: Ipv4Addr, version: IpVersion) -> IpAddr {
    match version {
        IpVersion::V4 => addr.into(),
        IpVersion::V6 => Ipv6Addr::from_bits(prefix.to_bits() | u128::from(addr.to_bits())).into(),
    }
}

/// The source address that connections from `::1` are SNATed to. It is not assigned to any device.
pub(crate) const LOOPBACK_CLIENT: IpAddr =
    IpAddr::V6(Ipv6Addr::new(0xfd73, 0xaeaa, 0xb819, 3, 0, 0, 0, 1));

/// These prefixes come right after the gateway bridge's IPv6 subnet.
pub(crate) const MESH_PREFIX: Ipv6Addr = Ipv6Addr::new(0xfd73, 0xaeaa, 0xb819, 1, 0, 0, 0, 0);
const HOST_PREFIX: Ipv6Addr = Ipv6Addr::new(0xfd73, 0xaeaa, 0xb819, 2, 0, 0, 0, 0);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reply_finds_the_host_also_at_the_ends_of_the_largest_ingress_network() {
        let addresses = [[10, 0, 0, 1], [10, 0, 0, 9], [10, 255, 255, 254]].map(Ipv4Addr::from);

        for version in [IpVersion::V4, IpVersion::V6] {
            for host in addresses {
                for workload in addresses.into_iter().filter(|address| *address != host) {
                    let mesh = mesh_addr(host, workload, version);
                    assert!(mesh_network(version).contains(&mesh), "{mesh}");
                    assert_eq!(workload_of_mesh_addr(host, mesh), Some(workload));

                    let next_hop = bits(mesh) ^ bits(reply_key(workload, version));
                    assert_eq!(next_hop, bits(host_addr(host, version)));
                }
            }
        }
    }

    #[test]
    fn the_mac_address_for_requests_never_changes() {
        let mac = request_mac(&"a".into(), MacAddr::from_ipv4([10, 0, 0, 9].into()));
        assert_eq!(mac.to_string(), "0a:01:ec:8c:00:09");
    }

    fn bits(addr: IpAddr) -> u128 {
        match addr {
            IpAddr::V4(addr) => addr.to_bits().into(),
            IpAddr::V6(addr) => addr.to_bits(),
        }
    }
}
