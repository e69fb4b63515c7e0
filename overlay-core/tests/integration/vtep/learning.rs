use std::net::Ipv4Addr;
use std::time::Duration;

use overlay_core::wire::ArpOperation;
use overlay_core::{DropReason, Learning, Location, MacAddr, Network, Verdict};

use crate::support::*;

/// Not in the forwarding table.
const LEARNED_MAC: MacAddr = MacAddr::new([2, 0, 0, 0, 0, 0x77]);

#[test]
fn an_address_is_learned_from_a_datagram_and_expires() {
    let mut vtep = vtep_with(learning());
    let frame_to_learned = frame(mac(A), LEARNED_MAC, b"");
    assert_eq!(
        dropped(send_at(&mut vtep, at(0), port(1), &frame_to_learned)),
        Some(DropReason::UnknownDestination)
    );
    assert!(
        delivered(receive_at(
            &mut vtep,
            at(0),
            OTHER_VTEP,
            &frame(LEARNED_MAC, mac(A), b"")
        ))
        .is_some()
    );
    assert_eq!(
        receivers(send_at(&mut vtep, at(299), port(1), &frame_to_learned)),
        (vec![], vec![OTHER_VTEP])
    );
    assert_eq!(
        dropped(send_at(&mut vtep, at(300), port(1), &frame_to_learned)),
        Some(DropReason::UnknownDestination)
    );

    assert_eq!(vtep.poll_timeout(), Some(at(300)));
    assert_eq!(vtep.table_sizes(vni(1)).unwrap().learned, 1);
    vtep.handle_timeout(at(299));
    assert_eq!(vtep.table_sizes(vni(1)).unwrap().learned, 1, "too early");
    vtep.handle_timeout(at(400));
    assert_eq!(vtep.table_sizes(vni(1)).unwrap().learned, 0);
    assert_eq!(vtep.poll_timeout(), None);
}

#[test]
fn an_address_that_moves_to_another_vtep_is_counted() {
    let mut vtep = vtep_with(learning());
    for vtep_addr in [REMOTE_VTEP, OTHER_VTEP, OTHER_VTEP, REMOTE_VTEP] {
        let _ = receive_at(
            &mut vtep,
            at(1),
            vtep_addr,
            &frame(LEARNED_MAC, mac(A), b""),
        );
    }
    let frame_to_learned = frame(mac(A), LEARNED_MAC, b"");
    assert_eq!(
        receivers(send_at(&mut vtep, at(2), port(1), &frame_to_learned)).1,
        [REMOTE_VTEP]
    );
    assert_eq!((vtep.stats().learned, vtep.stats().moved), (1, 2));
}

#[test]
fn configured_addresses_and_unknown_vteps_are_not_learned() {
    let mut vtep = vtep_with(learning());
    let _ = receive_at(&mut vtep, at(0), OTHER_VTEP, &frame(mac(C), mac(A), b""));
    assert_eq!(
        receivers(send_at(
            &mut vtep,
            at(0),
            port(1),
            &frame(mac(A), mac(C), b"")
        ))
        .1,
        [REMOTE_VTEP]
    );
    let as_b = receive_at(&mut vtep, at(0), OTHER_VTEP, &frame(mac(B), mac(A), b""));
    assert_eq!(dropped(as_b), Some(DropReason::SpoofedMac));
    let unknown_vtep = Ipv4Addr::new(192, 0, 2, 66).into();
    let from_unknown = receive_at(
        &mut vtep,
        at(0),
        unknown_vtep,
        &frame(LEARNED_MAC, mac(A), b""),
    );
    assert_eq!(dropped(from_unknown), Some(DropReason::UnknownVtep));
    assert_eq!(vtep.table_sizes(vni(1)).unwrap().learned, 0);
}

#[test]
fn a_new_configuration_replaces_only_contradicting_entries() {
    let mut vtep = vtep_with(learning());
    let other = MacAddr::new([2, 0, 0, 0, 0, 0x78]);
    for learned in [LEARNED_MAC, other] {
        let _ = receive_at(&mut vtep, at(0), OTHER_VTEP, &frame(learned, mac(A), b""));
    }
    let mut network = learning();
    network
        .forwarding_table
        .insert(LEARNED_MAC, Location::Vtep(REMOTE_VTEP));
    vtep.set_network(vni(1), network.clone()).unwrap();
    assert_eq!(
        receivers(send_at(
            &mut vtep,
            at(1),
            port(1),
            &frame(mac(A), LEARNED_MAC, b"")
        ))
        .1,
        [REMOTE_VTEP]
    );
    assert_eq!(
        receivers(send_at(
            &mut vtep,
            at(1),
            port(1),
            &frame(mac(A), other, b"")
        ))
        .1,
        [OTHER_VTEP]
    );
    network.vteps.clear();
    vtep.set_network(vni(1), network).unwrap();
    let gone = send_at(&mut vtep, at(1), port(1), &frame(mac(A), other, b""));
    assert_eq!(
        dropped(gone),
        Some(DropReason::UnknownDestination),
        "its VTEP was removed"
    );
}

