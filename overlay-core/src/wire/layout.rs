use core::{fmt, net::IpAddr};

use super::{
    Checksum, EtherType, EthernetError, EthernetFrame, EthernetHeader, Ipv4Error, Ipv4Header,
    Ipv4Packet, Ipv6Error, Ipv6Header, Ipv6Packet, TcpError, TcpHeader, TcpSegment, UdpError,
    UdpHeader, protocol,
};

/// The positions of the headers in an Ethernet frame with an IP packet.
///
/// All headers are checked, except the checksums of TCP and UDP.
///
/// ```text
///   0          14             transport    payload                end
///   │ Ethernet │ IPv4 or IPv6 │ TCP or UDP │ …                    │ padding
/// ```
///
/// For other protocols, and for fragments except the first, `payload == transport`.
///
/// ```
/// use overlay_core::wire::{EtherType, EthernetHeader, Layout, LayoutError};
///
/// let mut frame = [0; 60];
/// let mac = [2, 0, 0, 0, 0, 1].into();
/// EthernetHeader { destination: mac, source: mac, ethertype: EtherType::ARP }
///     .emit(frame.first_chunk_mut().unwrap());
/// assert_eq!(Layout::parse(&frame), Err(LayoutError::NotIp { ethertype: EtherType::ARP }));
/// ```
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Layout {
    /// End of the IP header, including options or extension headers.
    pub transport: usize,
    /// End of the TCP or UDP header.
    pub payload: usize,
    /// End of the IP packet; the rest of the frame is padding.
    pub end: usize,
    /// IPv4 or IPv6.
    pub version: IpVersion,
    /// Protocol of the header at `transport`; see [`protocol`].
    pub protocol: u8,
    /// Whether the frame carries a fragment.
    pub fragmentation: Fragmentation,
}

/// Version of the Internet Protocol.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum IpVersion {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl IpVersion {
    /// The version of an address.
    #[must_use]
    pub const fn of(addr: IpAddr) -> Self {
        if addr.is_ipv4() { Self::V4 } else { Self::V6 }
    }
}

impl From<IpAddr> for IpVersion {
    fn from(addr: IpAddr) -> Self {
        Self::of(addr)
    }
}

impl fmt::Display for IpVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        })
    }
}

/// Whether an IP packet is a fragment.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Fragmentation {
    /// Not a fragment.
    None,
    /// The first fragment, with the transport header.
    First,
    /// A later fragment, without transport header.
    Later,
}

