//! Addresses that only the routing mesh uses: between its hosts, and between a host and its workloads.
//!
//! A client may use one source port for connections to several hosts at the same time. If all of
//! them were translated to one address of the workload, its kernel could not tell them apart. So the
//! destination names the ingress host all the way:
//!
//! ```text
//!   client ─▶ 192.0.2.1:8080 ─ ingress host X ─▶ (Y, X) ─ backend host Y ─▶ 198.18.T.X ─ workload T: all of 198.18.T.0/24 is local
//! ```
//!
//! (Y, X) is the address 240.0.0.0 + Y·2⁸ + X: 240.0.3.2 for Y = 3 and X = 2.
//!
//! If X selects the workload itself, the address names it too, and Y translates nothing
//! (`direct_workloads`):
//!
//! ```text
//!   client ─▶ 192.0.2.1:8080 ─ ingress host X ─▶ (Y, T, X) ─ backend host Y ─▶ (Y, T, X) ─ workload T: all of (Y, T, …) is local
//! ```
//!
//! (Y, T, X) is 240.64.0.0 + Y·2²⁰ + T·2⁸ + X, where T is the number of the workload's address in the
//! ingress network. It exists if X is less than 256, Y less than 252 and T less than 4,095.
//!
//! Neither range is routed on the Internet: 240.0.0.0/4 is reserved ([RFC 1112]), 198.18.0.0/15 is
//! for benchmarks ([RFC 2544]). For IPv6 both are unique local networks.
//!
//! [RFC 1112]: https://www.rfc-editor.org/rfc/rfc1112#section-4
//! [RFC 2544]: https://www.rfc-editor.org/rfc/rfc2544#appendix-C

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use overlay_linux::link::IpVersion;

/// All addresses between hosts.
pub(crate) const fn between_hosts(version: IpVersion) -> IpNet {
    match version {
        IpVersion::V4 => IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(240, 0, 0, 0), 4)),
        IpVersion::V6 => IpNet::V6(HOSTS6),
    }
}

/// The destination of this host's relays: the routing mesh chooses a host for them as for any
/// client. No host has the number 0.
pub(crate) const ANY_HOST: Ipv4Addr = Ipv4Addr::new(240, 0, 0, 1);

/// All addresses of connections that end at the host with this number; `None` if the number is too
/// large.
pub(crate) fn to_host(host: u32, version: IpVersion) -> Option<IpNet> {
    let first = host_address(0, host, version)?;
    IpNet::new(first, if version == IpVersion::V4 { 24 } else { 96 }).ok()
}

/// All addresses of connections that end at one workload, by the numbers of its host and of the workload;
/// `None` if a number is too large. The last byte is the number of the ingress host.
pub(crate) fn direct_subnet(host: u32, workload: u32) -> Option<Ipv4Net> {
    let fits = (1..DIRECT_HOSTS).contains(&host) && workload < DIRECT_WORKLOADS;
    fits.then(|| {
        Ipv4Net::new_assert(
            Ipv4Addr::from_bits(DIRECT + (host << 20 | workload << 8)),
            24,
        )
    })
}

/// The destination of connections from one host to a workload of another one; `None` if a number is too
/// large.
pub(crate) fn direct_address(ingress: u32, host: u32, workload: u32) -> Option<Ipv4Addr> {
    let network = direct_subnet(host, workload).filter(|_| ingress <= 0xff)?;
    Some(Ipv4Addr::from_bits(network.addr().to_bits() | ingress))
}

/// All addresses of [`direct_subnet`] for the workloads of one host.
pub(crate) fn direct_subnets_of(host: u32) -> Option<IpNet> {
    let first = direct_subnet(host, 0)?;
    Some(Ipv4Net::new_assert(first.addr(), 12).into())
}

/// The first and the last address of [`direct_subnet`].
pub(crate) const DIRECT_RANGE: [Ipv4Addr; 2] = [
    Ipv4Addr::from_bits(DIRECT),
    Ipv4Addr::new(255, 255, 254, 255),
];

/// The destination of connections from one host to another, by the hosts' numbers in the ingress
/// network.
pub(crate) fn host_address(ingress: u32, backend: u32, version: IpVersion) -> Option<IpAddr> {
    match version {
        IpVersion::V4 => {
            let address = 0xf000_0000 | backend << 8 | ingress & 0xff;
            (backend < 1 << 14).then(|| Ipv4Addr::from_bits(address).into())
        }
        IpVersion::V6 => {
            let host = u128::from(backend) << 32 | u128::from(ingress);
            Some(Ipv6Addr::from_bits(HOSTS6.addr().to_bits() | host).into())
        }
    }
}

/// The first address of an IPv4 mesh subnet, with the prefix length of the whole range. With that
/// of the subnet, its last address would be a broadcast address, to which no connection is
/// possible.
pub(crate) fn with_range(subnet: IpNet) -> IpNet {
    let prefix_len = if IpNet::V4(WORKLOADS4).contains(&subnet) {
        WORKLOADS4.prefix_len()
    } else {
        4
    };
    IpNet::new(subnet.addr(), prefix_len).unwrap_or(subnet)
}

