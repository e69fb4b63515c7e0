//! Conversion between addresses and numbers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use crate::IpVersion;

pub(crate) fn from_addr(addr: IpAddr) -> u128 {
    match addr {
        IpAddr::V4(v4) => u128::from(v4.to_bits()),
        IpAddr::V6(v6) => v6.to_bits(),
    }
}

/// Converts a number to an address, saturating if it is too large for IPv4.
pub(crate) fn to_addr(ip_version: IpVersion, bits: u128) -> IpAddr {
    match ip_version {
        IpVersion::V4 => Ipv4Addr::from_bits(u32::try_from(bits).unwrap_or(u32::MAX)).into(),
        IpVersion::V6 => Ipv6Addr::from_bits(bits).into(),
    }
}

/// The prefix of length `len` that contains the address. An oversized `len` yields a single
/// address.
pub(crate) fn to_net(ip_version: IpVersion, bits: u128, len: u8) -> IpNet {
    let addr = to_addr(ip_version, bits);
    IpNet::new(addr, len)
        .unwrap_or_else(|_| IpNet::from(addr))
        .trunc()
}

pub(crate) fn first(net: IpNet) -> u128 {
    from_addr(net.network())
}

pub(crate) fn last(net: IpNet) -> u128 {
    from_addr(net.broadcast())
}

/// Distance from the first to the last address: 255 for a /24.
pub(crate) fn last_offset(net: IpNet) -> u128 {
    last(net) - first(net)
}

pub(crate) fn overlap(a: IpNet, b: IpNet) -> bool {
    a.contains(&b) || b.contains(&a)
}

pub(crate) fn ip_version(addr: IpAddr) -> IpVersion {
    match addr {
        IpAddr::V4(_) => IpVersion::V4,
        IpAddr::V6(_) => IpVersion::V6,
    }
}
