use core::net::Ipv6Addr;

use super::{Checksum, Ipv6Header, Ipv6Packet, protocol};

/// The ICMPv6 error "packet too big" with its IPv6 header ([RFC 4443 §3.2]).
///
/// ```text
///  0                   1                   2                   3
///  0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |   Type = 2    |   Code = 0    |           Checksum            |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |                             MTU                               |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |     The packet, as much as fits into 1280 bytes with this     |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// ```
///
/// [RFC 4443 §3.2]: https://www.rfc-editor.org/rfc/rfc4443#section-3.2
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct PacketTooBig {
    /// Sender of the error.
    pub source: Ipv6Addr,
    /// Receiver of the error: the sender of the packet.
    pub destination: Ipv6Addr,
    /// The largest packet that would fit.
    pub mtu: u32,
}

/// Why a packet is not [`PacketTooBig`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum Icmpv6Error {
    /// Another protocol, or another ICMPv6 message.
    #[error("not an ICMPv6 error \"packet too big\"")]
    OtherMessage,
    /// The message is truncated.
    #[error("ICMPv6 message truncated: {len} of 8 bytes")]
    Truncated { len: usize },
    /// The checksum does not match.
    #[error("wrong ICMPv6 checksum")]
    Checksum,
}

impl PacketTooBig {
    /// Length of the longest message with its IPv6 header: the minimum MTU of IPv6.
    pub const MAX_LEN: usize = 1280;
    /// Length of the headers in front of the quoted packet.
    pub const HEADER_LEN: usize = Ipv6Header::LEN + 8;

    /// Parses an IPv6 packet. Returns the error and the quoted part of the packet that was too big.
    ///
    /// # Errors
    /// [`Icmpv6Error::OtherMessage`] for any other kind of packet. The remaining variants mean that
    /// the message is malformed.
    pub fn parse<'a>(packet: &Ipv6Packet<'a>) -> Result<(Self, &'a [u8]), Icmpv6Error> {
        let header = packet.header;
        if header.next_header != protocol::ICMPV6 {
            return Err(Icmpv6Error::OtherMessage);
        }

        let truncated = Icmpv6Error::Truncated {
            len: packet.payload.len(),
        };
        let ([kind, _, _, _, m0, m1, m2, m3], quoted) =
            packet.payload.split_first_chunk::<8>().ok_or(truncated)?;
        // Receivers ignore the code (RFC 4443 §3.2).
        if *kind != 2 {
            return Err(Icmpv6Error::OtherMessage);
        }

        let sum = Checksum::new()
            .add_pseudo_header(
                header.source.into(),
                header.destination.into(),
                protocol::ICMPV6,
                header.payload_len,
            )
            .add_bytes(packet.payload);
        if !sum.is_valid() {
            return Err(Icmpv6Error::Checksum);
        }

        let message = Self {
            source: header.source,
            destination: header.destination,
            mtu: u32::from_be_bytes([*m0, *m1, *m2, *m3]),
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

        let payload_len = u16::try_from(quoted.len() + 8).unwrap_or(u16::MAX);
        let header = Ipv6Header {
            traffic_class: 0,
            flow_label: 0,
            payload_len,
            next_header: protocol::ICMPV6,
            hop_limit: 64,
            source: self.source,
            destination: self.destination,
        };

        let [m0, m1, m2, m3] = self.mtu.to_be_bytes();
        let mut message = [2, 0, 0, 0, m0, m1, m2, m3];
        let checksum = Checksum::new()
            .add_pseudo_header(
                self.source.into(),
                self.destination.into(),
                protocol::ICMPV6,
                payload_len,
            )
            .add_bytes(&message)
            .add_bytes(quoted)
            .finish();
        [message[2], message[3]] = checksum.to_be_bytes();

        let (first, rest) = buffer
            .split_first_chunk_mut::<{ Ipv6Header::LEN }>()
            .expect("the array is longer than an IP header");
        header.emit(first);
        let (icmp, rest) = rest.split_at_mut(message.len());
        icmp.copy_from_slice(&message);
        rest[..quoted.len()].copy_from_slice(quoted);

        Self::HEADER_LEN + quoted.len()
    }
}
