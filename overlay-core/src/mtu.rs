//! The MTU inside the tunnel.
//!
//! ```text
//! ├ IPv4 20 │ IPv6 40 ┼ UDP 8 ┼ VXLAN 8 ┼ inner Ethernet 14 ┼ inner packet … ┤
//! ╰──────────── underlay MTU: 1500 ───────────────────────────────────────────╯
//! ```

use crate::wire::{EthernetHeader, IpVersion, Ipv4Header, Ipv6Header, UdpHeader, VxlanHeader};

/// The minimum link MTU that IPv6 requires ([RFC 8200 §5]).
///
/// [RFC 8200 §5]: https://www.rfc-editor.org/rfc/rfc8200#section-5
pub const MIN_IPV6: u16 = 1280;

/// Computes the MTU inside an overlay network from the underlay's MTU and IP version.
///
/// Returns zero if the underlay MTU is too small to carry a tunnel.
///
/// ```
/// use overlay_core::{mtu, wire::IpVersion};
///
/// assert_eq!(mtu::inner(1500, IpVersion::V4), 1450);
/// assert_eq!(mtu::inner(1500, IpVersion::V6), 1430);
/// ```
#[must_use]
pub const fn inner(underlay: u16, version: IpVersion) -> u16 {
    underlay.saturating_sub(overhead(version))
}

/// Computes the MTU inside an encrypted network, which is 32 bytes less than [`inner`].
///
/// Returns zero if the underlay MTU is too small to carry a tunnel.
///
/// ```
/// use overlay_core::{mtu, wire::IpVersion};
///
/// assert_eq!(mtu::inner_encrypted(1500, IpVersion::V4), 1418);
/// assert_eq!(mtu::inner_encrypted(1500, IpVersion::V6), 1398);
/// ```
#[must_use]
pub const fn inner_encrypted(underlay: u16, version: IpVersion) -> u16 {
    inner(underlay, version).saturating_sub(ENCRYPTION_OVERHEAD)
}

/// The bytes a tunnel adds to each packet: outer IP, UDP and VXLAN, plus the inner Ethernet header.
const fn overhead(version: IpVersion) -> u16 {
    let ip = match version {
        IpVersion::V4 => Ipv4Header::LEN,
        IpVersion::V6 => Ipv6Header::LEN,
    };
    let sum = ip + UdpHeader::LEN + VxlanHeader::LEN + EthernetHeader::LEN;
    #[expect(clippy::cast_possible_truncation, reason = "at most 70")]
    {
        sum as u16
    }
}

/// Header and tag of an encrypted datagram, less the VXLAN header that they replace.
const ENCRYPTION_OVERHEAD: u16 = 24 + 16 - 8;
