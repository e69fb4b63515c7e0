//! MSS clamping: lowers the maximum segment size in a TCP `SYN`, in place.
//!
//! The checksum is updated incrementally ([RFC 1624]) rather than recomputed. That way a corrupt
//! packet still fails its check, and the cost is independent of the payload length.
//!
//! [RFC 1624]: https://www.rfc-editor.org/rfc/rfc1624
#![expect(
    clippy::indexing_slicing,
    reason = "the headers are parsed before they are changed"
)]

use crate::{
    offload::Offload,
    wire::{Checksum, Fragmentation, Layout, TcpFlags, TcpHeader, TcpOption, TcpSegment, protocol},
};

/// Lowers the maximum segment size in a TCP `SYN` to `max_size`, so that the connection's packets
/// fit through a tunnel. Returns whether the frame was changed.
///
/// Other frames are left alone. `offload` must be the frame's offload header, because a partial
/// checksum does not cover the options yet and must not be updated.
///
/// ```
/// use overlay_core::{offload::Offload, rewrite::clamp_mss};
///
/// let mut frame = [0; 60]; // no SYN
/// assert!(!clamp_mss(&mut frame, 1410, Offload::NONE));
/// ```
#[inline]
pub fn clamp_mss(frame: &mut [u8], max_size: u16, offload: Offload) -> bool {
    let Ok(layout) = Layout::parse(frame) else {
        return false;
    };

    // Only the first fragment contains the TCP header.
    if layout.protocol != protocol::TCP || layout.fragmentation == Fragmentation::Later {
        return false;
    }

    let segment = &mut frame[layout.transport..layout.end];
    let Some((size, at)) = find_mss(segment) else {
        return false;
    };
    if size <= max_size {
        return false;
    }

    segment[at..at + 2].copy_from_slice(&max_size.to_be_bytes());

    let has_partial_checksum = offload
        .checksum
        .is_some_and(|partial| usize::from(partial.start) == layout.transport);
    if has_partial_checksum {
        return true;
    }

    // At an odd offset the field straddles two checksum words, which is equivalent to swapping its
    // bytes (RFC 1071 §2 B).
    if at.is_multiple_of(2) {
        update_checksum(segment, size, max_size);
    } else {
        update_checksum(segment, size.swap_bytes(), max_size.swap_bytes());
    }
    true
}

/// The maximum segment size in a `SYN`, and its position in the segment.
fn find_mss(bytes: &[u8]) -> Option<(u16, usize)> {
    let segment = TcpSegment::parse(bytes).ok()?;
    if !segment.header.flags.contains(TcpFlags::SYN) {
        return None;
    }

    let mut options = segment.options();
    while let Some(option) = options.next() {
        if let TcpOption::MaximumSegmentSize(size) = option {
            // The size is the last two bytes of the option.
            return Some((size, TcpHeader::LEN + options.position() - 2));
        }
    }
    None
}

/// Updates the checksum of a TCP segment in which one word has changed.
#[inline]
fn update_checksum(segment: &mut [u8], old: u16, new: u16) {
    let checksum = Checksum::update_u16(u16::from_be_bytes([segment[16], segment[17]]), old, new);
    segment[16..18].copy_from_slice(&checksum.to_be_bytes());
}