#[test]
fn a_full_table_learns_nothing_until_entries_expire() {
    let mut learning = Learning::default();
    learning.max_entries = 10;
    let mut network = network();
    network.learning = Some(learning);
    let mut vtep = vtep_with(network);
    for index in 0..20 {
        let source = MacAddr::new([2, 0, 0, 0, 1, index]);
        let _ = receive_at(&mut vtep, at(0), REMOTE_VTEP, &frame(source, mac(A), b""));
    }
    assert_eq!(vtep.table_sizes(vni(1)).unwrap().learned, 10);
    assert_eq!((vtep.stats().learned, vtep.stats().not_learned), (10, 10));
    let _ = receive_at(
        &mut vtep,
        at(301),
        REMOTE_VTEP,
        &frame(LEARNED_MAC, mac(A), b""),
    );
    assert_eq!(
        vtep.table_sizes(vni(1)).unwrap().learned,
        1,
        "expired without handle_timeout"
    );
}

#[test]
fn any_ageing_time_works() {
    for time in [Duration::ZERO, Duration::MAX] {
        let mut learning = Learning::default();
        learning.ageing_time = time;
        let mut network = network();
        network.flood = true;
        network.learning = Some(learning);
        let mut vtep = vtep_with(network);
        let _ = receive_at(
            &mut vtep,
            at(0),
            OTHER_VTEP,
            &frame(LEARNED_MAC, mac(A), b""),
        );
        let frame_to_learned = send_at(
            &mut vtep,
            at(1_000_000),
            port(1),
            &frame(mac(A), LEARNED_MAC, b""),
        );
        assert_eq!(
            receivers(frame_to_learned).1.len(),
            if time.is_zero() { 2 } else { 1 }
        );
        vtep.handle_timeout(at(1_000_000));
        assert!(
            vtep.poll_timeout()
                .is_none_or(|deadline| deadline > at(1_000_000)),
            "the deadline is in the future"
        );
    }
}

#[test]
fn entries_of_a_vtep_can_be_flushed() {
    let mut vtep = vtep_with(learning());
    let _ = receive_at(
        &mut vtep,
        at(0),
        OTHER_VTEP,
        &frame(LEARNED_MAC, mac(A), b""),
    );
    assert_eq!(
        (
            vtep.flush_learned(REMOTE_VTEP),
            vtep.flush_learned(OTHER_VTEP)
        ),
        (0, 1)
    );
    let lost = send_at(&mut vtep, at(1), port(1), &frame(mac(A), LEARNED_MAC, b""));
    assert_eq!(dropped(lost), Some(DropReason::UnknownDestination));
}

#[test]
fn unknown_addresses_are_flooded_only_with_learning() {
    let unknown = frame(mac(A), LEARNED_MAC, b"");
    let request = arp(
        ArpOperation::Request,
        A,
        mac(A),
        Ipv4Addr::new(10, 0, 1, 99),
    );
    let mut network = network();
    network.flood = true;
    let mut vtep = vtep_with(network);
    assert_eq!(
        dropped(send(&mut vtep, port(1), &unknown)),
        Some(DropReason::UnknownDestination)
    );
    assert_eq!(
        dropped(send(&mut vtep, port(1), &request)),
        Some(DropReason::UnknownNeighbour)
    );

    let mut network = learning();
    network.flood = true;
    let mut vtep = vtep_with(network);
    let Verdict::Flood { ports, outer, .. } = send(&mut vtep, port(1), &unknown) else {
        panic!()
    };
    assert_eq!(
        (ports.count(), outer.vteps),
        (0, &[REMOTE_VTEP, OTHER_VTEP][..])
    );
    assert_eq!(
        receivers(send(&mut vtep, port(1), &request)),
        (vec![port(2)], vec![REMOTE_VTEP, OTHER_VTEP])
    );
    let known = arp(ArpOperation::Request, A, mac(A), C);
    assert!(matches!(
        send(&mut vtep, port(1), &known),
        Verdict::Reply(_)
    ));
}

fn learning() -> Network {
    let mut network = network();
    network.learning = Some(Learning::default());
    network
}
