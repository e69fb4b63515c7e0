use core::ops::Range;

use super::{
    IP_HEADER, MAX_HEADER_LEN, MAX_SEGMENTS, Offload, PartialChecksum, SegmentKind, Segmentation,
    TCP_CHECKSUM, UDP_CHECKSUM, put, read_u16, read_u32, to_u16,
};
use crate::wire::{
    Checksum, Fragmentation, IpVersion, Layout, LayoutError, TcpFlags, UdpHeader, protocol,
};

/// What [`segment`] writes into the checksum fields of TCP and UDP.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum SegmentChecksums {
    /// The complete checksum, as every receiver expects.
    Complete,
    /// The sum of the pseudo header. Only for receivers that authenticate the whole datagram and
    /// coalesce frames with [`VerifiedChecksum::Outer`](super::VerifiedChecksum::Outer), as in
    /// encrypted networks.
    ///
    /// The receiver can only recognise a partial checksum in the frame's own TCP or UDP header, so
    /// any other checksum is completed regardless.
    Partial,
}

/// The segments of a frame, returned by [`segment`].
#[derive(Clone, Debug)]
#[must_use]
pub struct Segments<'f> {
    frame: &'f [u8],
    headers: Headers,
    /// Length of the headers written for each segment.
    header_len: usize,
    /// End of the last segment's payload.
    end: usize,
    /// Bytes of payload in each segment except the last.
    size: usize,
    last_size: usize,
    count: usize,
    next: usize,
}

/// Why a frame cannot be segmented: it is malformed or does not match its [`Offload`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum SegmentError {
    /// The frame does not carry IP, or a header is invalid.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// The packet's protocol does not match the requested kind of segmentation.
    #[error("segmentation {kind:?} does not match an {version} packet of protocol {protocol}")]
    KindMismatch {
        kind: SegmentKind,
        version: IpVersion,
        protocol: u8,
    },
    /// The packet is an IP fragment.
    #[error("an IP fragment cannot be segmented")]
    Fragment,
    /// The segment size is zero.
    #[error("segment size 0")]
    ZeroSize,
    /// The frame has more than [`MAX_SEGMENTS`] segments.
    #[error("{count} segments; at most {MAX_SEGMENTS} are supported")]
    TooManySegments { count: usize },
    /// The headers are longer than [`MAX_HEADER_LEN`].
    #[error("{len} bytes of headers; at most {MAX_HEADER_LEN} are supported")]
    HeadersTooLong { len: usize },
    /// The partial checksum's offsets do not point at the packet's checksum field.
    #[error("no checksum field at {start} + {offset} in a frame of {len} bytes")]
    ChecksumPosition { start: u16, offset: u16, len: usize },
}

/// Splits a super-frame into individual frames (generic segmentation offload).
///
/// Lengths, IPv4 identification, sequence number and checksums are updated for each segment. `FIN`
/// and `PSH` are kept only on the last segment, and `CWR` only on the first. A frame that needs no
/// segmentation is returned as a single segment.
///
/// ```
/// use overlay_core::offload::{MAX_HEADER_LEN, Offload, SegmentChecksums, segment};
///
/// let frame = [0; 60]; // not IP: returned unchanged
/// let mut headers = [0; MAX_HEADER_LEN];
/// let mut segments = segment(&frame, Offload::NONE, SegmentChecksums::Complete)?;
/// assert_eq!((segments.count(), segments.header_len(), segments.last_len()), (1, 0, 60));
/// assert_eq!(segments.next_into(&mut headers), Some(0..60));
/// assert_eq!(segments.next_into(&mut headers), None);
/// # Ok::<(), overlay_core::offload::SegmentError>(())
/// ```
///
/// # Errors
/// [`SegmentError`] if `offload` does not match the frame, or asks for more than [`MAX_SEGMENTS`].
#[inline]
pub fn segment(
    frame: &[u8],
    offload: Offload,
    checksums: SegmentChecksums,
) -> Result<Segments<'_>, SegmentError> {
    match (offload.segmentation, offload.checksum) {
        (Some(segmentation), partial) => {
            segment_super_frame(frame, segmentation, partial, checksums)
        }
        (None, None) => Ok(Segments::one(frame, 0, Headers::Unchanged)),
        (None, Some(partial)) => single_segment(frame, partial, checksums),
    }
}

impl<'f> Segments<'f> {
    /// Length of each segment's headers, at most [`MAX_HEADER_LEN`]. Zero if the frame is returned
    /// unchanged.
    #[must_use]
    pub const fn header_len(&self) -> usize {
        self.header_len
    }

