use core::net::Ipv6Addr;

/// The fixed IPv6 header ([RFC 8200 §3]). Extension headers are treated as payload.
///
/// ```text
///  0                   1                   2                   3
///  0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |Version| Traffic Class |           Flow Label                  |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |         Payload Length        |  Next Header  |   Hop Limit   |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |                     Source Address (128 bits)                 |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |                  Destination Address (128 bits)               |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// ```
///
/// [RFC 8200 §3]: https://www.rfc-editor.org/rfc/rfc8200#section-3
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Ipv6Header {
    /// DSCP in the upper six bits, ECN in the lower two.
    pub traffic_class: u8,
    /// The 20-bit flow label.
    pub flow_label: u32,
    /// Length of the payload in bytes, including extension headers.
    pub payload_len: u16,
    /// Protocol of the payload, or the first extension header; see [`protocol`](super::protocol).
    pub next_header: u8,
    /// Remaining hops.
    pub hop_limit: u8,
    /// Source address.
    pub source: Ipv6Addr,
    /// Destination address.
    pub destination: Ipv6Addr,
}

/// An IPv6 packet.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Ipv6Packet<'a> {
    /// The header.
    pub header: Ipv6Header,
    /// Exactly `header.payload_len` bytes, without Ethernet padding.
    pub payload: &'a [u8],
}

/// Why bytes are not an IPv6 packet.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum Ipv6Error {
    /// Shorter than its header, or than its length field says.
    #[error("IPv6 packet truncated: {len} of {want} bytes")]
    Truncated { want: usize, len: usize },
    /// Not version 6.
    #[error("IP version {version} instead of 6")]
    Version { version: u8 },
}

impl Ipv6Header {
    /// Length of the header in bytes.
    pub const LEN: usize = 40;

    /// Writes the header, truncating the flow label to 20 bits.
    #[inline]
    pub fn emit(&self, buffer: &mut [u8; Self::LEN]) {
        let first =
            6 << 28 | u32::from(self.traffic_class) << 20 | self.flow_label & FLOW_LABEL_MASK;
        let [l0, l1] = self.payload_len.to_be_bytes();
        let [a, b, c, d] = first.to_be_bytes();

        let (fixed, addresses) = buffer.split_at_mut(8);
        fixed.copy_from_slice(&[a, b, c, d, l0, l1, self.next_header, self.hop_limit]);
        let (source, destination) = addresses.split_at_mut(16);
        source.copy_from_slice(&self.source.octets());
        destination.copy_from_slice(&self.destination.octets());
    }
}

impl<'a> Ipv6Packet<'a> {
    /// Parses a packet. Jumbograms are not supported: their length of zero means an empty payload.
    ///
    /// # Errors
    /// [`Ipv6Error`] if the length or the version is wrong.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Ipv6Error> {
        let truncated = Ipv6Error::Truncated {
            want: Ipv6Header::LEN,
            len: bytes.len(),
        };
        let (fixed, rest) = bytes.split_first_chunk::<8>().ok_or(truncated)?;
        let (source, rest) = rest.split_first_chunk::<16>().ok_or(truncated)?;
        let (destination, rest) = rest.split_first_chunk::<16>().ok_or(truncated)?;

        let [a, b, c, d, l0, l1, next_header, hop_limit] = *fixed;
        if a >> 4 != 6 {
            return Err(Ipv6Error::Version { version: a >> 4 });
        }

        let payload_len = u16::from_be_bytes([l0, l1]);
        let len = usize::from(payload_len);
        let Some(payload) = rest.get(..len) else {
            return Err(Ipv6Error::Truncated {
                want: Ipv6Header::LEN + len,
                len: bytes.len(),
            });
        };

        // The traffic class straddles the first two bytes, right after the version.
        let header = Ipv6Header {
            traffic_class: a << 4 | b >> 4,
            flow_label: u32::from_be_bytes([a, b, c, d]) & FLOW_LABEL_MASK,
            payload_len,
            next_header,
            hop_limit,
            source: Ipv6Addr::from(*source),
            destination: Ipv6Addr::from(*destination),
        };
        Ok(Self { header, payload })
    }
}

const FLOW_LABEL_MASK: u32 = 0x000f_ffff;
