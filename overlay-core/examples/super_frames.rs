//! Cuts a super-frame of 10 kB from the kernel into segments, and joins them again as a receiver
//! does.
#![allow(clippy::print_stdout, reason = "an example prints")]

use std::error::Error;

use overlay_core::MacAddr;
use overlay_core::offload::{
    Coalescer, MAX_HEADER_LEN, Offload, PartialChecksum, SegmentChecksums, SegmentKind,
    Segmentation, VerifiedChecksum, segment,
};
use overlay_core::wire::{
    EtherType, EthernetHeader, Ipv4Header, Layout, TcpFlags, TcpHeader, TcpSegment, protocol,
};

fn main() -> Result<(), Box<dyn Error>> {
    // A read from a TAP device returns an offload header and a frame.
    let frame = frame(&[0x5a; 10_000])?;
    let segmentation = Segmentation {
        kind: SegmentKind::Tcp4,
        size: 1410,
        header_len: 54,
        ecn: false,
    };
    let checksum = Some(PartialChecksum {
        start: 34,
        offset: 16,
    });
    let offload = Offload {
        checksum,
        segmentation: Some(segmentation),
    };
    println!(
        "super-frame of {} bytes, segment size {}",
        frame.len(),
        segmentation.size
    );

    let mut segments = segment(&frame, offload, SegmentChecksums::Complete)?;
    let mut headers = [0; MAX_HEADER_LEN];
    let mut received = Vec::new();
    while let Some(payload) = segments.next_into(&mut headers) {
        // A driver passes headers and payload to one system call. Here they are copied into one
        // buffer.
        let header = headers.get(..segments.header_len()).unwrap_or_default();
        let segment = [header, frame.get(payload).unwrap_or_default()].concat();
        let layout = Layout::parse(&segment)?;
        let tcp = TcpSegment::parse(
            segment
                .get(layout.transport..layout.end)
                .unwrap_or_default(),
        )?;
        let (sequence, sum) = (tcp.header.sequence, tcp.header.checksum);
        println!(
            "  segment of {:4} bytes, sequence {sequence:5}, checksum {sum:#06x}",
            segment.len()
        );
        received.push(segment);
    }

    let mut coalescer = Coalescer::new(VerifiedChecksum::Inner);
    for (buffer, segment) in (0..).zip(&received) {
        let _ = coalescer.push(buffer, 0, segment);
    }
    let joined = coalescer.take().ok_or("no frame was joined")?;
    let mut super_frame = joined.headers.to_vec();
    for range in joined.payload {
        let buffer = received
            .get(usize::try_from(range.buffer)?)
            .ok_or("no such buffer")?;
        super_frame.extend_from_slice(
            buffer
                .get(range.offset..range.offset + range.len)
                .unwrap_or_default(),
        );
    }
    println!(
        "joined again: {} bytes from {} segments",
        super_frame.len(),
        joined.payload.len()
    );
    assert_eq!(joined.offload.segmentation, Some(segmentation));
    Ok(())
}

fn frame(payload: &[u8]) -> Result<Vec<u8>, Box<dyn Error>> {
    let (mut ethernet, mut ip, mut tcp) = (
        [0; EthernetHeader::LEN],
        [0; Ipv4Header::LEN],
        [0; TcpHeader::LEN],
    );
    let (source, destination) = (
        MacAddr::new([2, 0, 0, 0, 0, 1]),
        MacAddr::new([2, 0, 0, 0, 0, 2]),
    );
    EthernetHeader {
        destination,
        source,
        ethertype: EtherType::IPV4,
    }
    .emit(&mut ethernet);
    let payload_len = u16::try_from(TcpHeader::LEN + payload.len())?;
    let (source, destination) = ([10, 0, 0, 2].into(), [10, 0, 0, 3].into());
    #[rustfmt::skip]
    Ipv4Header { traffic_class: 0, payload_len, identification: 1, dont_fragment: true, more_fragments: false,
        fragment_offset: 0, ttl: 64, protocol: protocol::TCP, source, destination }.emit(&mut ip);
    #[rustfmt::skip]
    TcpHeader { source_port: 40_000, destination_port: 80, sequence: 1, acknowledgement: 1, flags: TcpFlags::ACK,
        window: 501, checksum: 0, urgent: 0, options_len: 0 }.emit(&mut tcp);
    Ok([&ethernet[..], &ip, &tcp, payload].concat())
}
