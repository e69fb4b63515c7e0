//! Segmentation and coalescing of super-frames.

use std::net::IpAddr;

use crate::frames::{ChecksumField, Frame, Transport, frame, udp};
use overlay_core::offload::{
    Coalescer, MAX_HEADER_LEN, MAX_SEGMENTS, Offload, OffloadError, PartialChecksum, PushOutcome,
    SegmentChecksums, SegmentError, SegmentKind, Segmentation, VerifiedChecksum, segment,
};
use overlay_core::wire::{Checksum, EthernetHeader, Fragmentation, Layout, TcpFlags, protocol};
use proptest::prelude::*;

proptest! {
    #[test]
    fn segments_equal_frames_that_were_built_one_by_one(
        mut whole in frame(0usize..6000), size in 1u16..2000, push: bool, fin: bool, cwr: bool, fill: bool,
    ) {
        prop_assume!(whole.payload.len() <= usize::from(size) * usize::from(MAX_SEGMENTS));
        let flag = |set: bool, flag: TcpFlags| if set { flag } else { TcpFlags::default() };
        let last_only = flag(push, TcpFlags::PSH) | flag(fin, TcpFlags::FIN);
        let flags = whole.flags();
        whole.set_flags(flags | last_only | flag(cwr, TcpFlags::CWR));
        let checksums = if fill { SegmentChecksums::Complete } else { SegmentChecksums::Partial };

        let mut expected: Vec<Frame> = Vec::new();
        let payloads: Vec<_> = whole.payload.chunks(size.into()).map(<[u8]>::to_vec).collect();
        for payload in if payloads.is_empty() { vec![vec![]] } else { payloads } {
            let first = Frame { payload: payload.clone(), ..whole.clone() };
            let mut next = expected.last().map_or(first, |before| before.next(payload));
            next.set_flags(flags | flag(cwr && expected.is_empty(), TcpFlags::CWR));
            next.checksum = if fill { ChecksumField::Complete } else { ChecksumField::Partial };
            expected.push(next);
        }
        let last = expected.last_mut().unwrap();
        last.set_flags(last.flags() | last_only);
        let expected: Vec<_> = expected.iter().map(Frame::bytes).collect();

        let (bytes, offload) = super_frame(&whole, size);
        prop_assert_eq!(segment_all(&bytes, offload, checksums), expected);
    }

    #[test]
    fn a_frame_has_at_most_128_segments(whole in frame(1usize..6000), size in 1u16..50) {
        let (bytes, offload) = super_frame(&whole, size);
        let count = whole.payload.len().div_ceil(size.into());

        let expected = if count <= 128 { Ok(count) } else { Err(SegmentError::TooManySegments { count }) };
        let segments = segment(&bytes, offload, SegmentChecksums::Complete);
        prop_assert_eq!(segments.map(|segments| segments.count()), expected);

        // Only TCP can have larger segments than its sender has asked for, and only if it must.
        let bounded = offload.with_bounded_segments(&bytes);
        prop_assert_eq!(bounded == offload, count <= 128 || !whole.is_tcp());
        if whole.is_tcp() {
            let segments = segment_all(&bytes, bounded, SegmentChecksums::Complete);
            let payloads: Vec<_> = segments.iter().map(|segment| &segment[whole.header_len()..]).collect();
            prop_assert_eq!(payloads.concat(), whole.payload);
        }
    }

    #[test]
    fn coalesced_segments_equal_the_super_frame(whole in frame(1usize..9000), size in 140u16..2000, trust: bool, push: bool) {
        let mut whole = whole;
        let flags = if push { whole.flags() | TcpFlags::PSH } else { whole.flags() };
        whole.set_flags(flags);
        let (bytes, offload) = super_frame(&whole, size);
        prop_assume!(whole.payload.len() > size.into());
        let (checksums, verify) = if trust { (SegmentChecksums::Partial, VerifiedChecksum::Outer) } else { (SegmentChecksums::Complete, VerifiedChecksum::Inner) };
        let segments = segment_all(&bytes, offload, checksums);
        prop_assert!(segments.len() <= 65);
        prop_assume!(segments.len() <= 64);
        prop_assert_eq!(coalesce(&segments, verify), vec![(offload, bytes)]);
    }

    #[test]
    fn coalescing_keeps_all_frames_and_their_order(script in prop::collection::vec(step(), 1..60), first in frame(1usize..300), trust: bool) {
        let sent: Vec<_> = play(first, &script);
        let verify = if trust { VerifiedChecksum::Outer } else { VerifiedChecksum::Inner };
        let received: Vec<_> = coalesce(&sent, verify)
            .iter()
            .flat_map(|(offload, bytes)| segment_all(bytes, *offload, SegmentChecksums::Complete))
            .map(normal)
            .collect();
        prop_assert_eq!(received, sent.into_iter().map(normal).collect::<Vec<_>>());
    }

    #[test]
    fn partial_checksums_are_completed(whole in frame(0usize..3000)) {
        let partial = Frame { checksum: ChecksumField::Partial, ..whole.clone() };
        let offload = Offload { checksum: Some(whole.partial()), segmentation: None };
        prop_assert_eq!(segment_all(&partial.bytes(), offload, SegmentChecksums::Complete), vec![whole.bytes()]);
        prop_assert_eq!(segment_all(&partial.bytes(), offload, SegmentChecksums::Partial), vec![partial.bytes()]);
        // The kernel gets a partial checksum, whether the received one was complete or partial.
        for (bytes, verify) in [
            (whole.bytes(), VerifiedChecksum::Outer), (whole.bytes(), VerifiedChecksum::Inner),
            (partial.bytes(), VerifiedChecksum::Outer), (partial.bytes(), VerifiedChecksum::Inner),
        ] {
            prop_assert_eq!(coalesce(&[bytes], verify), vec![(offload, partial.bytes())]);
        }
    }

    #[test]
    fn a_damaged_bit_is_detected(whole in frame(1usize..2000), bit: prop::sample::Index) {
        // A partial checksum does not cover the payload, and one complete checksum in 65,536 has the same value.
        let partial = Frame { checksum: ChecksumField::Partial, ..whole.clone() };
        prop_assume!(whole.bytes() != partial.bytes());

        let mut bytes = whole.bytes();
        let bit = whole.header_len() * 8 + bit.index(whole.payload.len() * 8);
        bytes[bit / 8] ^= 1 << (bit % 8);
        let mut coalescer = Coalescer::new(VerifiedChecksum::Inner);
        prop_assert_eq!(coalescer.push(0, 0, &bytes), PushOutcome::BadChecksum);
        prop_assert!(coalescer.is_empty() && coalescer.take().is_none());
    }

    #[test]
    fn damaged_frames_and_headers_never_panic(
        whole in frame(0usize..300),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..8),
        header: [u8; 10], noise in prop::collection::vec(any::<u8>(), 0..200), shaped: bool, cutoff: prop::sample::Index,
    ) {
        let mut bytes = if shaped { whole.bytes() } else { noise };
        for (at, value) in damage {
            if !bytes.is_empty() {
                let at = at.index(bytes.len());
                bytes[at] = value;
            }
        }
        bytes.truncate(cutoff.index(bytes.len() * 4 + 1));
        let mut offloads = vec![super_frame(&whole, 100).1, Offload { checksum: Some(whole.partial()), segmentation: None }];
        let (kind, few) = ([0, 1, 4, 5, 0x81, 0x84][usize::from(header[1] % 6)], |byte: u8| byte % 80);
        offloads.extend(Offload::parse(&header).ok());
        offloads.extend(Offload::parse(&[header[0], kind, 0, 0, few(header[4]), 0, few(header[6]), 0, few(header[8]), 0]).ok());
        for offload in offloads {
            prop_assert_eq!(Offload::parse(&offload.to_bytes()), Ok(offload));
            for checksums in [SegmentChecksums::Complete, SegmentChecksums::Partial] {
                let _ = segment(&bytes, offload, checksums).map(|_| segment_all(&bytes, offload, checksums));
            }
        }
        for verify in [VerifiedChecksum::Inner, VerifiedChecksum::Outer] {
            let frames = [whole.bytes(), bytes.clone(), bytes.clone(), whole.bytes()];
            let _ = coalesce(&frames, verify);
        }
    }
}