/// Why a frame has no [`Layout`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum LayoutError {
    /// Neither IPv4 nor IPv6. VLAN tags are not supported.
    #[error("EtherType {ethertype} is not IP")]
    NotIp { ethertype: EtherType },
    /// The Ethernet header is invalid.
    #[error(transparent)]
    Ethernet(#[from] EthernetError),
    /// The IPv4 header is invalid.
    #[error(transparent)]
    Ipv4(#[from] Ipv4Error),
    /// The IPv6 header is invalid.
    #[error(transparent)]
    Ipv6(#[from] Ipv6Error),
    /// An IPv6 extension header is truncated, or there are more than eight.
    #[error(
        "IPv6 extension header {next_header} with {len} remaining bytes is truncated or exceeds the limit of 8 headers"
    )]
    Extension { next_header: u8, len: usize },
    /// The TCP header is invalid.
    #[error(transparent)]
    Tcp(#[from] TcpError),
    /// The UDP header is invalid.
    #[error(transparent)]
    Udp(#[from] UdpError),
}

impl Layout {
    /// Parses the headers of a frame.
    ///
    /// # Errors
    /// [`LayoutError`] if the frame does not carry IP, or a header is invalid.
    #[inline]
    pub fn parse(frame: &[u8]) -> Result<Self, LayoutError> {
        let EthernetFrame {
            header,
            payload: packet,
        } = EthernetFrame::parse(frame)?;
        let layout = match header.ethertype {
            EtherType::IPV4 => Self::of_ipv4(packet),
            EtherType::IPV6 => Self::of_ipv6(packet),
            ethertype => Err(LayoutError::NotIp { ethertype }),
        }?;

        // The rest of the packet path indexes the frame with these offsets.
        debug_assert!([layout.transport, layout.payload, layout.end, frame.len()].is_sorted());
        Ok(layout)
    }

    /// The bytes of the source and destination address.
    #[inline]
    #[expect(
        clippy::indexing_slicing,
        reason = "`Layout::parse` has checked the offsets"
    )]
    pub(crate) fn addresses<'f>(&self, frame: &'f [u8]) -> &'f [u8] {
        let range = match self.version {
            IpVersion::V4 => EthernetHeader::LEN + 12..EthernetHeader::LEN + 20,
            IpVersion::V6 => EthernetHeader::LEN + 8..EthernetHeader::LEN + 40,
        };
        &frame[range]
    }

    /// The sum of the pseudo header without the length.
    #[inline]
    pub(crate) fn pseudo_header(&self, frame: &[u8]) -> Checksum {
        Checksum::new()
            .add_bytes(self.addresses(frame))
            .add_u16(u16::from(self.protocol))
    }

    /// Whether the frame carries an unfragmented TCP or UDP packet without IP options or extension
    /// headers.
    #[inline]
    pub(crate) const fn is_plain(&self) -> bool {
        let header_len = match self.version {
            IpVersion::V4 => Ipv4Header::LEN,
            IpVersion::V6 => Ipv6Header::LEN,
        };
        matches!(self.fragmentation, Fragmentation::None)
            && self.payload > self.transport
            && self.transport == EthernetHeader::LEN + header_len
    }

    /// Like [`is_plain`](Self::is_plain), but also requires a UDP datagram to fill its IP packet.
    #[inline]
    #[expect(
        clippy::indexing_slicing,
        reason = "`Layout::parse` has checked the offsets"
    )]
    pub(crate) fn is_plain_in(&self, frame: &[u8]) -> bool {
        if !self.is_plain() {
            return false;
        }
        if self.protocol != protocol::UDP {
            return true;
        }

        // The UDP length field may claim fewer bytes than the IP packet carries.
        let len = [frame[self.transport + 4], frame[self.transport + 5]];
        usize::from(u16::from_be_bytes(len)) == self.end - self.transport
    }

    #[inline]
    fn of_ipv4(bytes: &[u8]) -> Result<Self, LayoutError> {
        let packet = Ipv4Packet::parse(bytes)?;
        let protocol = packet.header.protocol;
        let transport = EthernetHeader::LEN + Ipv4Header::LEN + packet.options.len();
        let fragmentation =
            fragmentation(packet.header.fragment_offset, packet.header.more_fragments);

        Ok(Self {
            transport,
            payload: transport + transport_len(protocol, fragmentation, packet.payload)?,
            end: transport + packet.payload.len(),
            version: IpVersion::V4,
            protocol,
            fragmentation,
        })
    }

    #[inline]
    fn of_ipv6(bytes: &[u8]) -> Result<Self, LayoutError> {
        let packet = Ipv6Packet::parse(bytes)?;
        let protocol = packet.header.next_header;
        if let HOP_BY_HOP | ROUTING | FRAGMENT | DESTINATION = protocol {
            return Self::of_extended(protocol, packet.payload);
        }

        let transport = EthernetHeader::LEN + Ipv6Header::LEN;
        Ok(Self {
            transport,
            payload: transport + transport_len(protocol, Fragmentation::None, packet.payload)?,
            end: transport + packet.payload.len(),
            version: IpVersion::V6,
            protocol,
            fragmentation: Fragmentation::None,
        })
    }

    /// Skips the extension headers ([RFC 8200
    /// §4](https://www.rfc-editor.org/rfc/rfc8200#section-4)).
    #[cold]
    fn of_extended(mut protocol: u8, bytes: &[u8]) -> Result<Self, LayoutError> {
        let mut rest = bytes;
        let mut fragmentation = Fragmentation::None;

        for _ in 0..=MAX_EXTENSIONS {
            let invalid = LayoutError::Extension {
                next_header: protocol,
                len: rest.len(),
            };

            // Find the length of the next extension header, if any. In a non-initial fragment, raw
            // payload follows the fragment header whatever its next-header field says.
            let len = match (protocol, rest) {
                _ if fragmentation == Fragmentation::Later => None,
                (FRAGMENT, [_, _, a, b, ..]) => {
                    // The upper 13 bits are the fragment offset, and the lowest is More Fragments.
                    let word = u16::from_be_bytes([*a, *b]);
                    fragmentation = self::fragmentation(word >> 3, word & 1 != 0);
                    Some(8)
                }
                (HOP_BY_HOP | ROUTING | DESTINATION, [_, len, ..]) => {
                    // The length field counts 8-byte units beyond the first.
                    Some((usize::from(*len) + 1) * 8)
                }
                (HOP_BY_HOP | ROUTING | FRAGMENT | DESTINATION, _) => return Err(invalid),
                _ => None,
            };

            let Some(len) = len else {
                let end = EthernetHeader::LEN + Ipv6Header::LEN + bytes.len();
                let transport = end - rest.len();
                let payload = transport + transport_len(protocol, fragmentation, rest)?;
                return Ok(Self {
                    transport,
                    payload,
                    end,
                    version: IpVersion::V6,
                    protocol,
                    fragmentation,
                });
            };

            let Some(([next_header, ..], behind)) = rest.split_at_checked(len) else {
                return Err(invalid);
            };
            protocol = *next_header;
            rest = behind;
        }

        Err(LayoutError::Extension {
            next_header: protocol,
            len: rest.len(),
        })
    }
}

/// Length of the TCP or UDP header; zero for other protocols and later fragments.
#[inline]
fn transport_len(
    protocol: u8,
    fragmentation: Fragmentation,
    bytes: &[u8],
) -> Result<usize, LayoutError> {
    match (protocol, fragmentation) {
        (protocol::TCP, Fragmentation::None | Fragmentation::First) => {
            let segment = TcpSegment::parse(bytes)?;
            Ok(TcpHeader::LEN + usize::from(segment.header.options_len))
        }
        (protocol::UDP, Fragmentation::None | Fragmentation::First) => {
            let [_, _, _, _, a, b, _, _, ..] = *bytes else {
                return Err(UdpError::Truncated {
                    want: UdpHeader::LEN,
                    len: bytes.len(),
                }
                .into());
            };

            let len = u16::from_be_bytes([a, b]);
            let want = usize::from(len);
            if want < UdpHeader::LEN {
                return Err(UdpError::Length { len }.into());
            }
            // In a first fragment, the length field covers the whole datagram.
            if want > bytes.len() && matches!(fragmentation, Fragmentation::None) {
                return Err(UdpError::Truncated {
                    want,
                    len: bytes.len(),
                }
                .into());
            }
            Ok(UdpHeader::LEN)
        }
        _ => Ok(0),
    }
}

#[inline]
const fn fragmentation(offset: u16, more: bool) -> Fragmentation {
    match (offset, more) {
        (0, false) => Fragmentation::None,
        (0, true) => Fragmentation::First,
        _ => Fragmentation::Later,
    }
}

const HOP_BY_HOP: u8 = 0;
const ROUTING: u8 = 43;
const FRAGMENT: u8 = 44;
const DESTINATION: u8 = 60;

/// Bounds the work that a crafted chain of extension headers can cause.
const MAX_EXTENSIONS: usize = 8;
