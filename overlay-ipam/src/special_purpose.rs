//! Prefixes that no network can use.

use std::{
    fmt,
    net::{Ipv4Addr, Ipv6Addr},
};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use crate::addr_bits;

/// A class of reserved addresses that cannot be assigned to hosts ([RFC 6890], [RFC 5771],
/// [RFC 4291]).
///
/// ```
/// use overlay_ipam::SpecialPurpose;
///
/// assert_eq!(SpecialPurpose::of("239.1.0.0/16".parse()?), Some(SpecialPurpose::Multicast));
/// assert_eq!(SpecialPurpose::of("10.0.0.0/8".parse()?), None);
/// # Ok::<(), ipnet::AddrParseError>(())
/// ```
///
/// [RFC 6890]: https://www.rfc-editor.org/rfc/rfc6890
/// [RFC 5771]: https://www.rfc-editor.org/rfc/rfc5771
/// [RFC 4291]: https://www.rfc-editor.org/rfc/rfc4291
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum SpecialPurpose {
    /// 0.0.0.0/8 and `::`: a host without an address.
    Unspecified,
    /// 127.0.0.0/8 and `::1`.
    Loopback,
    /// 169.254.0.0/16 and fe80::/10.
    LinkLocal,
    /// 224.0.0.0/4 and ff00::/8.
    Multicast,
    /// 255.255.255.255.
    Broadcast,
    /// ::ffff:0:0/96, which represents IPv4 addresses in socket APIs and is not used on the wire.
    Ipv4Mapped,
}

impl SpecialPurpose {
    /// Returns the first reserved class that `net` overlaps, or `None` if it has only ordinary
    /// addresses.
    pub fn of(net: IpNet) -> Option<Self> {
        PREFIXES
            .iter()
            .find(|(prefix, _)| addr_bits::overlap(*prefix, net))
            .map(|(_, purpose)| *purpose)
    }
}

impl fmt::Display for SpecialPurpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unspecified => "unspecified",
            Self::Loopback => "loopback",
            Self::LinkLocal => "link-local",
            Self::Multicast => "multicast",
            Self::Broadcast => "broadcast",
            Self::Ipv4Mapped => "IPv4-mapped",
        })
    }
}

const PREFIXES: [(IpNet, SpecialPurpose); 10] = [
    (v4(0, 8), SpecialPurpose::Unspecified),
    (v4(127, 8), SpecialPurpose::Loopback),
    (
        IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 0, 0), 16)),
        SpecialPurpose::LinkLocal,
    ),
    (v4(224, 4), SpecialPurpose::Multicast),
    (
        IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::BROADCAST, 32)),
        SpecialPurpose::Broadcast,
    ),
    (v6(0, 128), SpecialPurpose::Unspecified),
    (v6(1, 128), SpecialPurpose::Loopback),
    (v6(0xffff_0000_0000, 96), SpecialPurpose::Ipv4Mapped),
    (v6(0xfe80 << 112, 10), SpecialPurpose::LinkLocal),
    (v6(0xff00 << 112, 8), SpecialPurpose::Multicast),
];

const fn v4(first_byte: u8, len: u8) -> IpNet {
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(first_byte, 0, 0, 0), len))
}

const fn v6(bits: u128, len: u8) -> IpNet {
    IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::from_bits(bits), len))
}
