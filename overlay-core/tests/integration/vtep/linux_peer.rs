//! What a Linux VXLAN device sends: partial checksums, super-frames and requests for neighbours.

use overlay_core::offload::{Offload, SegmentChecksums, segment};
use overlay_core::wire::{ArpOperation, EthernetHeader};
use overlay_core::{DropReason, MacAddr, Vtep};
use proptest::prelude::*;

use crate::frames::{self, ChecksumField, Frame};
use crate::support::*;

proptest! {
    #[test]
    fn partial_checksums_are_completed(frame in frames::frame(0..3000usize), padding in 0..4usize) {
        for destination in [mac(A), MacAddr::BROADCAST] {
            let mut partial = bytes(&frame, ChecksumField::Partial, destination);
            let mut complete = bytes(&frame, ChecksumField::Complete, destination);
            partial.extend(vec![7; padding]);
            complete.extend(vec![7; padding]);

            let mut network = network();
network.flood = true;
let mut vtep = vtep_with(network);
            prop_assert_eq!(&deliver(&mut vtep, &partial), &complete);
            prop_assert_eq!(&deliver(&mut vtep, &complete), &complete);
            prop_assert_eq!(&deliver(&mut vtep.with_partial_checksums(), &partial), &partial);
        }
    }

    #[test]
    fn other_checksums_are_not_repaired(frame in frames::frame(1..3000usize)) {
        let mut corrupt = bytes(&frame, ChecksumField::Complete, mac(A));
        prop_assume!(corrupt != bytes(&frame, ChecksumField::Partial, mac(A)));
        *corrupt.last_mut().unwrap() ^= 1;
        let absent = bytes(&frame, ChecksumField::Zero, mac(A));
        let fragment = Frame { more_fragments: true, ..frames::udp(64) };
        let fragment = bytes(&fragment, ChecksumField::Partial, mac(A));

        for sent in [corrupt, absent, fragment] {
            prop_assert_eq!(Offload::detect(&sent, 1280), Offload::NONE);
            prop_assert_eq!(&deliver(&mut vtep_with(network()), &sent), &sent);
        }
    }

    #[test]
    fn only_tcp_is_split_to_fit_the_mtu(frame in frames::frame(0..3000usize), mtu in 200..3000u16) {
        let sent = bytes(&frame, ChecksumField::Partial, mac(A));
        let offload = Offload::detect(&sent, mtu);
        let segments = segment(&sent, offload, SegmentChecksums::Complete).unwrap();
        let limit = if frame.is_tcp() { EthernetHeader::LEN + usize::from(mtu) } else { usize::MAX };
        prop_assert_eq!(segments.segment_len(), sent.len().min(limit));
    }
}

#[test]
fn a_request_for_a_neighbour_reaches_only_its_owner() {
    let mut network = network();
    network.neighbours.insert(A6.into(), mac(A));
    let mut vtep = vtep_with(network);

    for (request, owner) in [
        (arp(ArpOperation::Request, C, mac(C), B), port(2)),
        (solicitation(mac(C), C6, A6), port(1)),
    ] {
        let verdict = receive_at(&mut vtep, at(0), REMOTE_VTEP, &request);
        assert_eq!(delivered(verdict), Some((vec![owner], request)));
    }

    let unknown = [10, 0, 1, 99].into();
    for (operation, target, reason) in [
        (ArpOperation::Request, unknown, DropReason::UnknownNeighbour),
        (ArpOperation::Request, C, DropReason::Multicast),
        (ArpOperation::Reply, A, DropReason::Multicast),
    ] {
        let broadcast = arp(operation, C, mac(C), target);
        let verdict = receive_at(&mut vtep, at(0), REMOTE_VTEP, &broadcast);
        assert_eq!(dropped(verdict), Some(reason));
    }
}

/// The frame as C sends it.
fn bytes(frame: &Frame, checksum: ChecksumField, destination: MacAddr) -> Vec<u8> {
    let mut bytes = Frame {
        checksum,
        ..frame.clone()
    }
    .bytes();
    bytes[..6].copy_from_slice(&destination.octets());
    bytes[6..12].copy_from_slice(&mac(C).octets());
    bytes
}

fn deliver(vtep: &mut Vtep, frame: &[u8]) -> Vec<u8> {
    delivered(receive_at(vtep, at(0), REMOTE_VTEP, frame))
        .unwrap()
        .1
}
