use alloc::vec::Vec;
use core::ops::Range;

use super::{
    IP_HEADER, MAX_COALESCED, MAX_HEADER_LEN, Offload, PartialChecksum, SegmentKind, Segmentation,
    TCP_CHECKSUM, UDP_CHECKSUM, put, read_u16, read_u32, to_u16,
};
use crate::wire::{Checksum, IpVersion, Layout, TcpFlags, protocol};

/// Which checksum is relied on to detect corruption in a received frame.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum VerifiedChecksum {
    /// [`Coalescer`] verifies the frame's own TCP or UDP checksum. It also accepts a partial
    /// checksum, which is normal for frames that have only crossed virtual interfaces such as veth.
    Inner,
    /// The caller has already verified the outer datagram's checksum or authentication tag, so the
    /// inner checksum is skipped.
    Outer,
}

/// Merges consecutive frames of one flow into a super-frame (generic receive offload).
///
/// Payloads are never copied: the caller says where each frame is stored and receives a list of
/// buffer ranges in return. TCP and UDP packets come back with [`Offload::checksum`] set, so that
/// the kernel does not verify them a second time. Other frames pass through unchanged, and frames
/// are never reordered.
///
/// Frames are merged when their addresses, ports, hop limit, traffic class and flow label match.
/// TCP segments must also be contiguous and agree on acknowledgement number, window and options.
/// IPv4 identifications must be consecutive unless Don't Fragment is set, in which case the field
/// is meaningless ([RFC 6864 §4.1]).
///
/// A super-frame is complete after a segment with `PSH` or a shorter payload, or once it reaches 64
/// segments or 65535 bytes.
///
/// ```
/// use overlay_core::offload::{Coalescer, Offload, PushOutcome, VerifiedChecksum};
///
/// let mut coalescer = Coalescer::new(VerifiedChecksum::Inner);
/// let frame = [0; 60]; // not IP: returned alone
/// assert_eq!(coalescer.push(7, 0, &frame), PushOutcome::Started);
/// assert_eq!(coalescer.push(7, 0, &frame), PushOutcome::FlushFirst);
/// let returned = coalescer.take().unwrap();
/// assert_eq!((returned.offload, returned.headers, returned.payload[0].len), (Offload::NONE, &[][..], 60));
/// ```
///
/// [RFC 6864 §4.1]: https://www.rfc-editor.org/rfc/rfc6864#section-4.1
#[derive(Clone, Debug)]
pub struct Coalescer {
    verified: VerifiedChecksum,
    joins_udp: bool,
    big_tcp: bool,
    state: State,
    headers: [u8; MAX_HEADER_LEN],
    payload: Vec<BufferRange>,
}

/// What [`Coalescer::push`] did with a frame.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[must_use]
pub enum PushOutcome {
    /// The frame started a new super-frame.
    Started,
    /// The frame was appended to the pending super-frame.
    Joined,
    /// The frame cannot be merged with the pending ones and was not added. Call
    /// [`take`](Coalescer::take), then push it again.
    FlushFirst,
    /// The frame was dropped because of a bad checksum.
    BadChecksum,
}

/// The result of coalescing. Pass it to the kernel by writing `offload`, `headers` and every part
/// of `payload` in one vectored write.
#[derive(Clone, Copy, Debug)]
pub struct SuperFrame<'c> {
    /// The offload header that the kernel expects before the frame.
    pub offload: Offload,
    /// The packet headers; empty if `payload` is one complete frame.
    pub headers: &'c [u8],
    /// One range per merged frame. A packet without payload has an empty range.
    pub payload: &'c [BufferRange],
}

/// A range of one of the caller's buffers.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct BufferRange {
    /// The buffer's number, as passed to [`Coalescer::push`].
    pub buffer: u32,
    /// Start of the range.
    pub offset: usize,
    /// Length of the range.
    pub len: usize,
}

