use core::{
    fmt,
    net::{Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

/// An Ethernet address ([IEEE 802]).
///
/// ```
/// use overlay_core::MacAddr;
///
/// let mac = MacAddr::from_ipv4([10, 0, 0, 2].into());
/// assert_eq!(mac.to_string(), "02:42:0a:00:00:02");
/// assert_eq!("02:42:0A:00:00:02".parse(), Ok(mac));
/// assert!(MacAddr::BROADCAST.is_multicast() && !mac.is_multicast());
/// ```
///
/// [IEEE 802]: https://standards.ieee.org/ieee/802/6206/
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct MacAddr([u8; 6]);

/// The error returned when a string is not a valid MAC address.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("not a MAC address: expected six pairs of hexadecimal digits, as in 02:42:0a:00:00:02")]
pub struct MacAddrError;

impl MacAddr {
    /// The broadcast address, `ff:ff:ff:ff:ff:ff`.
    pub const BROADCAST: Self = Self([0xff; 6]);
    /// `00:00:00:00:00:00`, the key of default entries in Linux's forwarding table.
    pub const ZERO: Self = Self([0; 6]);

    /// Wraps six octets; every value is valid.
    #[must_use]
    pub const fn new(octets: [u8; 6]) -> Self {
        Self(octets)
    }

    /// Derives a MAC address from an IPv4 address the way Docker does: `02:42` followed by the four
    /// octets.
    #[must_use]
    pub const fn from_ipv4(addr: Ipv4Addr) -> Self {
        let [a, b, c, d] = addr.octets();
        Self([0x02, 0x42, a, b, c, d])
    }

    /// The six octets.
    #[must_use]
    pub const fn octets(self) -> [u8; 6] {
        self.0
    }

    /// The address in network byte order.
    #[must_use]
    pub const fn to_be_bytes(self) -> [u8; 6] {
        self.0
    }

    /// Reads an address in network byte order; every value is valid.
    #[must_use]
    pub const fn from_be_bytes(octets: [u8; 6]) -> Self {
        Self(octets)
    }

    /// The link-local IPv6 address of an interface with this address ([RFC 4291 appendix A]).
    ///
    /// [RFC 4291 appendix A]: https://www.rfc-editor.org/rfc/rfc4291#appendix-A
    #[must_use]
    pub const fn link_local(self) -> Ipv6Addr {
        let [a, b, c, d, e, f] = self.0;

        // Modified EUI-64: flip the universal/local bit and insert ff:fe in the middle.
        let interface_id = u64::from_be_bytes([a ^ 2, b, c, 0xff, 0xfe, d, e, f]);
        Ipv6Addr::from_bits(0xfe80 << 112 | interface_id as u128)
    }

    /// Whether this is a multicast address, which includes the broadcast address.
    #[must_use]
    pub const fn is_multicast(self) -> bool {
        let [first, ..] = self.0;
        first & 1 == 1
    }

    /// Whether this is a valid interface address, meaning neither multicast nor all zeros.
    #[must_use]
    pub const fn is_unicast(self) -> bool {
        let [a, b, c, d, e, f] = self.0;
        a & 1 == 0 && u64::from_be_bytes([0, 0, a, b, c, d, e, f]) != 0
    }
}

impl From<MacAddr> for [u8; 6] {
    fn from(mac: MacAddr) -> Self {
        mac.0
    }
}

impl From<[u8; 6]> for MacAddr {
    fn from(octets: [u8; 6]) -> Self {
        Self(octets)
    }
}

impl fmt::Display for MacAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl FromStr for MacAddr {
    type Err = MacAddrError;

    fn from_str(text: &str) -> Result<Self, MacAddrError> {
        let mut octets = [0; 6];
        let mut pairs = text.split(':');
        for octet in &mut octets {
            let pair = pairs.next().ok_or(MacAddrError)?;
            // `from_str_radix` alone would accept a sign.
            if pair.len() != 2 || !pair.bytes().all(|digit| digit.is_ascii_hexdigit()) {
                return Err(MacAddrError);
            }
            *octet = u8::from_str_radix(pair, 16).map_err(|_| MacAddrError)?;
        }

        if pairs.next().is_some() {
            Err(MacAddrError)
        } else {
            Ok(Self(octets))
        }
    }
}

crate::serde_text::serde_through_text!(MacAddr);
