use core::net::Ipv6Addr;

use super::{Checksum, Ipv6Header, Ipv6Packet, protocol};
use crate::MacAddr;

/// A neighbour solicitation: requests the MAC address of an IPv6 address ([RFC 4861 §4.3]).
///
/// ```text
///  0                   1                   2                   3
///  0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |  Type = 135   |   Code = 0    |           Checksum            |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |                           Reserved                            |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |                   Target Address (128 bits)                   |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |   Options ...
/// +-+-+-+-+-+-+-+-+-+-+-+-
/// ```
///
/// [RFC 4861 §4.3]: https://www.rfc-editor.org/rfc/rfc4861#section-4.3
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct NeighbourSolicitation {
    /// IP address of the sender; unspecified for duplicate address detection.
    pub source: Ipv6Addr,
    /// The IP address whose MAC address is requested.
    pub target: Ipv6Addr,
}

/// A neighbour advertisement, the reply to a solicitation, with its IPv6 header ([RFC 4861 §4.4]).
///
/// ```text
///  0                   1                   2                   3
///  0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |  Type = 136   |   Code = 0    |           Checksum            |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |R|S|O|                     Reserved                            |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |                   Target Address (128 bits)                   |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |   Type = 2    |  Length = 1   |     Target MAC address        |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+                               +
/// |                                                               |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// ```
///
/// [RFC 4861 §4.4]: https://www.rfc-editor.org/rfc/rfc4861#section-4.4
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct NeighbourAdvertisement {
    /// IP address of the receiver.
    pub destination: Ipv6Addr,
    /// The requested IP address, which is also the sender's.
    pub target: Ipv6Addr,
    /// MAC address of `target`.
    pub mac: MacAddr,
}

/// Why a packet is not a neighbour solicitation.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum NdpError {
    /// Another protocol, or another ICMPv6 message.
    #[error("not a neighbour solicitation")]
    OtherMessage,
    /// The message is truncated.
    #[error("neighbour solicitation truncated: {len} of 24 bytes")]
    Truncated { len: usize },
    /// A router has forwarded the packet, so it comes from another link ([RFC 4861 §7.1.1]).
    ///
    /// [RFC 4861 §7.1.1]: https://www.rfc-editor.org/rfc/rfc4861#section-7.1.1
    #[error("neighbour solicitation with hop limit {hop_limit} instead of 255")]
    HopLimit { hop_limit: u8 },
    /// The target is a multicast address.
    #[error("target {target} of a neighbour solicitation is a multicast address")]
    Target { target: Ipv6Addr },
    /// The checksum does not match.
    #[error("wrong ICMPv6 checksum")]
    Checksum,
}

impl NeighbourSolicitation {
    /// Parses an IPv6 packet. Options are ignored.
    ///
    /// # Errors
    /// [`NdpError::OtherMessage`] for any other kind of packet. The remaining variants mean that
    /// the message is malformed.
    pub fn parse(packet: &Ipv6Packet<'_>) -> Result<Self, NdpError> {
        let message = Self::parse_without_checksum(packet)?;

        let sum = Checksum::new()
            .add_pseudo_header(
                packet.header.source.into(),
                packet.header.destination.into(),
                protocol::ICMPV6,
                packet.header.payload_len,
            )
            .add_bytes(packet.payload);
        if sum.is_valid() {
            Ok(message)
        } else {
            Err(NdpError::Checksum)
        }
    }

    /// Parses an IPv6 packet whose checksum the kernel has left partial.
    ///
    /// # Errors
    /// As [`parse`](Self::parse).
    pub fn parse_without_checksum(packet: &Ipv6Packet<'_>) -> Result<Self, NdpError> {
        let header = packet.header;
        if header.next_header != protocol::ICMPV6 || packet.payload.first() != Some(&135) {
            return Err(NdpError::OtherMessage);
        }

        let truncated = NdpError::Truncated {
            len: packet.payload.len(),
        };
        let (fixed, rest) = packet.payload.split_first_chunk::<8>().ok_or(truncated)?;
        let (target, _) = rest.split_first_chunk::<16>().ok_or(truncated)?;
        let [_, code, ..] = *fixed;
        if code != 0 {
            return Err(NdpError::OtherMessage);
        }

        if header.hop_limit != 255 {
            return Err(NdpError::HopLimit {
                hop_limit: header.hop_limit,
            });
        }

        let target = Ipv6Addr::from(*target);
        if target.is_multicast() {
            return Err(NdpError::Target { target });
        }

        Ok(Self {
            source: header.source,
            target,
        })
    }

    /// Builds the advertisement announcing that the target is at `mac`. It is addressed to all
    /// nodes if the solicitation had no source address.
    #[must_use]
    pub const fn reply(&self, mac: MacAddr) -> NeighbourAdvertisement {
        let destination = if self.source.is_unspecified() {
            ALL_NODES
        } else {
            self.source
        };
        NeighbourAdvertisement {
            destination,
            target: self.target,
            mac,
        }
    }
}

impl NeighbourAdvertisement {
    /// Length of the message with its IPv6 header in bytes.
    pub const LEN: usize = Ipv6Header::LEN + 32;

    /// Writes the message with its IPv6 header and checksum.
    pub fn emit(&self, buffer: &mut [u8; Self::LEN]) {
        let header = Ipv6Header {
            traffic_class: 0,
            flow_label: 0,
            payload_len: 32,
            next_header: protocol::ICMPV6,
            hop_limit: 255,
            source: self.target,
            destination: self.destination,
        };

        // Override makes the receiver replace any cached address. Solicited must not be set on a
        // multicast advertisement (RFC 4861 §4.4).
        let flags = if self.destination.is_multicast() {
            OVERRIDE
        } else {
            SOLICITED | OVERRIDE
        };

        // The fixed part and the target are followed by one option, the target link-layer address.
        let mut message = [0; 32];
        let (fixed, rest) = message.split_at_mut(8);
        fixed.copy_from_slice(&[136, 0, 0, 0, flags, 0, 0, 0]);
        let (target, option) = rest.split_at_mut(16);
        target.copy_from_slice(&self.target.octets());
        let [m0, m1, m2, m3, m4, m5] = self.mac.octets();
        option.copy_from_slice(&[2, 1, m0, m1, m2, m3, m4, m5]);

        let checksum = Checksum::new()
            .add_pseudo_header(
                self.target.into(),
                self.destination.into(),
                protocol::ICMPV6,
                32,
            )
            .add_bytes(&message)
            .finish();
        [message[2], message[3]] = checksum.to_be_bytes();

        let (first, rest) = buffer
            .split_first_chunk_mut::<{ Ipv6Header::LEN }>()
            .expect("the array is longer than an IP header");
        header.emit(first);
        rest.copy_from_slice(&message);
    }
}

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const SOLICITED: u8 = 0x40;
const OVERRIDE: u8 = 0x20;