impl Coalescer {
    /// The maximum IP packet length with [`with_big_tcp`](Self::with_big_tcp), in bytes.
    pub const BIG_TCP_MAX_LEN: usize = 256 << 10;
    /// The maximum number of segments in a BIG TCP packet.
    pub const BIG_TCP_MAX_SEGMENTS: usize = 192;

    /// Creates an empty coalescer.
    #[must_use]
    pub fn new(verified: VerifiedChecksum) -> Self {
        Self {
            verified,
            joins_udp: true,
            big_tcp: false,
            state: State::Empty,
            headers: [0; MAX_HEADER_LEN],
            payload: Vec::with_capacity(MAX_COALESCED),
        }
    }

    /// Disables coalescing for UDP. Use this with TAP devices before Linux 6.2, which reject UDP
    /// super-frames.
    #[must_use]
    pub fn without_udp(self) -> Self {
        Self {
            joins_udp: false,
            ..self
        }
    }

    /// Coalesces TCP over IPv4 up to [`BIG_TCP_MAX_LEN`](Self::BIG_TCP_MAX_LEN), even across `PSH`.
    ///
    /// Packets longer than 65535 bytes have their total length field set to 0, which requires Linux
    /// 6.3 or later ([BIG TCP]).
    ///
    /// [BIG TCP]: https://lwn.net/Articles/884104/
    #[must_use]
    pub fn with_big_tcp(self) -> Self {
        Self {
            big_tcp: true,
            state: State::Empty,
            payload: Vec::with_capacity(Self::BIG_TCP_MAX_SEGMENTS),
            ..self
        }
    }

    /// Adds a frame. `buffer` and `offset` identify where the caller stores it, and are used to
    /// build the [`BufferRange`] of its payload.
    #[inline]
    pub fn push(&mut self, buffer: u32, offset: usize, frame: &[u8]) -> PushOutcome {
        match &self.state {
            State::Empty => self.start(buffer, offset, frame),
            State::Single => PushOutcome::FlushFirst,
            State::Joining(joined) if joined.is_complete => PushOutcome::FlushFirst,
            State::Joining(_) => self.join(buffer, offset, frame),
        }
    }

    /// Whether no frames are pending.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        matches!(self.state, State::Empty)
    }

    /// Returns the pending super-frame, leaving the coalescer empty.
    #[inline]
    pub fn take(&mut self) -> Option<SuperFrame<'_>> {
        match core::mem::replace(&mut self.state, State::Empty) {
            State::Empty => None,
            State::Single => Some(SuperFrame {
                offload: Offload::NONE,
                headers: &[],
                payload: &self.payload,
            }),
            State::Joining(joined) => {
                debug_assert_eq!(
                    IP_HEADER + joined.packet_len,
                    joined.layout.payload
                        + self.payload.iter().map(|range| range.len).sum::<usize>(),
                    "the IP length must cover exactly the joined segments"
                );

                let headers = &mut self.headers[..joined.layout.payload];
                let offload = joined.write_headers(headers, self.payload.len());
                Some(SuperFrame {
                    offload,
                    headers,
                    payload: &self.payload,
                })
            }
        }
    }

    fn start(&mut self, buffer: u32, offset: usize, frame: &[u8]) -> PushOutcome {
        self.payload.clear();

        // A frame that we cannot merge is still queued, on its own, to keep the frames in order.
        let Some(packet) = Packet::parse(frame) else {
            self.payload.push(BufferRange {
                buffer,
                offset,
                len: frame.len(),
            });
            self.state = State::Single;
            return PushOutcome::Started;
        };
        if self.verified == VerifiedChecksum::Inner && !packet.has_valid_checksum(frame) {
            return PushOutcome::BadChecksum;
        }

        // The headers are copied because `take` changes them. The payload stays where it is.
        let Layout {
            payload,
            end,
            version,
            protocol,
            ..
        } = packet.layout;
        self.headers[..payload].copy_from_slice(&frame[..payload]);
        self.payload.push(BufferRange {
            buffer,
            offset: offset + payload,
            len: end - payload,
        });

        self.state = State::Joining(Joined {
            layout: packet.layout,
            big_tcp: self.big_tcp && (version, protocol) == (IpVersion::V4, protocol::TCP),
            is_complete: !packet.can_be_joined(self.joins_udp),
            segment_size: end - payload,
            packet_len: end - IP_HEADER,
            sequence: packet.next_sequence(),
            identification: packet.identification.wrapping_add(1),
            flags: packet.flags,
        });
        PushOutcome::Started
    }

    fn join(&mut self, buffer: u32, offset: usize, frame: &[u8]) -> PushOutcome {
        let State::Joining(joined) = &mut self.state else {
            return PushOutcome::FlushFirst;
        };
        let Some(packet) = Packet::parse(frame) else {
            return PushOutcome::FlushFirst;
        };

        let headers = &self.headers[..joined.layout.payload];
        if !joined.is_continued_by(&packet) || !packet.has_same_headers(headers, frame) {
            return PushOutcome::FlushFirst;
        }
        if self.verified == VerifiedChecksum::Inner && !packet.has_valid_checksum(frame) {
            return PushOutcome::BadChecksum;
        }

        let payload = packet.layout.payload;
        let len = packet.layout.end - payload;
        self.payload.push(BufferRange {
            buffer,
            offset: offset + payload,
            len,
        });

        joined.packet_len += len;
        joined.sequence = packet.next_sequence();
        joined.identification = packet.identification.wrapping_add(1);
        joined.flags = joined.flags | packet.flags;

        // Only the last segment of a super-frame can be shorter than the others.
        let is_last = if joined.big_tcp {
            self.payload.len() == Self::BIG_TCP_MAX_SEGMENTS
        } else {
            self.payload.len() == MAX_COALESCED || packet.flags.contains(TcpFlags::PSH)
        };
        joined.is_complete = is_last || len < joined.segment_size;
        PushOutcome::Joined
    }
}

