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
#![expect(
    clippy::indexing_slicing,
    reason = "frames are parsed, and their headers checked against `MAX_HEADER_LEN`, first"
)]

use crate::wire::EthernetHeader;

mod coalesce;
mod detect;
mod header;
#[cfg(feature = "std")]
mod position;
mod segment;

pub use coalesce::{BufferRange, Coalescer, PushOutcome, SuperFrame, VerifiedChecksum};
pub use detect::complete_checksum;
pub use header::{Offload, OffloadError, PartialChecksum, SegmentKind, Segmentation};
pub use segment::{SegmentChecksums, SegmentError, Segments, segment};

/// The maximum combined header length of a super-frame, enough for Ethernet, IPv4 and TCP with full
/// options.
pub const MAX_HEADER_LEN: usize = 192;

/// The maximum number of segments in a super-frame that is forwarded or segmented.
///
/// The sender chooses the segment size, so one frame could otherwise become 65,000 packets. Linux never
/// exceeds this for UDP, and [`Offload::with_bounded_segments`] keeps TCP within it.
pub const MAX_SEGMENTS: u16 = 128;

/// The maximum number of segments to coalesce. Older kernels accept no more than this for UDP.
const MAX_COALESCED: usize = 64;
/// Start of the IP header in a frame.
const IP_HEADER: usize = EthernetHeader::LEN;
/// Positions of the checksum in a TCP and in a UDP header.
const TCP_CHECKSUM: u16 = 16;
const UDP_CHECKSUM: u16 = 6;

/// Writes `bytes` at offset `at`.
#[inline]
fn put<const N: usize>(header: &mut [u8], at: usize, bytes: [u8; N]) {
    header[at..at + N].copy_from_slice(&bytes);
}

/// Reads two bytes.
#[inline]
fn read_u16(bytes: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([bytes[at], bytes[at + 1]])
}

/// Reads four bytes.
#[inline]
fn read_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

/// Converts a length within an IP packet, which has at most 65535 bytes.
#[inline]
fn to_u16(len: usize) -> u16 {
    debug_assert!(len <= usize::from(u16::MAX));
    u16::try_from(len).unwrap_or(u16::MAX)
}