    /// Number of segments, from one to [`MAX_SEGMENTS`].
    #[must_use]
    pub const fn count(&self) -> usize {
        self.count
    }

    /// Length of each segment except the last, including headers.
    #[must_use]
    pub const fn segment_len(&self) -> usize {
        self.header_len + self.size
    }

    /// Length of the last segment, including headers.
    #[must_use]
    pub const fn last_len(&self) -> usize {
        self.header_len + self.last_size
    }

    /// Writes the next segment's headers into the first [`header_len`](Self::header_len) bytes of
    /// `headers` and returns the range of its payload within the frame.
    ///
    /// Returns `None` when there are no more segments, or if `headers` is too short.
    #[inline]
    pub fn next_into(&mut self, headers: &mut [u8]) -> Option<Range<usize>> {
        if self.next == self.count {
            return None;
        }

        let start = self.header_len + self.next * self.size;
        let is_last = self.next + 1 == self.count;
        let end = if is_last { self.end } else { start + self.size };
        let range = start..end;
        debug_assert!(
            !is_last || range.len() == self.last_size,
            "the segments must add up to the payload"
        );

        let headers = headers.get_mut(..self.header_len)?;
        headers.copy_from_slice(&self.frame[..self.header_len]);
        let payload = &self.frame[range.clone()];

        match &self.headers {
            Headers::Unchanged => {}
            Headers::Checksum { start, field } => {
                // The field holds the sum of the pseudo header, so this sum includes it.
                let sum = Checksum::new().add_bytes(&self.frame[*start..]).finish();
                let is_udp = field - start == usize::from(UDP_CHECKSUM);
                let checksum = if is_udp {
                    UdpHeader::nonzero_checksum(sum)
                } else {
                    sum
                };
                put(headers, *field, checksum.to_be_bytes());
            }
            Headers::Segment(template) => template.write(headers, payload, self.next, is_last),
        }

        self.next += 1;
        Some(range)
    }

    const fn one(frame: &'f [u8], header_len: usize, headers: Headers) -> Self {
        let size = frame.len() - header_len;
        Self {
            frame,
            headers,
            header_len,
            end: frame.len(),
            size,
            last_size: size,
            count: 1,
            next: 0,
        }
    }
}

/// How to derive a segment's headers from the original frame.
#[derive(Clone, Debug)]
enum Headers {
    Unchanged,
    /// Compute the checksum from `start` onwards and store it at `field`.
    Checksum {
        start: usize,
        field: usize,
    },
    Segment(Template),
}

/// What the headers of all segments have in common, with sums over the fields that do not change.
#[derive(Clone, Debug)]
struct Template {
    layout: Layout,
    checksums: SegmentChecksums,
    /// Sum of the IPv4 header without length, identification and checksum.
    ip_sum: Checksum,
    identification: u16,
    /// Sum of the pseudo header without the length.
    pseudo_sum: Checksum,
    /// Sum of the TCP header without sequence number, flags and checksum, or of the UDP ports.
    transport_sum: Checksum,
    /// `None` for UDP.
    tcp: Option<Tcp>,
    /// Bytes of payload in each segment except the last.
    size: u32,
}

/// Fields of the TCP header that differ between segments.
#[derive(Clone, Debug)]
struct Tcp {
    sequence: u32,
    /// The byte in front of the flags: data offset and reserved bits.
    data_offset: u8,
    flags: TcpFlags,
}

/// Handles a frame that has a partial checksum but needs no segmentation.
fn single_segment(
    frame: &[u8],
    partial: PartialChecksum,
    checksums: SegmentChecksums,
) -> Result<Segments<'_>, SegmentError> {
    let PartialChecksum { start, offset } = partial;
    let field = usize::from(start) + usize::from(offset);
    let header_len = field + 2;
    if header_len > frame.len() {
        return Err(SegmentError::ChecksumPosition {
            start,
            offset,
            len: frame.len(),
        });
    }

    if checksums == SegmentChecksums::Partial && is_recognisable(frame, partial) {
        return Ok(Segments::one(frame, 0, Headers::Unchanged));
    }
    if header_len > MAX_HEADER_LEN {
        return Err(SegmentError::HeadersTooLong { len: header_len });
    }

    let headers = Headers::Checksum {
        start: usize::from(start),
        field,
    };
    Ok(Segments::one(frame, header_len, headers))
}

/// Whether a receiver that trusts checksums can recognise this one as partial.
fn is_recognisable(frame: &[u8], partial: PartialChecksum) -> bool {
    let Ok(layout) = Layout::parse(frame) else {
        return false;
    };

    let offset = if layout.protocol == protocol::TCP {
        TCP_CHECKSUM
    } else {
        UDP_CHECKSUM
    };
    layout.is_plain_in(frame)
        && usize::from(partial.start) == layout.transport
        && partial.offset == offset
}

