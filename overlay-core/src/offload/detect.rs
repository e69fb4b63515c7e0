//! Recognises the work that a sender has left to a NIC, in frames that arrive without an offload header.

use super::{
    IP_HEADER, Offload, PartialChecksum, SegmentKind, Segmentation, TCP_CHECKSUM, UDP_CHECKSUM,
    put, read_u16, to_u16,
};
use crate::wire::{Checksum, Fragmentation, IpVersion, Layout, TcpFlags, UdpHeader, protocol};

/// Completes a partial TCP or UDP checksum in place, and returns whether there was one.
///
/// Linux leaves checksums to the NIC, so a frame that has only crossed virtual links such as veth
/// still has the sum of the pseudo header in its checksum field. Only that exact value is replaced:
/// any other wrong checksum stays wrong, so that the receiver still detects corruption. IP fragments
/// and packets inside a further tunnel are left alone.
#[inline]
pub fn complete_checksum(frame: &mut [u8]) -> bool {
    let Some(Unfinished { layout, partial }) = Unfinished::parse(frame) else {
        return false;
    };

    // The field holds the sum of the pseudo header, so this sum includes it.
    let segment = &mut frame[layout.transport..layout.end];
    let mut checksum = Checksum::new().add_bytes(segment).finish();
    if layout.protocol == protocol::UDP {
        checksum = UdpHeader::nonzero_checksum(checksum);
    }

    put(segment, partial.offset.into(), checksum.to_be_bytes());
    true
}

impl Offload {
    /// Reconstructs the offload header of a frame from a tunnel, for [`segment`](super::segment()).
    ///
    /// Over virtual links, Linux neither [completes checksums](complete_checksum) nor segments TCP.
    /// A TCP packet with a partial checksum that is longer than `mtu` bytes, including its IP header,
    /// is therefore described as a super-frame whose segments fit. UDP is never split, because that
    /// would change its message boundaries. Frames without a partial checksum, even corrupt ones, yield
    /// [`Offload::NONE`].
    #[must_use]
    pub fn detect(frame: &[u8], mtu: u16) -> Self {
        let Some(unfinished) = Unfinished::parse(frame) else {
            return Self::NONE;
        };

        let segmentation = tcp_segmentation(frame, unfinished.layout, mtu);
        Self {
            checksum: Some(unfinished.partial),
            segmentation,
        }
    }
}

/// A TCP or UDP packet with a partial checksum.
struct Unfinished {
    layout: Layout,
    partial: PartialChecksum,
}

impl Unfinished {
    #[inline]
    fn parse(frame: &[u8]) -> Option<Self> {
        let layout = Layout::parse(frame).ok()?;
        if layout.fragmentation != Fragmentation::None {
            return None;
        }

        // The UDP length field, at offset 4, may claim fewer bytes than the IP packet carries.
        let segment = &frame[layout.transport..layout.end];
        let len = to_u16(segment.len());
        let offset = match layout.protocol {
            protocol::TCP => TCP_CHECKSUM,
            protocol::UDP if read_u16(segment, 4) == len => UDP_CHECKSUM,
            _ => return None,
        };

        // A complete checksum can have this value by chance, but completing it again does no harm.
        let field = read_u16(segment, offset.into());
        if field != layout.pseudo_header(frame).add_u16(len).sum() {
            return None;
        }

        let partial = PartialChecksum {
            start: to_u16(layout.transport),
            offset,
        };
        Some(Self { layout, partial })
    }
}

/// How to split a TCP packet that exceeds `mtu`. The sender's MSS is unknown, but any size will do.
fn tcp_segmentation(frame: &[u8], layout: Layout, mtu: u16) -> Option<Segmentation> {
    let size = mtu.saturating_sub(to_u16(layout.payload - IP_HEADER));
    let fits = layout.end - layout.payload <= usize::from(size);
    if layout.protocol != protocol::TCP || fits || size == 0 {
        return None;
    }

    let kind = match layout.version {
        IpVersion::V4 => SegmentKind::Tcp4,
        IpVersion::V6 => SegmentKind::Tcp6,
    };
    let flags = TcpFlags::new(frame[layout.transport + 13]);
    Some(Segmentation {
        kind,
        size,
        header_len: to_u16(layout.payload),
        ecn: flags.contains(TcpFlags::CWR),
    })
}
