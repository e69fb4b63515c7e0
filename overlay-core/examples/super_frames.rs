//! Splits a 10 kB super-frame into segments as a sender would, then coalesces them as a receiver
//! would.
#![expect(
    clippy::indexing_slicing,
    reason = "the library returns ranges within the frames"
)]
#![allow(clippy::print_stdout, reason = "an example prints")]

use std::error::Error;

use overlay_core::MacAddr;
use overlay_core::offload::{
    Coalescer, MAX_HEADER_LEN, Offload, PartialChecksum, PushOutcome, SegmentChecksums,
    SegmentKind, Segmentation, VerifiedChecksum, segment,
};
use overlay_core::wire::{
    EtherType, EthernetHeader, Ipv4Header, Layout, TcpFlags, TcpHeader, TcpSegment, protocol,
};

fn main() -> Result<(), Box<dyn Error>> {
    // Reading from a TAP device returns a frame and an offload header, which describes the checksum
    // and segmentation work that the kernel has left to us.
    let frame = tcp_frame(&[0x5a; 10_000])?;
    let segmentation = Segmentation {
        kind: SegmentKind::Tcp4,
        size: 1410,
        header_len: 54,
        ecn: false,
    };
    let offload = Offload {
        checksum: Some(PartialChecksum {
            start: 34,
            offset: 16,
        }),
        segmentation: Some(segmentation),
    };
    println!(
        "super-frame of {} bytes, segment size {}",
        frame.len(),
        segmentation.size
    );

    // Sender side (GSO). A real driver would use a vectored write instead of copying the headers
    // and payload into one buffer.
    let mut segments = segment(&frame, offload, SegmentChecksums::Complete)?;
    let mut buffer = [0; MAX_HEADER_LEN];
    let mut sent = Vec::new();
    while let Some(range) = segments.next_into(&mut buffer) {
        let headers = &buffer[..segments.header_len()];
        let payload = &frame[range];
        sent.push([headers, payload].concat());
    }

    // Receiver side (GRO). The coalescer only records which buffer holds each segment.
    let mut coalescer = Coalescer::new(VerifiedChecksum::Inner);
    for (buffer, segment) in (0..).zip(&sent) {
        print_segment(segment)?;
        let outcome = coalescer.push(buffer, 0, segment);
        assert!(matches!(
            outcome,
            PushOutcome::Started | PushOutcome::Joined
        ));
    }

    // The result has new headers, and refers to those buffers for the payload.
    let joined = coalescer.take().ok_or("no frame was joined")?;
    let mut super_frame = joined.headers.to_vec();
    for range in joined.payload {
        let buffer = sent
            .get(usize::try_from(range.buffer)?)
            .ok_or("no such buffer")?;
        let payload = &buffer[range.offset..range.offset + range.len];
        super_frame.extend_from_slice(payload);
    }

    println!(
        "joined again: {} bytes from {} segments",
        super_frame.len(),
        joined.payload.len()
    );
    assert_eq!(joined.offload.segmentation, Some(segmentation));
    Ok(())
}

fn print_segment(frame: &[u8]) -> Result<(), Box<dyn Error>> {
    let layout = Layout::parse(frame)?;
    let segment = &frame[layout.transport..layout.end];
    let tcp = TcpSegment::parse(segment)?.header;

    println!(
        "  segment of {:4} bytes, sequence {:5}, checksum {:#06x}",
        frame.len(),
        tcp.sequence,
        tcp.checksum
    );
    Ok(())
}

fn tcp_frame(payload: &[u8]) -> Result<Vec<u8>, Box<dyn Error>> {
    let mut ethernet = [0; EthernetHeader::LEN];
    let header = EthernetHeader {
        destination: MacAddr::new([2, 0, 0, 0, 0, 2]),
        source: MacAddr::new([2, 0, 0, 0, 0, 1]),
        ethertype: EtherType::IPV4,
    };
    header.emit(&mut ethernet);

    let mut ip = [0; Ipv4Header::LEN];
    let header = Ipv4Header {
        traffic_class: 0,
        payload_len: u16::try_from(TcpHeader::LEN + payload.len())?,
        identification: 1,
        dont_fragment: true,
        more_fragments: false,
        fragment_offset: 0,
        ttl: 64,
        protocol: protocol::TCP,
        source: [10, 0, 0, 2].into(),
        destination: [10, 0, 0, 3].into(),
    };
    header.emit(&mut ip);

    let mut tcp = [0; TcpHeader::LEN];
    let header = TcpHeader {
        source_port: 40_000,
        destination_port: 80,
        sequence: 1,
        acknowledgement: 1,
        flags: TcpFlags::ACK,
        window: 501,
        checksum: 0,
        urgent: 0,
        options_len: 0,
    };
    header.emit(&mut tcp);

    Ok([&ethernet[..], &ip, &tcp, payload].concat())
}