fn segment_super_frame(
    frame: &[u8],
    segmentation: Segmentation,
    partial: Option<PartialChecksum>,
    checksums: SegmentChecksums,
) -> Result<Segments<'_>, SegmentError> {
    let layout = Layout::parse(frame)?;
    let Layout {
        version, protocol, ..
    } = layout;
    let offset = match (segmentation.kind, version, protocol) {
        (SegmentKind::Tcp4, IpVersion::V4, protocol::TCP)
        | (SegmentKind::Tcp6, IpVersion::V6, protocol::TCP) => TCP_CHECKSUM,
        (SegmentKind::Udp, _, protocol::UDP) => UDP_CHECKSUM,
        (kind, ..) => {
            return Err(SegmentError::KindMismatch {
                kind,
                version,
                protocol,
            });
        }
    };

    // The offload header comes from the sender and may not match the frame, so check everything
    // that the offsets in `Template` rely on.
    if layout.fragmentation != Fragmentation::None {
        return Err(SegmentError::Fragment);
    }
    if let Some(partial) = partial {
        let is_own_checksum =
            usize::from(partial.start) == layout.transport && partial.offset == offset;
        if !is_own_checksum {
            return Err(SegmentError::ChecksumPosition {
                start: partial.start,
                offset: partial.offset,
                len: frame.len(),
            });
        }
    }
    if layout.payload > MAX_HEADER_LEN {
        return Err(SegmentError::HeadersTooLong {
            len: layout.payload,
        });
    }

    let size = usize::from(segmentation.size);
    let len = layout.end - layout.payload;
    let count = segmentation.count(len)?;

    // A receiver recognises a partial checksum only in a packet without IP options.
    let checksums = if layout.is_plain() {
        checksums
    } else {
        SegmentChecksums::Complete
    };

    Ok(Segments {
        frame,
        headers: Headers::Segment(Template::new(frame, layout, checksums, segmentation.size)),
        header_len: layout.payload,
        end: layout.end,
        size: size.min(len),
        last_size: len - (count - 1) * size,
        count,
        next: 0,
    })
}

impl Offload {
    /// Enlarges the segments of a TCP super-frame, if that is needed to have at most [`MAX_SEGMENTS`].
    ///
    /// TCP has no message boundaries, so the receiver gets the same bytes. Only a fast connection with
    /// an MSS below 512 bytes is affected, and its segments do not grow beyond that size. If the MTU is
    /// too small for them, lower `gso_max_size` of the sending interface.
    ///
    /// ```
    /// use overlay_core::offload::{Offload, SegmentKind, Segmentation};
    ///
    /// let tiny = Segmentation { kind: SegmentKind::Tcp4, size: 8, header_len: 54, ecn: false };
    /// let offload = Offload { segmentation: Some(tiny), ..Offload::NONE };
    /// let bounded = offload.with_bounded_segments(&[0; 64_000]);
    /// assert_eq!(bounded.segmentation, Some(Segmentation { size: 500, ..tiny }));
    /// ```
    #[inline]
    #[must_use]
    pub fn with_bounded_segments(mut self, frame: &[u8]) -> Self {
        if let Some(segmentation) = &mut self.segmentation
            && segmentation.kind != SegmentKind::Udp
            && segmentation.is_excessive_for(frame)
        {
            let size = payload_len(frame).div_ceil(MAX_SEGMENTS.into());
            segmentation.size = u16::try_from(size).unwrap_or(u16::MAX);
        }
        self
    }
}

impl Segmentation {
    /// Whether `frame` has more than [`MAX_SEGMENTS`] segments.
    #[inline]
    pub(crate) fn is_excessive_for(self, frame: &[u8]) -> bool {
        // The headers matter only for the few frames that are near the limit.
        self.count(frame.len()).is_err() && self.count(payload_len(frame)).is_err()
    }

    /// The number of segments for `len` bytes of payload.
    #[inline]
    fn count(self, len: usize) -> Result<usize, SegmentError> {
        if self.size == 0 {
            return Err(SegmentError::ZeroSize);
        }

        // A packet without payload is still one segment.
        let count = len.div_ceil(self.size.into()).max(1);
        if count > MAX_SEGMENTS.into() {
            return Err(SegmentError::TooManySegments { count });
        }
        Ok(count)
    }
}

/// If the frame cannot be parsed, all of it counts as payload.
fn payload_len(frame: &[u8]) -> usize {
    frame.len() - Layout::parse(frame).map_or(0, |layout| layout.payload)
}