/// The network that contains all mesh subnets, but not the direct subnets.
pub(crate) const fn workload_subnets(version: IpVersion) -> IpNet {
    match version {
        IpVersion::V4 => IpNet::V4(WORKLOADS4),
        IpVersion::V6 => IpNet::V6(WORKLOADS6),
    }
}

/// The mesh subnet of a workload, which has one address for each ingress host. It is derived from the
/// workload's address on the gateway bridge. For IPv4 there are 512 subnets, and ingress hosts whose
/// numbers have the same last byte share an address.
pub(crate) fn workload_subnet(bridge_addr: Ipv4Addr, version: IpVersion) -> IpNet {
    let bridge_addr = bridge_addr.to_bits();
    match version {
        IpVersion::V4 => {
            let network = WORKLOADS4.addr().to_bits() | (bridge_addr & 0x1ff) << 8;
            IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::from_bits(network), 24))
        }
        IpVersion::V6 => {
            let network = WORKLOADS6.addr().to_bits() | u128::from(bridge_addr) << 32;
            IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::from_bits(network), 96))
        }
    }
}

/// The address in a workload's mesh subnet for connections that came in at this host.
pub(crate) fn workload_address(bridge_addr: Ipv4Addr, ingress: u32, version: IpVersion) -> IpAddr {
    match workload_subnet(bridge_addr, version) {
        IpNet::V4(network) => Ipv4Addr::from_bits(network.addr().to_bits() | ingress & 0xff).into(),
        IpNet::V6(network) => {
            Ipv6Addr::from_bits(network.addr().to_bits() | u128::from(ingress)).into()
        }
    }
}

/// The first address after those of [`host_address`].
const DIRECT: u32 = 0xf040_0000;
/// The numbers of hosts that fit between there and the end of the address space.
const DIRECT_HOSTS: u32 = 252;
/// Without the network that ends with the broadcast address.
const DIRECT_WORKLOADS: u32 = 4095;
/// Randomly generated once, as [RFC 4193](https://www.rfc-editor.org/rfc/rfc4193) asks; beside the
/// gateway bridge's network.
const HOSTS6: Ipv6Net =
    Ipv6Net::new_assert(Ipv6Addr::new(0xfd73, 0xaeaa, 0xb819, 1, 0, 0, 0, 0), 64);
const WORKLOADS4: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 15);
const WORKLOADS6: Ipv6Net =
    Ipv6Net::new_assert(Ipv6Addr::new(0xfd73, 0xaeaa, 0xb819, 2, 0, 0, 0, 0), 64);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pair_of_hosts_has_its_address() {
        let [one, other] = [
            host_address(2, 3, IpVersion::V4),
            host_address(3, 2, IpVersion::V4),
        ]
        .map(Option::unwrap);
        assert_eq!(
            [one, other].map(|ip| ip.to_string()),
            ["240.0.3.2", "240.0.2.3"]
        );
        assert_eq!(
            to_host(3, IpVersion::V4).unwrap().to_string(),
            "240.0.3.0/24"
        );
        assert!(to_host(3, IpVersion::V4).unwrap().contains(&one));
        assert_eq!(host_address(2, 1 << 14, IpVersion::V4), None);
        assert_eq!(
            host_address(2, 3, IpVersion::V6).unwrap().to_string(),
            "fd73:aeaa:b819:1:0:3:0:2"
        );
        assert_eq!(
            to_host(3, IpVersion::V6).unwrap().to_string(),
            "fd73:aeaa:b819:1:0:3::/96"
        );
    }

    #[test]
    fn an_address_names_the_workload_if_the_numbers_are_small_enough() {
        let workload = direct_subnet(3, 258).unwrap();
        assert_eq!(workload.to_string(), "240.113.2.0/24");
        assert!(direct_subnets_of(3).unwrap().contains(&IpNet::V4(workload)));
        assert!(!direct_subnets_of(4).unwrap().contains(&IpNet::V4(workload)));
        assert_eq!(
            direct_subnet(251, 4094).unwrap().to_string(),
            "255.255.254.0/24"
        );
        assert_eq!(
            [
                direct_subnet(252, 1),
                direct_subnet(0, 1),
                direct_subnet(1, 4095)
            ],
            [None; 3]
        );
        assert_eq!(
            direct_address(2, 3, 258).unwrap().to_string(),
            "240.113.2.2"
        );
        assert_eq!(direct_address(256, 3, 258), None);
    }

    #[test]
    fn neighbouring_workloads_have_different_networks() {
        let [one, other] = [Ipv4Addr::new(172, 18, 0, 2), Ipv4Addr::new(172, 18, 1, 2)];
        assert_eq!(
            workload_subnet(one, IpVersion::V4).to_string(),
            "198.18.2.0/24"
        );
        assert_eq!(
            workload_subnet(other, IpVersion::V4).to_string(),
            "198.19.2.0/24"
        );
        assert_eq!(
            workload_address(one, 3, IpVersion::V4).to_string(),
            "198.18.2.3"
        );
        assert_eq!(
            workload_subnet(one, IpVersion::V6).to_string(),
            "fd73:aeaa:b819:2:ac12:2::/96"
        );
        assert_eq!(
            workload_address(one, 3, IpVersion::V6).to_string(),
            "fd73:aeaa:b819:2:ac12:2:0:3"
        );
    }
}
