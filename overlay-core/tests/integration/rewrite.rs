//! MSS clamping.

use crate::frames::{ChecksumField, Frame, Transport, frame, udp};
use overlay_core::offload::Offload;
use overlay_core::rewrite::clamp_mss;
use overlay_core::wire::{TcpFlags, TcpSegment};
use proptest::prelude::*;

proptest! {
    #[test]
    fn a_clamped_frame_equals_one_built_with_the_new_size(
        before in frame(0usize..60), mss: u16, clamp: u16, padding in 0usize..5, partial: bool, syn: bool,
    ) {
        prop_assume!(before.is_tcp());
        let checksum = if partial { ChecksumField::Partial } else { ChecksumField::Complete };
        let announcing = |size: u16| {
            // Padding moves the option to even and odd positions.
            let mut options = [&vec![1; padding][..], &[2, 4], &size.to_be_bytes(), &[4, 2]].concat();
            options.resize(options.len().next_multiple_of(4), 0);
            let Transport::Tcp { sequence, acknowledgement, window, .. } = before.transport else { panic!() };
            let flags = if syn { TcpFlags::SYN } else { TcpFlags::ACK };
            let transport = Transport::Tcp { sequence, acknowledgement, flags, window, options };
            Frame { transport, checksum, ..before.clone() }
        };
        let frame = announcing(mss);
        let mut bytes = frame.bytes();
        let lowered = clamp_mss(&mut bytes, clamp, offload(&frame));
        prop_assert_eq!(lowered, syn && clamp < mss);
        prop_assert_eq!(bytes, announcing(if lowered { clamp } else { mss }).bytes());
    }

    #[test]
    fn a_damaged_frame_changes_only_if_it_is_clamped(
        cutoff in 0usize..300,
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
    ) {
        let mut bytes = tcp_options(&[3, 3, 7, 1, 2, 4, 0x05, 0xb4]);
        for (at, value) in damage {
            let at = at.index(bytes.len());
            bytes[at] = value;
        }
        bytes.truncate(cutoff);

        let original = bytes.clone();
        let lowered = clamp_mss(&mut bytes, 500, Offload::NONE);
        prop_assert_eq!(lowered, bytes != original);
    }
}

#[test]
fn the_segment_size_is_found_among_other_options() {
    let mut syn = tcp_options(&[3, 3, 7, 1, 2, 4, 0x05, 0xb4]);
    assert!(clamp_mss(&mut syn, 1410, Offload::NONE));
    assert_eq!(
        TcpSegment::parse(&syn[34..])
            .unwrap()
            .maximum_segment_size(),
        Some(1410)
    );
    for options in [
        &[0, 4, 0x05, 0xb4][..],
        &[8, 0, 2, 4],
        &[1, 2, 4, 0x05],
        &[2, 3, 0x05, 0],
    ] {
        assert!(
            !clamp_mss(&mut tcp_options(options), 100, Offload::NONE),
            "{options:?}"
        );
    }
}

fn offload(frame: &Frame) -> Offload {
    let checksum = (frame.checksum == ChecksumField::Partial).then(|| frame.partial());
    Offload {
        checksum,
        segmentation: None,
    }
}

fn tcp_options(options: &[u8]) -> Vec<u8> {
    let flags = TcpFlags::SYN;
    let transport = Transport::Tcp {
        sequence: 1,
        acknowledgement: 0,
        flags,
        window: 100,
        options: options.to_vec(),
    };
    Frame {
        transport,
        ..udp(40)
    }
    .bytes()
}