#[derive(Clone, Debug)]
enum State {
    Empty,
    /// One frame that is returned unchanged.
    Single,
    /// One or more TCP or UDP packets of the same flow.
    Joining(Joined),
}

#[derive(Clone, Debug)]
struct Joined {
    /// The layout of the first frame.
    layout: Layout,
    big_tcp: bool,
    /// No further frame can be joined.
    is_complete: bool,
    /// Payload length of the first frame. All others must match it, except that the last may be
    /// shorter.
    segment_size: usize,
    /// Length of the joined IP packet.
    packet_len: usize,
    /// The TCP sequence number expected in the next frame.
    sequence: u32,
    /// The IPv4 identification expected in the next frame.
    identification: u16,
    /// The union of the TCP flags seen so far.
    flags: TcpFlags,
}

impl Joined {
    /// Whether `packet` is next in sequence and still fits into the super-frame.
    #[inline]
    fn is_continued_by(&self, packet: &Packet) -> bool {
        let first = &self.layout;
        let next = &packet.layout;
        let has_same_layout = next.transport == first.transport
            && next.payload == first.payload
            && next.version == first.version
            && next.protocol == first.protocol;
        if !has_same_layout {
            return false;
        }

        let len = next.end - next.payload;
        let max_packet_len = if self.big_tcp {
            Coalescer::BIG_TCP_MAX_LEN
        } else {
            u16::MAX.into()
        };
        let fits =
            (1..=self.segment_size).contains(&len) && self.packet_len + len <= max_packet_len;

        let is_next = packet.sequence == self.sequence
            && (packet.dont_fragment || packet.identification == self.identification);

        // If the super-frame is segmented again, only its first segment keeps `CWR`, so merging a
        // later packet with that flag would lose it.
        fits && is_next && !packet.flags.intersects(UNJOINABLE | TcpFlags::CWR)
    }

