use core::fmt;

use crate::MacAddr;

/// An Ethernet II header (IEEE 802.3) without VLAN tag.
///
/// ```text
///  0                   1                   2                   3
///  0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |                    Destination MAC address                    |
/// +                               +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |                               |                               |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+      Source MAC address       +
/// |                                                               |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |           EtherType           |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// ```
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct EthernetHeader {
    /// Unicast, multicast or broadcast address of the receiver.
    pub destination: MacAddr,
    /// Unicast address of the sender.
    pub source: MacAddr,
    /// Protocol of the payload.
    pub ethertype: EtherType,
}

/// The protocol of an Ethernet frame's payload ([IANA]). Values below 1536 are lengths of 802.3
/// frames.
///
/// [IANA]: https://www.iana.org/assignments/ieee-802-numbers
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct EtherType(u16);

/// An Ethernet frame without its checksum.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct EthernetFrame<'a> {
    /// The header.
    pub header: EthernetHeader,
    /// Everything after the header, including padding.
    pub payload: &'a [u8],
}

/// Why bytes are not an Ethernet frame.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum EthernetError {
    /// Shorter than a header.
    #[error("Ethernet header truncated: {len} of 14 bytes")]
    Truncated { len: usize },
    /// The source is a multicast address or zero.
    #[error("source MAC address {source_mac} is not a unicast address")]
    Source { source_mac: MacAddr },
}

impl EtherType {
    /// Internet Protocol, version 4.
    pub const IPV4: Self = Self(0x0800);
    /// Address Resolution Protocol.
    pub const ARP: Self = Self(0x0806);
    /// An 802.1Q VLAN tag follows.
    pub const VLAN: Self = Self(0x8100);
    /// An 802.1ad service VLAN tag follows.
    pub const SERVICE_VLAN: Self = Self(0x88a8);
    /// Internet Protocol, version 6.
    pub const IPV6: Self = Self(0x86dd);

    /// Wraps the number; every value is allowed.
    #[must_use]
    pub const fn new(value: u16) -> Self {
        Self(value)
    }

    /// The value in network byte order.
    #[must_use]
    pub const fn to_be_bytes(self) -> [u8; 2] {
        self.0.to_be_bytes()
    }

    /// Reads a value in network byte order.
    #[must_use]
    pub const fn from_be_bytes(bytes: [u8; 2]) -> Self {
        Self(u16::from_be_bytes(bytes))
    }
}

impl From<EtherType> for u16 {
    fn from(ethertype: EtherType) -> Self {
        ethertype.0
    }
}

impl fmt::Display for EtherType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#06x}", self.0)
    }
}

impl EthernetHeader {
    /// Length of the header in bytes.
    pub const LEN: usize = 14;

    /// Writes the header.
    #[inline]
    pub const fn emit(&self, buffer: &mut [u8; Self::LEN]) {
        let [d0, d1, d2, d3, d4, d5] = self.destination.octets();
        let [s0, s1, s2, s3, s4, s5] = self.source.octets();
        let [t0, t1] = self.ethertype.to_be_bytes();
        *buffer = [d0, d1, d2, d3, d4, d5, s0, s1, s2, s3, s4, s5, t0, t1];
    }
}

impl<'a> EthernetFrame<'a> {
    /// Parses a frame.
    ///
    /// # Errors
    /// [`EthernetError`] if the frame is too short or its source is not a unicast address.
    #[inline]
    pub const fn parse(frame: &'a [u8]) -> Result<Self, EthernetError> {
        let Some((header, payload)) = frame.split_first_chunk::<{ EthernetHeader::LEN }>() else {
            return Err(EthernetError::Truncated { len: frame.len() });
        };
        let [d0, d1, d2, d3, d4, d5, s0, s1, s2, s3, s4, s5, t0, t1] = *header;

        let source = MacAddr::new([s0, s1, s2, s3, s4, s5]);
        if !source.is_unicast() {
            return Err(EthernetError::Source { source_mac: source });
        }

        let destination = MacAddr::new([d0, d1, d2, d3, d4, d5]);
        let ethertype = EtherType::from_be_bytes([t0, t1]);
        Ok(Self {
            header: EthernetHeader {
                destination,
                source,
                ethertype,
            },
            payload,
        })
    }
}
