use core::net::IpAddr;

use super::{Checksum, protocol};

/// A UDP header ([RFC 768]).
///
/// ```text
///  0                   1                   2                   3
///  0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |          Source Port          |        Destination Port       |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// |            Length             |            Checksum           |
/// +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
/// ```
///
/// [RFC 768]: https://www.rfc-editor.org/rfc/rfc768
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct UdpHeader {
    /// Source port; in VXLAN a hash of the inner flow ([RFC 7348 §5]).
    ///
    /// [RFC 7348 §5]: https://www.rfc-editor.org/rfc/rfc7348#section-5
    pub source_port: u16,
    /// Destination port.
    pub destination_port: u16,
    /// Length of the payload in bytes, at most [`UdpHeader::MAX_PAYLOAD`].
    pub payload_len: u16,
    /// Checksum over pseudo header, header and payload; [`UdpHeader::NO_CHECKSUM`] if the sender
    /// did not compute one.
    pub checksum: u16,
}

/// A UDP datagram.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct UdpDatagram<'a> {
    /// The header.
    pub header: UdpHeader,
    /// Exactly `header.payload_len` bytes.
    pub payload: &'a [u8],
}

/// Why bytes are not a UDP datagram.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum UdpError {
    /// Shorter than its header, or than its length field says.
    #[error("UDP datagram truncated: {len} of {want} bytes")]
    Truncated { want: usize, len: usize },
    /// The length field is below the length of the header.
    #[error("invalid UDP length {len}: the header has 8 bytes")]
    Length { len: u16 },
}

impl UdpHeader {
    /// Length of the header in bytes.
    pub const LEN: usize = 8;
    /// The longest payload that the length field allows.
    pub const MAX_PAYLOAD: u16 = u16::MAX - 8;
    /// The value of [`checksum`](Self::checksum) if the sender did not compute one.
    pub const NO_CHECKSUM: u16 = 0;

    /// Writes the header, clamping the payload length to the maximum.
    pub const fn emit(&self, buffer: &mut [u8; Self::LEN]) {
        let [s0, s1] = self.source_port.to_be_bytes();
        let [d0, d1] = self.destination_port.to_be_bytes();
        let payload_len = if self.payload_len > Self::MAX_PAYLOAD {
            Self::MAX_PAYLOAD
        } else {
            self.payload_len
        };
        let [l0, l1] = (payload_len + 8).to_be_bytes();
        let [c0, c1] = self.checksum.to_be_bytes();
        *buffer = [s0, s1, d0, d1, l0, l1, c0, c1];
    }

    /// Computes the checksum of a datagram with this header; never zero.
    #[must_use]
    #[inline]
    pub fn compute_checksum(&self, source: IpAddr, destination: IpAddr, payload: &[u8]) -> u16 {
        let without_checksum = Self {
            checksum: 0,
            ..*self
        };
        let mut header = [0; Self::LEN];
        without_checksum.emit(&mut header);

        let len = self.payload_len.saturating_add(8);
        let sum = Checksum::new()
            .add_pseudo_header(source, destination, protocol::UDP, len)
            .add_bytes(&header)
            .add_bytes(payload)
            .finish();
        Self::nonzero_checksum(sum)
    }

    /// Replaces a checksum of zero, which would mean "not computed", by the equivalent `0xffff`.
    #[inline]
    pub(crate) const fn nonzero_checksum(sum: u16) -> u16 {
        if sum == Self::NO_CHECKSUM {
            u16::MAX
        } else {
            sum
        }
    }
}

impl<'a> UdpDatagram<'a> {
    /// Parses a datagram. [`UdpDatagram::has_valid_checksum`] verifies its checksum.
    ///
    /// # Errors
    /// [`UdpError`] if the length is wrong.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, UdpError> {
        let Some((header, rest)) = bytes.split_first_chunk::<{ UdpHeader::LEN }>() else {
            return Err(UdpError::Truncated {
                want: UdpHeader::LEN,
                len: bytes.len(),
            });
        };
        let [s0, s1, d0, d1, l0, l1, c0, c1] = *header;

        let len = u16::from_be_bytes([l0, l1]);
        let Some(payload_len) = len.checked_sub(8) else {
            return Err(UdpError::Length { len });
        };
        let Some(payload) = rest.get(..usize::from(payload_len)) else {
            return Err(UdpError::Truncated {
                want: usize::from(len),
                len: bytes.len(),
            });
        };

        let header = UdpHeader {
            source_port: u16::from_be_bytes([s0, s1]),
            destination_port: u16::from_be_bytes([d0, d1]),
            payload_len,
            checksum: u16::from_be_bytes([c0, c1]),
        };
        Ok(Self { header, payload })
    }

    /// Whether the checksum is correct. Also true if the sender did not compute one.
    #[must_use]
    #[inline]
    pub fn has_valid_checksum(&self, source: IpAddr, destination: IpAddr) -> bool {
        if self.header.checksum == UdpHeader::NO_CHECKSUM {
            return true;
        }

        let expected = self
            .header
            .compute_checksum(source, destination, self.payload);
        self.header.checksum == expected
    }
}
