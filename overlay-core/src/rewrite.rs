//! MSS clamping: lowers the maximum segment size in a TCP `SYN`, in place.
//!
//! The checksum is updated, not computed again ([RFC 1624]): a damaged packet stays recognisable as
//! damaged, and the cost does not depend on the length of the payload.
//!
//! [RFC 1624]: https://www.rfc-editor.org/rfc/rfc1624

use crate::{
    offload::Offload,
    wire::{Checksum, Fragmentation, Layout, TcpFlags, TcpHeader, TcpOption, TcpSegment, protocol},
};

/// Lowers the maximum segment size in a TCP `SYN` to `max_size`, so that the packets of the
/// connection fit into a tunnel. Returns whether it was larger.
///
/// Other frames do not change. `offload` belongs to the frame: a partial checksum does not include
/// the option, so it is not updated.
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
    if layout.protocol != protocol::TCP || layout.fragmentation == Fragmentation::Later {
        return false;
    }
    let segment = frame
        .get_mut(layout.transport..layout.end)
        .unwrap_or_default();
    let Some((size, at)) = find_mss(segment).filter(|(size, _)| *size > max_size) else {
        return false;
    };
    let Some(field) = segment.get_mut(at..).and_then(<[u8]>::first_chunk_mut) else {
        return false;
    };
    *field = max_size.to_be_bytes();
    if offload
        .checksum
        .is_none_or(|partial| usize::from(partial.start) != layout.transport)
    {
        // At an odd position the bytes of the field belong to two words of the sum (RFC 1071 §2 B).
        let (old, new) = if at.is_multiple_of(2) {
            (size, max_size)
        } else {
            (size.swap_bytes(), max_size.swap_bytes())
        };
        if let Some(field) = segment.get_mut(16..).and_then(<[u8]>::first_chunk_mut) {
            *field = Checksum::update_u16(u16::from_be_bytes(*field), old, new).to_be_bytes();
        }
    }
    true
}

/// The maximum segment size in a `SYN`, and its position in the segment.
fn find_mss(bytes: &[u8]) -> Option<(u16, usize)> {
    let segment = TcpSegment::parse(bytes)
        .ok()
        .filter(|segment| segment.header.flags.contains(TcpFlags::SYN))?;
    let mut options = segment.options();
    while let Some(option) = options.next() {
        if let TcpOption::MaximumSegmentSize(size) = option {
            return Some((size, TcpHeader::LEN + options.position() - 2));
        }
    }
    None
}