#[test]
fn headers_of_the_kernel_are_parsed() {
    let bytes = |size: u16, start: u16| {
        let ([h0, h1], [s0, s1], [c0, c1]) =
            (54u16.to_ne_bytes(), size.to_ne_bytes(), start.to_ne_bytes());
        let [o0, o1] = 16u16.to_ne_bytes();
        move |gso_type: u8| [1, gso_type, h0, h1, s0, s1, c0, c1, o0, o1]
    };
    let tcp = Offload::parse(&bytes(1448, 34)(0x81)).unwrap();
    assert_eq!(
        tcp.checksum,
        Some(PartialChecksum {
            start: 34,
            offset: 16
        })
    );
    let segmentation = Segmentation {
        kind: SegmentKind::Tcp4,
        size: 1448,
        header_len: 54,
        ecn: true,
    };
    assert_eq!(tcp.segmentation, Some(segmentation));
    assert_eq!(
        Offload::parse(&bytes(0, 34)(4)),
        Err(OffloadError::ZeroSize { gso_type: 4 })
    );
    assert_eq!(
        Offload::parse(&bytes(1448, 34)(3)),
        Err(OffloadError::UnknownType { gso_type: 3 })
    );
    assert_eq!(
        Offload::parse(&[2, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
        Ok(Offload::NONE),
        "the checksum was verified"
    );
}

#[test]
fn a_segmentation_that_does_not_match_the_frame_is_an_error() {
    let whole = tcp(3000);
    let (bytes, offload) = super_frame(&whole, 1000);
    let segmentation = offload.segmentation.unwrap();
    let refused = |bytes: &[u8], offload: Offload| {
        segment(bytes, offload, SegmentChecksums::Complete).unwrap_err()
    };

    for kind in [SegmentKind::Tcp6, SegmentKind::Udp] {
        let wrong = Offload {
            segmentation: Some(Segmentation {
                kind,
                ..segmentation
            }),
            ..offload
        };
        assert!(matches!(
            refused(&bytes, wrong),
            SegmentError::KindMismatch { .. }
        ));
    }
    let wrong = Offload {
        segmentation: Some(Segmentation {
            size: 0,
            ..segmentation
        }),
        ..offload
    };
    assert_eq!(refused(&bytes, wrong), SegmentError::ZeroSize);
    let wrong = Offload {
        checksum: Some(PartialChecksum {
            start: 33,
            offset: 16,
        }),
        ..offload
    };
    assert!(matches!(
        refused(&bytes, wrong),
        SegmentError::ChecksumPosition { start: 33, .. }
    ));
    assert!(matches!(
        refused(&bytes[..2000], offload),
        SegmentError::Layout(_)
    ));
    let fragment = Frame {
        more_fragments: true,
        ..whole
    };
    assert_eq!(refused(&fragment.bytes(), offload), SegmentError::Fragment);
    let beyond = Offload {
        checksum: Some(PartialChecksum {
            start: 65535,
            offset: 65535,
        }),
        segmentation: None,
    };
    assert!(matches!(
        refused(&bytes, beyond),
        SegmentError::ChecksumPosition { .. }
    ));
    let far = Offload {
        checksum: Some(PartialChecksum {
            start: 1000,
            offset: 6,
        }),
        segmentation: None,
    };
    assert_eq!(
        refused(&bytes, far),
        SegmentError::HeadersTooLong { len: 1008 }
    );
}

#[test]
fn a_buffer_that_is_too_short_loses_no_segment() {
    let (bytes, offload) = super_frame(&tcp(2500), 1000);
    let mut segments = segment(&bytes, offload, SegmentChecksums::Complete).unwrap();
    let room = segments.header_len();
    assert_eq!(segments.next_into(&mut vec![0; room - 1]), None);
    assert_eq!(
        segments.next_into(&mut vec![0; room]),
        Some(room..room + 1000)
    );
}

#[test]
fn an_inner_checksum_is_always_completed() {
    // The frame carries a tunnel: the partial checksum is not the one of its own UDP header.
    let carrier = Frame {
        transport: Transport::Udp,
        payload: tcp(100).bytes(),
        ..tcp(0)
    };
    let start = (carrier.header_len() + tcp(0).transport()) as u16;
    let inside = Offload {
        checksum: Some(PartialChecksum { start, offset: 16 }),
        segmentation: None,
    };
    let segments = segment(carrier.bytes().leak(), inside, SegmentChecksums::Partial).unwrap();
    assert_eq!(segments.header_len(), usize::from(start) + 18);
}

#[test]
fn psh_a_shorter_payload_and_the_size_limit_end_a_super_frame() {
    let first = tcp(100);
    let second = first.next(vec![1; 100]);
    let mut pushed = second.clone();
    pushed.set_flags(TcpFlags::ACK | TcpFlags::PSH);
    let third = second.next(vec![2; 100]);
    let results = |frames: &[&Frame]| {
        let mut coalescer = Coalescer::new(VerifiedChecksum::Inner);
        frames
            .iter()
            .map(|frame| coalescer.push(0, 0, &frame.bytes()))
            .collect::<Vec<_>>()
    };
    use PushOutcome::{FlushFirst, Joined, Started};
    assert_eq!(
        results(&[&first, &second, &third]),
        [Started, Joined, Joined]
    );
    assert_eq!(
        results(&[&first, &pushed, &third]),
        [Started, Joined, FlushFirst]
    );
    let short = first.next(vec![1; 99]);
    assert_eq!(
        results(&[&first, &short, &short.next(vec![1; 99])]),
        [Started, Joined, FlushFirst]
    );
    assert_eq!(
        results(&[&first, &first.next(vec![1; 101])]),
        [Started, FlushFirst]
    );

    let mut frames = vec![first];
    (1..65).for_each(|_| frames.push(frames.last().unwrap().next(vec![3; 100])));
    let sixty_five = results(&frames.iter().collect::<Vec<_>>());
    assert_eq!((sixty_five[63], sixty_five[64]), (Joined, FlushFirst));
    let mut frames = vec![tcp(6000)];
    (1..11).for_each(|_| frames.push(frames.last().unwrap().next(vec![3; 6000])));
    let eleven = results(&frames.iter().collect::<Vec<_>>());
    assert_eq!(
        (eleven[9], eleven[10]),
        (Joined, FlushFirst),
        "10 × 6000 + 40 bytes fit"
    );
}

#[test]
fn frames_with_different_headers_are_not_joined() {
    let first = tcp(100);
    let next = || first.next(vec![1; 100]);
    let changed = |change: fn(&mut Frame)| {
        let mut frame = next();
        change(&mut frame);
        frame
    };
    let different = [
        changed(|frame| frame.ports.0 += 1),
        changed(|frame| frame.source = [10, 9, 9, 9].into()),
        changed(|frame| frame.class ^= 3),
        changed(|frame| frame.hops -= 1),
        changed(|frame| frame.identification += 1),
        changed(|frame| frame.dont_fragment = true),
        changed(|frame| frame.more_fragments = true),
        changed(|frame| frame.payload.clear()),
        changed(|frame| frame.set_flags(TcpFlags::ACK | TcpFlags::FIN)),
        changed(|frame| frame.set_flags(TcpFlags::ACK | TcpFlags::CWR)),
        changed(|frame| frame.set_flags(TcpFlags::ACK | TcpFlags::ECE)),
        changed(|frame| frame.transport = Transport::Udp),
        first.clone(),
        next().next(vec![1; 100]),
    ];
    for frame in different {
        let mut coalescer = Coalescer::new(VerifiedChecksum::Outer);
        assert_eq!(coalescer.push(0, 0, &first.bytes()), PushOutcome::Started);
        assert_eq!(
            coalescer.push(0, 0, &frame.bytes()),
            PushOutcome::FlushFirst,
            "{frame:?}"
        );
        assert!(coalescer.take().is_some());
        assert_eq!(coalescer.push(0, 0, &frame.bytes()), PushOutcome::Started);
    }
}

#[test]
fn big_tcp_packets_have_no_total_length() {
    for (len, expected) in [
        (1000, Coalescer::BIG_TCP_MAX_SEGMENTS),
        (8000, Coalescer::BIG_TCP_MAX_LEN / 8000),
    ] {
        let mut coalescer = Coalescer::new(VerifiedChecksum::Inner).with_big_tcp();
        let mut frame = tcp(len);
        while coalescer.push(0, 0, &frame.bytes()) != PushOutcome::FlushFirst {
            frame = frame.next(vec![1; len]);
            frame.set_flags(TcpFlags::ACK | TcpFlags::PSH);
        }
        let joined = coalescer.take().unwrap();
        assert_eq!(
            (joined.payload.len(), &joined.headers[16..18]),
            (expected, &[0, 0][..])
        );
        assert!(
            Checksum::new()
                .add_bytes(&joined.headers[14..34])
                .is_valid()
        );
    }
}

#[test]
fn other_packets_are_returned_unchanged() {
    let fragment = Frame {
        more_fragments: true,
        ..tcp(100)
    };
    let later = Frame {
        fragment_offset: 10,
        ..tcp(100)
    };
    let without_checksum = Frame {
        transport: Transport::Udp,
        checksum: ChecksumField::Zero,
        ..tcp(100)
    };
    for bytes in [
        fragment.bytes(),
        later.bytes(),
        without_checksum.bytes(),
        vec![0; 60],
        vec![],
    ] {
        let mut coalescer = Coalescer::new(VerifiedChecksum::Outer);
        assert_eq!(coalescer.push(3, 50, &bytes), PushOutcome::Started);
        let alone = coalescer.take().unwrap();
        assert_eq!((alone.offload, alone.headers.len()), (Offload::NONE, 0));
        assert_eq!(
            (
                alone.payload[0].buffer,
                alone.payload[0].offset,
                alone.payload[0].len
            ),
            (3, 50, bytes.len())
        );
    }
}

#[test]
fn a_damaged_frame_does_not_change_the_joined_frames() {
    let first = tcp(100);
    let second = first.next(vec![1; 100]);
    let mut damaged = second.bytes();
    *damaged.last_mut().unwrap() ^= 4;
    let mut coalescer = Coalescer::new(VerifiedChecksum::Inner);
    let results =
        [first.bytes(), damaged, second.bytes()].map(|bytes| coalescer.push(0, 0, &bytes));
    assert_eq!(
        results,
        [
            PushOutcome::Started,
            PushOutcome::BadChecksum,
            PushOutcome::Joined
        ]
    );
    assert_eq!(coalescer.take().unwrap().payload.len(), 2);
}

#[test]
fn packets_with_extension_headers_get_complete_checksums_and_are_not_joined() {
    let ends: [IpAddr; 2] = ["fd00::2", "fd00::3"].map(|addr| addr.parse().unwrap());
    let whole = Frame {
        source: ends[0],
        destination: ends[1],
        ..tcp(2000)
    };
    let (mut bytes, mut offload) = super_frame(&whole, 1000);
    // Eight bytes of destination options.
    bytes.splice(54..54, [6, 0, 1, 4, 0, 0, 0, 0]);
    bytes[20] = 60;
    bytes[18..20].copy_from_slice(&2028u16.to_be_bytes());
    offload.checksum = Some(PartialChecksum {
        start: 62,
        offset: 16,
    });

    let segments = segment_all(&bytes, offload, SegmentChecksums::Partial);
    assert_eq!(segments.len(), 2);
    for segment in &segments {
        let layout = Layout::parse(segment).unwrap();
        let tcp = &segment[layout.transport..layout.end];
        let sum =
            Checksum::new().add_pseudo_header(ends[0], ends[1], protocol::TCP, tcp.len() as u16);
        assert!(sum.add_bytes(tcp).is_valid());
    }
    let alone: Vec<_> = segments
        .iter()
        .map(|segment| (Offload::NONE, segment.clone()))
        .collect();
    assert_eq!(coalesce(&segments, VerifiedChecksum::Outer), alone);
}

#[test]
fn udp_datagrams_are_not_joined_on_request() {
    let first = Frame {
        transport: Transport::Udp,
        ..tcp(100)
    };
    for (mut coalescer, expected) in [
        (Coalescer::new(VerifiedChecksum::Inner), PushOutcome::Joined),
        (
            Coalescer::new(VerifiedChecksum::Inner).without_udp(),
            PushOutcome::FlushFirst,
        ),
    ] {
        assert_eq!(coalescer.push(0, 0, &first.bytes()), PushOutcome::Started);
        assert_eq!(
            coalescer.push(0, 0, &first.next(vec![7; 100]).bytes()),
            expected
        );
    }
}

#[test]
fn a_tcp_checksum_can_be_zero() {
    let with_window = |window| {
        let Frame {
            transport:
                Transport::Tcp {
                    sequence,
                    acknowledgement,
                    flags,
                    options,
                    ..
                },
            ..
        } = tcp(20)
        else {
            unreachable!()
        };
        Frame {
            transport: Transport::Tcp {
                sequence,
                acknowledgement,
                flags,
                window,
                options,
            },
            ..tcp(20)
        }
    };
    let checksum = EthernetHeader::LEN + 20 + 16;
    let whole = (0..=u16::MAX)
        .map(with_window)
        .find(|frame| frame.bytes()[checksum..][..2] == [0, 0])
        .unwrap();
    let partial = Frame {
        checksum: ChecksumField::Partial,
        ..whole.clone()
    };
    let offload = Offload {
        checksum: Some(whole.partial()),
        segmentation: None,
    };
    assert_eq!(
        segment_all(&partial.bytes(), offload, SegmentChecksums::Complete),
        [whole.bytes()]
    );
}

#[test]
fn the_ranges_are_those_of_the_payload() {
    let first = tcp(100);
    let second = first.next(vec![1; 100]);
    let header_len = first.header_len();
    let mut coalescer = Coalescer::new(VerifiedChecksum::Inner);
    assert_eq!(coalescer.push(4, 8, &first.bytes()), PushOutcome::Started);
    assert_eq!(
        coalescer.push(5, 3000, &second.bytes()),
        PushOutcome::Joined
    );
    let together = coalescer.take().unwrap();
    let places: Vec<_> = together
        .payload
        .iter()
        .map(|part| (part.buffer, part.offset, part.len))
        .collect();
    assert_eq!(
        places,
        [(4, 8 + header_len, 100), (5, 3000 + header_len, 100)]
    );
    let segmentation = Segmentation {
        kind: SegmentKind::Tcp4,
        size: 100,
        header_len: header_len as u16,
        ecn: false,
    };
    assert_eq!(together.offload.segmentation, Some(segmentation));
    assert!(coalescer.is_empty());
}

/// A super-frame from the kernel, with a partial checksum.
fn super_frame(whole: &Frame, size: u16) -> (Vec<u8>, Offload) {
    let kind = match (whole.is_tcp(), whole.source.is_ipv4()) {
        (true, true) => SegmentKind::Tcp4,
        (true, false) => SegmentKind::Tcp6,
        (false, _) => SegmentKind::Udp,
    };
    let ecn = whole.flags().contains(TcpFlags::CWR);
    let segmentation = Segmentation {
        kind,
        size,
        header_len: whole.header_len() as u16,
        ecn,
    };
    let bytes = Frame {
        checksum: ChecksumField::Partial,
        ..whole.clone()
    }
    .bytes();
    (
        bytes,
        Offload {
            checksum: Some(whole.partial()),
            segmentation: Some(segmentation),
        },
    )
}

fn segment_all(frame: &[u8], offload: Offload, checksums: SegmentChecksums) -> Vec<Vec<u8>> {
    let mut segments = segment(frame, offload, checksums).unwrap();
    let mut headers = [0xee; MAX_HEADER_LEN];
    let header_len = segments.header_len();
    let mut all = Vec::new();
    while let Some(range) = segments.next_into(&mut headers) {
        all.push([&headers[..header_len], &frame[range]].concat());
    }
    assert_eq!(all.len(), segments.count());
    let (last, others) = all.split_last().unwrap();
    assert_eq!(last.len(), segments.last_len());
    assert!(
        others
            .iter()
            .all(|segment| segment.len() == segments.segment_len())
    );
    all
}

fn coalesce(frames: &[Vec<u8>], verify: VerifiedChecksum) -> Vec<(Offload, Vec<u8>)> {
    let mut coalescer = Coalescer::new(verify);
    let mut all = Vec::new();
    for (index, frame) in frames.iter().enumerate() {
        // The frame does not start at the beginning of its buffer.
        if coalescer.push(index as u32, 5, frame) == PushOutcome::FlushFirst {
            all.push(taken(&mut coalescer, frames));
            assert_ne!(
                coalescer.push(index as u32, 5, frame),
                PushOutcome::FlushFirst
            );
        }
    }
    if !coalescer.is_empty() {
        all.push(taken(&mut coalescer, frames));
    }
    all
}

fn taken(coalescer: &mut Coalescer, frames: &[Vec<u8>]) -> (Offload, Vec<u8>) {
    let whole = coalescer.take().unwrap();
    let mut bytes = whole.headers.to_vec();
    for piece in whole.payload {
        bytes.extend_from_slice(&frames[piece.buffer as usize][piece.offset - 5..][..piece.len]);
    }
    (whole.offload, bytes)
}

/// The next frame of a flow, or a frame of another one.
#[derive(Clone, Debug)]
enum Step {
    Continue(usize),
    Push(usize),
    Retransmit,
    Acknowledge,
    Finish,
    Reset,
    NoChecksum,
    Fragment,
    Padded(usize),
    Noise(Vec<u8>),
    Other(Box<Frame>),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => Just(Step::Continue(200)),
        4 => (1usize..400).prop_map(Step::Continue),
        2 => (1usize..400).prop_map(Step::Push),
        1 => Just(Step::Retransmit),
        1 => Just(Step::Acknowledge),
        1 => Just(Step::Finish),
        1 => Just(Step::Reset),
        1 => Just(Step::NoChecksum),
        1 => Just(Step::Fragment),
        1 => (1usize..30).prop_map(Step::Padded),
        1 => prop::collection::vec(any::<u8>(), 0..80).prop_map(Step::Noise),
        1 => frame(1usize..300).prop_map(|frame| Step::Other(Box::new(frame))),
    ]
}

fn play(mut now: Frame, script: &[Step]) -> Vec<Vec<u8>> {
    let mut all = vec![now.bytes()];
    for step in script {
        let with = |flags: TcpFlags, len: usize| {
            let mut frame = now.next(vec![0x5c; len]);
            frame.set_flags(TcpFlags::ACK | flags);
            frame
        };
        now = match step {
            Step::Continue(len) => with(TcpFlags::default(), *len),
            Step::Push(len) => with(TcpFlags::PSH, *len),
            Step::Retransmit => now.clone(),
            Step::Acknowledge => with(TcpFlags::default(), 0),
            Step::Finish => with(TcpFlags::FIN, 20),
            Step::Reset => with(TcpFlags::RST, 0),
            Step::Other(frame) => (**frame).clone(),
            Step::NoChecksum | Step::Fragment | Step::Padded(_) | Step::Noise(_) => now.clone(),
        };
        all.push(match step {
            Step::Noise(noise) => noise.clone(),
            Step::Padded(len) => [now.bytes(), vec![0; *len]].concat(),
            Step::NoChecksum if !now.is_tcp() => Frame {
                checksum: ChecksumField::Zero,
                ..now.clone()
            }
            .bytes(),
            Step::Fragment if now.source.is_ipv4() => Frame {
                more_fragments: true,
                ..now.clone()
            }
            .bytes(),
            Step::Continue(_)
            | Step::Push(_)
            | Step::Retransmit
            | Step::Acknowledge
            | Step::Finish
            | Step::Reset
            | Step::Other(_)
            | Step::NoChecksum
            | Step::Fragment => now.bytes(),
        });
    }
    all
}

/// Removes what may change: padding, and identifications of packets that must not be fragmented.
fn normal(mut frame: Vec<u8>) -> Vec<u8> {
    let Ok(layout) = Layout::parse(&frame) else {
        return frame;
    };
    frame.truncate(layout.end);
    if layout.fragmentation == Fragmentation::None
        && frame[EthernetHeader::LEN] == 0x45
        && frame[EthernetHeader::LEN + 6] & 0x40 != 0
    {
        frame[EthernetHeader::LEN + 4..EthernetHeader::LEN + 6].fill(0);
        frame[EthernetHeader::LEN + 10..EthernetHeader::LEN + 12].fill(0);
    }
    frame
}

fn tcp(len: usize) -> Frame {
    let transport = Transport::Tcp {
        sequence: u32::MAX - 150,
        acknowledgement: 9,
        flags: TcpFlags::ACK,
        window: 501,
        options: vec![],
    };
    Frame {
        transport,
        ..udp(len)
    }
}
