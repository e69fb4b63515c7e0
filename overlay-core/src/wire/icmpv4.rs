use core::net::Ipv4Addr;

use super::{Checksum, Ipv4Header, Ipv4Packet, protocol};

/// The ICMP error "fragmentation needed" with its IPv4 header ([RFC 792], [RFC 1191 §4]).
///
/// ```text
///  0                   1                   2                   3
///  0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |   Type = 3    |   Code = 4    |           Checksum            |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |           unused = 0          |         Next-Hop MTU          |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |      The packet, as much as fits into 576 bytes with this     |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// ```
///
/// [RFC 792]: https://www.rfc-editor.org/rfc/rfc792
/// [RFC 1191 §4]: https://www.rfc-editor.org/rfc/rfc1191#section-4
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct FragmentationNeeded {
    /// Sender of the error.
    pub source: Ipv4Addr,
    /// Receiver of the error: the sender of the packet.
    pub destination: Ipv4Addr,
    /// The largest packet that would fit.
    pub mtu: u16,
}

/// Why a packet is not [`FragmentationNeeded`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum Icmpv4Error {
    /// Another protocol, or another ICMP message.
    #[error("not an ICMP error \"fragmentation needed\"")]
    OtherMessage,
    /// The message is truncated.
    #[error("ICMP message truncated: {len} of 8 bytes")]
    Truncated { len: usize },
    /// The checksum does not match.
    #[error("wrong ICMP checksum")]
    Checksum,
}

impl FragmentationNeeded {
    /// Maximum length including the IPv4 header. Every host must be able to receive 576 bytes.
    pub const MAX_LEN: usize = 576;
    /// Length of the headers in front of the quoted packet.
    pub const HEADER_LEN: usize = Ipv4Header::LEN + 8;

    /// Parses an IPv4 packet. Returns the error and the quoted part of the packet that was too big.
    ///
    /// # Errors
    /// [`Icmpv4Error::OtherMessage`] for any other kind of packet. The remaining variants mean that
    /// the message is malformed.
    pub fn parse<'a>(packet: &Ipv4Packet<'a>) -> Result<(Self, &'a [u8]), Icmpv4Error> {
        if packet.header.protocol != protocol::ICMP || packet.header.is_fragment() {
            return Err(Icmpv4Error::OtherMessage);
        }

        let truncated = Icmpv4Error::Truncated {
            len: packet.payload.len(),
        };
        let ([kind, code, _, _, _, _, m0, m1], quoted) =
            packet.payload.split_first_chunk::<8>().ok_or(truncated)?;
        if (*kind, *code) != (3, 4) {
            return Err(Icmpv4Error::OtherMessage);
        }
        if !Checksum::new().add_bytes(packet.payload).is_valid() {
            return Err(Icmpv4Error::Checksum);
        }

        let message = Self {
            source: packet.header.source,
            destination: packet.header.destination,
            mtu: u16::from_be_bytes([*m0, *m1]),
        };
        Ok((message, quoted))
    }

    /// Writes the error about `packet`, and returns its length. Quotes as much of the packet as
    /// fits.
    #[expect(clippy::indexing_slicing, reason = "the quote is cut to fit")]
    pub fn emit(&self, packet: &[u8], buffer: &mut [u8; Self::MAX_LEN]) -> usize {
        let quoted = packet
            .get(..Self::MAX_LEN - Self::HEADER_LEN)
            .unwrap_or(packet);

        let header = Ipv4Header {
            // Internetwork control (RFC 1812 §4.3.2.5).
            traffic_class: 0xc0,
            payload_len: u16::try_from(quoted.len() + 8).unwrap_or(Ipv4Header::MAX_PAYLOAD),
            identification: 0,
            dont_fragment: false,
            more_fragments: false,
            fragment_offset: 0,
            ttl: 64,
            protocol: protocol::ICMP,
            source: self.source,
            destination: self.destination,
        };

        let [m0, m1] = self.mtu.to_be_bytes();
        let mut message = [3, 4, 0, 0, 0, 0, m0, m1];
        let checksum = Checksum::new()
            .add_bytes(&message)
            .add_bytes(quoted)
            .finish();
        [message[2], message[3]] = checksum.to_be_bytes();

        let (first, rest) = buffer
            .split_first_chunk_mut::<{ Ipv4Header::LEN }>()
            .expect("the array is longer than an IP header");
        header.emit(first);
        let (icmp, rest) = rest.split_at_mut(message.len());
        icmp.copy_from_slice(&message);
        rest[..quoted.len()].copy_from_slice(quoted);

        Self::HEADER_LEN + quoted.len()
    }
}