impl Template {
    fn new(frame: &[u8], layout: Layout, checksums: SegmentChecksums, size: u16) -> Self {
        let transport = layout.transport;
        let tcp = (layout.protocol == protocol::TCP).then(|| Tcp {
            sequence: read_u32(frame, transport + 4),
            data_offset: frame[transport + 12],
            flags: TcpFlags::new(frame[transport + 13]),
        });

        // Sum the constant fields once, so that each segment only adds the ones that vary.
        let header_len = layout.payload - transport;
        let fixed = if tcp.is_some() {
            // Ports, acknowledgement, window, urgent pointer and options.
            [0..4, 8..12, 14..16, 18..header_len]
        } else {
            [0..4, 0..0, 0..0, 0..0]
        };
        let transport_fields = fixed.map(|part| transport + part.start..transport + part.end);
        // The IPv4 header without its length, identification and checksum.
        let ip_fields = [
            IP_HEADER..IP_HEADER + 2,
            IP_HEADER + 6..IP_HEADER + 10,
            IP_HEADER + 12..transport,
        ];

        Self {
            layout,
            checksums,
            ip_sum: sum(frame, ip_fields),
            identification: read_u16(frame, IP_HEADER + 4),
            pseudo_sum: layout.pseudo_header(frame),
            transport_sum: sum(frame, transport_fields),
            tcp,
            size: u32::from(size),
        }
    }

    #[inline]
    fn write(&self, headers: &mut [u8], payload: &[u8], index: usize, is_last: bool) {
        let transport = self.layout.transport;
        let index = u32::try_from(index).unwrap_or(u32::MAX);
        let len = to_u16(headers.len() - transport + payload.len());

        match self.layout.version {
            IpVersion::V4 => {
                let total = to_u16(headers.len() - IP_HEADER + payload.len());
                // The identification increases by one per segment and wraps around at 16 bits.
                let [.., a, b] = u32::from(self.identification)
                    .wrapping_add(index)
                    .to_be_bytes();
                let identification = u16::from_be_bytes([a, b]);
                let sum = self.ip_sum.add_u16(total).add_u16(identification).finish();

                put(headers, IP_HEADER + 2, total.to_be_bytes());
                put(headers, IP_HEADER + 4, identification.to_be_bytes());
                put(headers, IP_HEADER + 10, sum.to_be_bytes());
            }
            IpVersion::V6 => {
                let payload_len = to_u16(headers.len() - IP_HEADER - 40 + payload.len());
                put(headers, IP_HEADER + 4, payload_len.to_be_bytes());
            }
        }

        // Write the transport fields that vary, and add them to the sum of the constant ones.
        let pseudo_sum = self.pseudo_sum.add_u16(len);
        let header_sum = match &self.tcp {
            Some(tcp) => {
                let sequence = tcp.sequence.wrapping_add(index.wrapping_mul(self.size));
                let flags = tcp.flags_of(index == 0, is_last).bits();
                put(headers, transport + 4, sequence.to_be_bytes());
                put(headers, transport + 13, [flags]);
                self.transport_sum
                    .add_u32(sequence)
                    .add_u16(u16::from_be_bytes([tcp.data_offset, flags]))
            }
            None => {
                put(headers, transport + 4, len.to_be_bytes());
                self.transport_sum.add_u16(len)
            }
        };

        let field = if self.tcp.is_some() {
            TCP_CHECKSUM
        } else {
            UDP_CHECKSUM
        };
        let checksum = match self.checksums {
            SegmentChecksums::Partial => pseudo_sum.sum(),
            SegmentChecksums::Complete => {
                let checksum = pseudo_sum.add_sum(header_sum).add_bytes(payload).finish();
                if self.tcp.is_some() {
                    checksum
                } else {
                    UdpHeader::nonzero_checksum(checksum)
                }
            }
        };
        put(
            headers,
            transport + usize::from(field),
            checksum.to_be_bytes(),
        );
    }
}

impl Tcp {
    #[inline]
    fn flags_of(&self, is_first: bool, is_last: bool) -> TcpFlags {
        let mut flags = self.flags;
        if !is_first {
            flags = flags.without(TcpFlags::CWR);
        }
        if !is_last {
            flags = flags.without(TcpFlags::FIN | TcpFlags::PSH);
        }
        flags
    }
}

/// The sum of several parts of a frame.
fn sum<const N: usize>(frame: &[u8], parts: [Range<usize>; N]) -> Checksum {
    parts
        .into_iter()
        .map(|part| &frame[part])
        .fold(Checksum::new(), Checksum::add_bytes)
}
