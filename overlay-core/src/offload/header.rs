/// Describes the checksum and segmentation work still to be done on a frame.
///
/// This is the `struct virtio_net_hdr` ([VIRTIO 1.2 §5.1.6]) that precedes each frame on a TAP
/// device or packet socket.
///
/// ```text
///   0       1          2            4          6             8              10
///   │ flags │ gso_type │ hdr_len    │ gso_size │ csum_start  │ csum_offset  │   in native byte order
/// ```
///
/// ```
/// use overlay_core::offload::{Offload, PartialChecksum};
///
/// let checksum = Some(PartialChecksum { start: 34, offset: 16 });
/// let offload = Offload { checksum, ..Offload::NONE };
/// assert_eq!(Offload::parse(&offload.to_bytes()), Ok(offload));
/// assert_eq!(Offload::parse(&[0; 10]), Ok(Offload::NONE));
/// ```
///
/// [VIRTIO 1.2 §5.1.6]: https://docs.oasis-open.org/virtio/virtio/v1.2/csd01/virtio-v1.2-csd01.html#x1-2400006
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Offload {
    /// The frame has a partial checksum.
    pub checksum: Option<PartialChecksum>,
    /// The frame is a super-frame that has to be segmented.
    pub segmentation: Option<Segmentation>,
}

/// A checksum field that holds only the sum of the pseudo header.
///
/// To complete it, sum everything from `start` to the end of the frame and store the complement in
/// the field.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PartialChecksum {
    /// Offset from the start of the frame at which checksumming begins.
    pub start: u16,
    /// Offset of the checksum field, relative to `start`.
    pub offset: u16,
}

/// How to segment a super-frame.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Segmentation {
    /// Protocol of the super-frame.
    pub kind: SegmentKind,
    /// Payload bytes per segment; the last segment may be shorter. Must not be zero.
    pub size: u16,
    /// Length of the headers. When it comes from the kernel, this is only a hint.
    pub header_len: u16,
    /// The TCP `CWR` flag is set, and must be kept on the first segment only.
    pub ecn: bool,
}

/// The protocol of a super-frame.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum SegmentKind {
    /// TCP over IPv4.
    Tcp4,
    /// TCP over IPv6.
    Tcp6,
    /// UDP over IPv4 or IPv6.
    Udp,
}

/// Why a header is not supported.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum OffloadError {
    /// An unknown type of segmentation.
    #[error("segmentation type {gso_type:#04x} is not supported")]
    UnknownType { gso_type: u8 },
    /// The segment size is zero.
    #[error("segmentation type {gso_type:#04x} with a segment size of 0")]
    ZeroSize { gso_type: u8 },
}

impl Offload {
    /// An ordinary frame that needs no further work.
    pub const NONE: Self = Self {
        checksum: None,
        segmentation: None,
    };
    /// Length of the header in bytes.
    pub const LEN: usize = 10;

    /// Parses the header. Unknown flags are ignored.
    ///
    /// # Errors
    /// [`OffloadError`] if the segmentation is not supported.
    #[inline]
    pub const fn parse(bytes: &[u8; Self::LEN]) -> Result<Self, OffloadError> {
        let [flags, gso_type, h0, h1, z0, z1, s0, s1, o0, o1] = *bytes;
        let checksum = if flags & NEEDS_CHECKSUM == 0 {
            None
        } else {
            Some(PartialChecksum {
                start: u16::from_ne_bytes([s0, s1]),
                offset: u16::from_ne_bytes([o0, o1]),
            })
        };

        let kind = match gso_type {
            0 => {
                return Ok(Self {
                    checksum,
                    segmentation: None,
                });
            }
            TCP4 | TCP4_ECN => SegmentKind::Tcp4,
            TCP6 | TCP6_ECN => SegmentKind::Tcp6,
            UDP => SegmentKind::Udp,
            gso_type => return Err(OffloadError::UnknownType { gso_type }),
        };

        let size = u16::from_ne_bytes([z0, z1]);
        if size == 0 {
            return Err(OffloadError::ZeroSize { gso_type });
        }

        let header_len = u16::from_ne_bytes([h0, h1]);
        let segmentation = Some(Segmentation {
            kind,
            size,
            header_len,
            ecn: gso_type & ECN != 0,
        });
        Ok(Self {
            checksum,
            segmentation,
        })
    }

    /// The header as bytes.
    #[inline]
    #[must_use]
    pub const fn to_bytes(&self) -> [u8; Self::LEN] {
        let (flags, [s0, s1], [o0, o1]) = match self.checksum {
            None => (0, [0, 0], [0, 0]),
            Some(PartialChecksum { start, offset }) => {
                (NEEDS_CHECKSUM, start.to_ne_bytes(), offset.to_ne_bytes())
            }
        };

        let (gso_type, [h0, h1], [z0, z1]) = match self.segmentation {
            None => (0, [0, 0], [0, 0]),
            Some(Segmentation {
                kind,
                size,
                header_len,
                ecn,
            }) => {
                let gso_type = match (kind, ecn) {
                    (SegmentKind::Tcp4, false) => TCP4,
                    (SegmentKind::Tcp4, true) => TCP4_ECN,
                    (SegmentKind::Tcp6, false) => TCP6,
                    (SegmentKind::Tcp6, true) => TCP6_ECN,
                    (SegmentKind::Udp, _) => UDP,
                };
                (gso_type, header_len.to_ne_bytes(), size.to_ne_bytes())
            }
        };

        [flags, gso_type, h0, h1, z0, z1, s0, s1, o0, o1]
    }
}

// The `VIRTIO_NET_HDR_F_*` and `VIRTIO_NET_HDR_GSO_*` values from `linux/virtio_net.h`.
const NEEDS_CHECKSUM: u8 = 1;
const TCP4: u8 = 1;
const TCP6: u8 = 4;
const UDP: u8 = 5;
const ECN: u8 = 0x80;
const TCP4_ECN: u8 = TCP4 | ECN;
const TCP6_ECN: u8 = TCP6 | ECN;