    /// Rewrites the first frame's headers so that they describe the whole super-frame.
    fn write_headers(&self, headers: &mut [u8], count: usize) -> Offload {
        let Layout {
            transport,
            version,
            protocol,
            ..
        } = self.layout;
        let len = self.packet_len - (transport - IP_HEADER);

        // Update the IP length, which for a single packet is already right. In IPv4 the total
        // length is at offset 2 and the header checksum at 10; in IPv6 the payload length is at 4.
        if count > 1 {
            if version == IpVersion::V4 {
                // BIG TCP writes 0 if the length does not fit into the field.
                let total = u16::try_from(self.packet_len).unwrap_or(0);
                let old_total = read_u16(headers, IP_HEADER + 2);
                let sum = Checksum::update_u16(read_u16(headers, IP_HEADER + 10), old_total, total);
                put(headers, IP_HEADER + 2, total.to_be_bytes());
                put(headers, IP_HEADER + 10, sum.to_be_bytes());
            } else {
                put(headers, IP_HEADER + 4, to_u16(len).to_be_bytes());
            }
        }

        // UDP has its own length field at offset 4. TCP has none, but its flags at offset 13 have
        // to include those of all merged segments.
        let (offset, kind) = match (protocol, version) {
            (protocol::UDP, _) => {
                put(headers, transport + 4, to_u16(len).to_be_bytes());
                (UDP_CHECKSUM, SegmentKind::Udp)
            }
            (_, version) => {
                put(headers, transport + 13, [self.flags.bits()]);
                let kind = if version == IpVersion::V4 {
                    SegmentKind::Tcp4
                } else {
                    SegmentKind::Tcp6
                };
                (TCP_CHECKSUM, kind)
            }
        };

        // Leave the checksum partial, which saves a pass over the payload.
        let pseudo_sum = self
            .layout
            .pseudo_header(headers)
            .add_u32(u32::try_from(len).expect("at most `BIG_TCP_MAX_LEN`"))
            .sum();
        put(
            headers,
            transport + usize::from(offset),
            pseudo_sum.to_be_bytes(),
        );

        let segmentation = (count > 1).then(|| Segmentation {
            kind,
            size: to_u16(self.segment_size),
            header_len: to_u16(headers.len()),
            ecn: self.flags.contains(TcpFlags::CWR),
        });
        Offload {
            checksum: Some(PartialChecksum {
                start: to_u16(transport),
                offset,
            }),
            segmentation,
        }
    }
}

/// An unfragmented TCP or UDP packet with a checksum and without IP options.
struct Packet {
    layout: Layout,
    /// The TCP sequence number. This, `flags` and `reserved` are zero for UDP.
    sequence: u32,
    flags: TcpFlags,
    /// The reserved bits of the TCP header.
    reserved: u8,
    identification: u16,
    dont_fragment: bool,
}

impl Packet {
    #[inline]
    fn parse(frame: &[u8]) -> Option<Self> {
        let layout = Layout::parse(frame).ok()?;
        if !layout.is_plain_in(frame) || layout.payload > MAX_HEADER_LEN {
            return None;
        }

        let transport = layout.transport;
        let (identification, dont_fragment) = match layout.version {
            IpVersion::V4 => (
                read_u16(frame, IP_HEADER + 4),
                read_u16(frame, IP_HEADER + 6) & DONT_FRAGMENT != 0,
            ),
            IpVersion::V6 => (0, true),
        };

        let mut packet = Self {
            layout,
            sequence: 0,
            flags: TcpFlags::default(),
            reserved: 0,
            identification,
            dont_fragment,
        };

        if layout.protocol == protocol::TCP {
            let [offset_and_reserved, flags] = read_u16(frame, transport + 12).to_be_bytes();
            packet.sequence = read_u32(frame, transport + 4);
            packet.flags = TcpFlags::new(flags);
            packet.reserved = offset_and_reserved & 0x0f;
        } else if read_u16(frame, transport + usize::from(UDP_CHECKSUM)) == 0 {
            // The sender computed no checksum, so there is none to verify or to leave partial.
            return None;
        }

        Some(packet)
    }

