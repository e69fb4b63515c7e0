use core::net::Ipv4Addr;

use super::Checksum;

/// An IPv4 header ([RFC 791 §3.1]) without options.
///
/// ```text
///  0                   1                   2                   3
///  0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |Version|  IHL  |    DSCP   |ECN|          Total Length         |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |         Identification        |Flags|      Fragment Offset    |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |  Time to Live |    Protocol   |         Header Checksum       |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |                       Source Address                          |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |                    Destination Address                        |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |                    Options                    |    Padding    |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// ```
///
/// [RFC 791 §3.1]: https://www.rfc-editor.org/rfc/rfc791#section-3.1
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Ipv4Header {
    /// DSCP in the upper six bits, ECN in the lower two.
    pub traffic_class: u8,
    /// Length of the payload in bytes, at most [`Ipv4Header::MAX_PAYLOAD`].
    pub payload_len: u16,
    /// The same for all fragments of a packet.
    pub identification: u16,
    /// Routers must not fragment.
    pub dont_fragment: bool,
    /// This is not the last fragment.
    pub more_fragments: bool,
    /// Position of this fragment in units of eight bytes; 13 bits.
    pub fragment_offset: u16,
    /// Remaining hops.
    pub ttl: u8,
    /// Protocol of the payload; see [`protocol`](super::protocol).
    pub protocol: u8,
    /// Source address.
    pub source: Ipv4Addr,
    /// Destination address.
    pub destination: Ipv4Addr,
}

/// An IPv4 packet.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Ipv4Packet<'a> {
    /// The header.
    pub header: Ipv4Header,
    /// The options, not parsed; a multiple of four bytes.
    pub options: &'a [u8],
    /// Exactly `header.payload_len` bytes, without Ethernet padding.
    pub payload: &'a [u8],
}

/// Why bytes are not an IPv4 packet.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum Ipv4Error {
    /// Shorter than its header, or than its length field says.
    #[error("IPv4 packet truncated: {len} of {want} bytes")]
    Truncated { want: usize, len: usize },
    /// Not version 4.
    #[error("IP version {version} instead of 4")]
    Version { version: u8 },
    /// The header length is below 20 or above the total length.
    #[error("invalid header length {header_len} in an IPv4 packet of {total_len} bytes")]
    HeaderLength { header_len: usize, total_len: usize },
    /// The header checksum does not match.
    #[error("wrong IPv4 header checksum")]
    Checksum,
}

impl Ipv4Header {
    /// Creates the header of an ordinary packet, which has a TTL of 64 and must not be fragmented.
    #[must_use]
    pub const fn new(
        source: Ipv4Addr,
        destination: Ipv4Addr,
        protocol: u8,
        payload_len: u16,
    ) -> Self {
        Self {
            traffic_class: 0,
            payload_len,
            identification: 0,
            dont_fragment: true,
            more_fragments: false,
            fragment_offset: 0,
            ttl: 64,
            protocol,
            source,
            destination,
        }
    }

    /// Length of a header without options in bytes.
    pub const LEN: usize = 20;
    /// The maximum payload length when there are no options.
    pub const MAX_PAYLOAD: u16 = u16::MAX - 20;

    /// Writes the header with its checksum.
    ///
    /// The payload length is clamped to the maximum, and the fragment offset is truncated to 13
    /// bits.
    #[inline]
    pub fn emit(&self, buffer: &mut [u8; Self::LEN]) {
        let [l0, l1] = (self.payload_len.min(Self::MAX_PAYLOAD) + 20).to_be_bytes();
        let [i0, i1] = self.identification.to_be_bytes();
        let flags = u16::from(self.dont_fragment) << 14 | u16::from(self.more_fragments) << 13;
        let [f0, f1] = (flags | self.fragment_offset & OFFSET_MASK).to_be_bytes();
        let [sa, sb, sc, sd] = self.source.octets();
        let [da, db, dc, dd] = self.destination.octets();

        // 0x45 means version 4 and a header of five 32-bit words. The checksum is computed with its field zeroed.
        #[rustfmt::skip]
        let mut header = [0x45, self.traffic_class, l0, l1, i0, i1, f0, f1,
            self.ttl, self.protocol, 0, 0, sa, sb, sc, sd, da, db, dc, dd];
        [header[10], header[11]] = Checksum::new().add_bytes(&header).finish().to_be_bytes();
        *buffer = header;
    }

    /// Whether the payload is a fragment of a packet.
    #[must_use]
    pub const fn is_fragment(&self) -> bool {
        self.more_fragments || self.fragment_offset != 0
    }
}

impl<'a> Ipv4Packet<'a> {
    /// Parses a packet and verifies the checksum of its header.
    ///
    /// # Errors
    /// [`Ipv4Error`] if a length, the version or the header checksum is wrong.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Ipv4Error> {
        let Some((header, _)) = bytes.split_first_chunk::<{ Ipv4Header::LEN }>() else {
            return Err(Ipv4Error::Truncated {
                want: Ipv4Header::LEN,
                len: bytes.len(),
            });
        };
        #[rustfmt::skip]
        let [first, traffic_class, l0, l1, i0, i1, f0, f1,
            ttl, protocol, _, _, sa, sb, sc, sd, da, db, dc, dd] = *header;

        if first >> 4 != 4 {
            return Err(Ipv4Error::Version {
                version: first >> 4,
            });
        }

        let header_len = usize::from(first & 0x0f) * 4;
        let total = u16::from_be_bytes([l0, l1]);
        let total_len = usize::from(total);
        if header_len < Ipv4Header::LEN || header_len > total_len {
            return Err(Ipv4Error::HeaderLength {
                header_len,
                total_len,
            });
        }

        // Ethernet pads short frames, so there can be bytes after the total length.
        let Some((whole_header, payload)) = bytes
            .get(..total_len)
            .and_then(|packet| packet.split_at_checked(header_len))
        else {
            return Err(Ipv4Error::Truncated {
                want: total_len,
                len: bytes.len(),
            });
        };

        let (_, options) = whole_header.split_at(Ipv4Header::LEN);
        let mut sum = Checksum::new().add_bytes(header);
        if !options.is_empty() {
            sum = sum.add_bytes(options);
        }
        if !sum.is_valid() {
            return Err(Ipv4Error::Checksum);
        }

        let fragment = u16::from_be_bytes([f0, f1]);
        let header = Ipv4Header {
            traffic_class,
            payload_len: total - u16::from(first & 0x0f) * 4,
            identification: u16::from_be_bytes([i0, i1]),
            dont_fragment: fragment & 1 << 14 != 0,
            more_fragments: fragment & 1 << 13 != 0,
            fragment_offset: fragment & OFFSET_MASK,
            ttl,
            protocol,
            source: Ipv4Addr::new(sa, sb, sc, sd),
            destination: Ipv4Addr::new(da, db, dc, dd),
        };

        Ok(Self {
            header,
            options,
            payload,
        })
    }
}

const OFFSET_MASK: u16 = 0x1fff;
