//! Segmentation and coalescing of super-frames (GSO and GRO).
//!
//! A *super-frame* is a frame of up to 64 KiB that represents many packets of one flow. Exchanging
//! super-frames with the kernel takes far fewer system calls than handling each packet separately.
//!
//! ```text
//!   local interface ──▶ [Offload │ headers │ payload .................]   one read
//!                                      │ segment
//!                                      ▼
//!                        [headers│....][headers│....][headers│..]        one send to another node
//!                        [headers│....][headers│....][headers│..]        one receive there
//!                                      │ Coalescer
//!                                      ▼
//!   local interface ◀── [Offload │ headers │ payload .................]   one write
//! ```
//!
//! Both directions only write headers. The payload stays where it is and is returned as ranges of
//! the caller's buffers.

use crate::wire::EthernetHeader;

mod coalesce;
mod header;
mod segment;

pub use coalesce::{BufferRange, Coalescer, PushOutcome, SuperFrame, VerifiedChecksum};
pub use header::{Offload, OffloadError, PartialChecksum, SegmentKind, Segmentation};
pub use segment::{SegmentChecksums, SegmentError, Segments, segment};

/// The maximum combined header length of a super-frame, enough for Ethernet, IPv4 and TCP with full
/// options.
pub const MAX_HEADER_LEN: usize = 192;

/// The maximum number of segments to coalesce. Older kernels accept no more than this for UDP.
const MAX_SEGMENTS: usize = 64;
/// Start of the IP header in a frame.
const IP_HEADER: usize = EthernetHeader::LEN;
/// Positions of the checksum in a TCP and in a UDP header.
const TCP_CHECKSUM: u16 = 16;
const UDP_CHECKSUM: u16 = 6;

/// Writes `bytes` at offset `at`. Callers have checked the bounds; an out-of-range write is ignored
/// so that the packet path cannot panic.
#[inline]
fn put<const N: usize>(header: &mut [u8], at: usize, bytes: [u8; N]) {
    if let Some(place) = header.get_mut(at..).and_then(<[u8]>::first_chunk_mut) {
        *place = bytes;
    }
}

/// Reads two bytes. Returns zero beyond the end.
#[inline]
fn read_u16(bytes: &[u8], at: usize) -> u16 {
    bytes
        .get(at..)
        .and_then(<[u8]>::first_chunk)
        .map_or(0, |bytes| u16::from_be_bytes(*bytes))
}

/// Reads four bytes. Returns zero beyond the end.
#[inline]
fn read_u32(bytes: &[u8], at: usize) -> u32 {
    bytes
        .get(at..)
        .and_then(<[u8]>::first_chunk)
        .map_or(0, |bytes| u32::from_be_bytes(*bytes))
}

/// Converts a length within an IP packet, which has at most 65535 bytes.
#[inline]
fn to_u16(len: usize) -> u16 {
    u16::try_from(len).unwrap_or(u16::MAX)
}
