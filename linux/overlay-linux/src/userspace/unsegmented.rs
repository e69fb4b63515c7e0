//! Super-frames that a kernel's VXLAN device has sent without segmenting them.
#![expect(
    clippy::indexing_slicing,
    reason = "`Layout::parse` has checked the offsets"
)]

use overlay_core::offload::{Offload, PartialChecksum, SegmentKind, Segmentation};
use overlay_core::wire::{
    Checksum, EthernetHeader, Fragmentation, IpVersion, Layout, TcpFlags, VxlanPacket, protocol,
};

/// Detects a message whose inner frame is an unsegmented super-frame, and reconstructs its offload
/// header.
///
/// Over a virtual link such as a veth pair, the kernel neither segments super-frames nor completes
/// their checksums. We recognize one by two signs: the inner frame fills the whole message, which
/// rules out a GRO batch, and its checksum is still partial, which rules out an ordinary large
/// packet. For inner UDP, the kernel reports the datagram size in `segment_len`.
pub(super) fn unsegmented(payload: &[u8], segment_len: Option<u16>) -> Option<Offload> {
    // Fast path: a message no longer than one segment cannot be a super-frame.
    if payload.len() <= segment_len.map_or(MAX_SEGMENTED_LEN, usize::from) {
        return None;
    }

    let frame = VxlanPacket::parse(payload).ok()?.frame;
    let layout = Layout::parse(frame).ok()?;
    if layout.end != frame.len() || layout.fragmentation != Fragmentation::None {
        return None;
    }

    let headers_len = layout.payload - EthernetHeader::LEN;

    // The checksum is at offset 16 of a TCP header, and at offset 6 of a UDP header.
    let (kind, checksum_offset, size) = match (layout.protocol, layout.version) {
        // The original MSS is unknown, but any size will do because TCP has no message boundaries.
        (protocol::TCP, IpVersion::V4) => {
            (SegmentKind::Tcp4, 16, INNER_MTU.saturating_sub(headers_len))
        }
        (protocol::TCP, IpVersion::V6) => {
            (SegmentKind::Tcp6, 16, INNER_MTU.saturating_sub(headers_len))
        }
        (protocol::UDP, _) => (SegmentKind::Udp, 6, usize::from(segment_len?)),
        _ => return None,
    };

    // The checksum field of an unsegmented packet still holds only the sum of the pseudo header.
    let checksum = u16_at(frame, layout.transport + checksum_offset);
    if checksum != pseudo_header_sum(frame, &layout)? {
        return None;
    }

    // CWR belongs on the first segment only, so whoever segments the frame has to be told that it is set.
    let ecn = layout.protocol == protocol::TCP
        && TcpFlags::new(frame[layout.transport + 13]).contains(TcpFlags::CWR);

    Some(Offload {
        checksum: Some(PartialChecksum {
            start: u16::try_from(layout.transport).ok()?,
            offset: u16::try_from(checksum_offset).ok()?,
        }),
        segmentation: Some(Segmentation {
            kind,
            size: u16::try_from(size).ok().filter(|size| *size > 0)?,
            header_len: u16::try_from(layout.payload).ok()?,
            ecn,
        }),
    })
}

/// The sum of the pseudo header: the value of an incomplete checksum.
fn pseudo_header_sum(frame: &[u8], layout: &Layout) -> Option<u16> {
    let addresses = match layout.version {
        IpVersion::V4 => EthernetHeader::LEN + 12..EthernetHeader::LEN + 20,
        IpVersion::V6 => EthernetHeader::LEN + 8..EthernetHeader::LEN + 40,
    };
    let len = u16::try_from(layout.end - layout.transport).ok()?;

    let checksum = Checksum::new()
        .add_bytes(&frame[addresses])
        .add_u16(u16::from(layout.protocol))
        .add_u16(len);
    Some(checksum.sum())
}

fn u16_at(bytes: &[u8], offset: usize) -> u16 {
    u16::from_be_bytes([bytes[offset], bytes[offset + 1]])
}

/// The inner MTU for an underlay MTU of 1500.
const INNER_MTU: usize = 1450;
/// The maximum length of a datagram with one segment: a VXLAN header, an Ethernet header and a
/// packet.
const MAX_SEGMENTED_LEN: usize = 8 + EthernetHeader::LEN + INNER_MTU;