    /// Whether further packets can be joined to this one.
    #[inline]
    fn can_be_joined(&self, joins_udp: bool) -> bool {
        let Layout {
            payload,
            end,
            protocol,
            ..
        } = self.layout;
        if payload == end {
            return false;
        }
        if protocol == protocol::UDP {
            return joins_udp;
        }

        // `PSH` asks for prompt delivery, so such a packet does not wait for more. Reserved bits
        // may belong to an extension whose meaning merging would break.
        self.flags.contains(TcpFlags::ACK)
            && !self.flags.intersects(UNJOINABLE | TcpFlags::PSH)
            && self.reserved == 0
    }

    /// The sequence number of the next packet; zero for UDP.
    #[inline]
    fn next_sequence(&self) -> u32 {
        if self.layout.protocol == protocol::UDP {
            return 0;
        }
        let len = self.layout.end - self.layout.payload;
        self.sequence
            .wrapping_add(u32::try_from(len).unwrap_or(u32::MAX))
    }

    /// Whether the packet matches `headers` in every field that must be constant within a
    /// super-frame.
    #[inline]
    fn has_same_headers(&self, headers: &[u8], frame: &[u8]) -> bool {
        let Layout {
            transport,
            payload,
            version,
            protocol,
            ..
        } = self.layout;

        let same_ip_header = match version {
            // All but length, identification and checksum.
            IpVersion::V4 => {
                are_equal(headers, frame, 0..IP_HEADER + 2)
                    && are_equal(headers, frame, IP_HEADER + 6..IP_HEADER + 10)
                    && are_equal(headers, frame, IP_HEADER + 12..IP_HEADER + 20)
            }
            // All but the length.
            IpVersion::V6 => {
                are_equal(headers, frame, 0..IP_HEADER + 4)
                    && are_equal(headers, frame, IP_HEADER + 6..IP_HEADER + 40)
            }
        };
        if !same_ip_header {
            return false;
        }

        let same_ports = are_equal(headers, frame, transport..transport + 4);
        if protocol == protocol::UDP || !same_ports {
            return same_ports;
        }

        // All but sequence number, the varying flags and checksum.
        are_equal(headers, frame, transport + 8..transport + 12)
            && fixed_flags(headers, transport) == fixed_flags(frame, transport)
            && are_equal(headers, frame, transport + 14..transport + 16)
            && are_equal(headers, frame, transport + 18..payload)
    }

    /// Whether the checksum is correct or partial.
    #[inline]
    fn has_valid_checksum(&self, frame: &[u8]) -> bool {
        let Layout {
            transport,
            end,
            protocol,
            ..
        } = self.layout;

        let pseudo_sum = self
            .layout
            .pseudo_header(frame)
            .add_u16(to_u16(end - transport));
        let offset = if protocol == protocol::TCP {
            TCP_CHECKSUM
        } else {
            UDP_CHECKSUM
        };

        let segment = &frame[transport..end];
        pseudo_sum.add_bytes(segment).is_valid()
            || read_u16(frame, transport + usize::from(offset)) == pseudo_sum.sum()
    }
}

/// Whether a range has the same bytes in both frames.
#[inline]
fn are_equal(headers: &[u8], frame: &[u8], range: Range<usize>) -> bool {
    headers[range.clone()] == frame[range]
}

/// Data offset, reserved bits and flags of a TCP header, without the flags that may differ.
#[inline]
fn fixed_flags(frame: &[u8], transport: usize) -> u16 {
    read_u16(frame, transport + 12) & !u16::from(VARYING_FLAGS.bits())
}

/// Packets with these flags are not joined.
const UNJOINABLE: TcpFlags = TcpFlags::new(
    TcpFlags::FIN.bits() | TcpFlags::SYN.bits() | TcpFlags::RST.bits() | TcpFlags::URG.bits(),
);
/// Flags that may differ within a super-frame.
const VARYING_FLAGS: TcpFlags = TcpFlags::new(TcpFlags::PSH.bits() | TcpFlags::CWR.bits());
const DONT_FRAGMENT: u16 = 1 << 14;
