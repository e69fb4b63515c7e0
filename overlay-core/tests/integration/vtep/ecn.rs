use std::net::Ipv4Addr;

use overlay_core::wire::{Ecn, EtherType, Ipv4Packet, Ipv6Packet};
use overlay_core::{DropReason, Verdict};

use crate::support::*;

const ALL: [Ecn; 4] = [Ecn::NotEct, Ecn::Ect0, Ecn::Ect1, Ecn::Ce];

#[test]
fn the_outer_header_gets_the_ecn_field_of_the_inner_header() {
    for ecn in ALL {
        for frame in [ipv4_frame(A, C, ecn), ipv6_frame(ecn)] {
            let mut vtep = vtep_with(network());
            let Verdict::Send { outer, frame: sent } = send(&mut vtep, port(1), &frame) else {
                panic!()
            };
            assert_eq!((outer.ecn, sent), (ecn, &frame[..]));
        }
    }
    let not_ip = framed(mac(A), mac(C), EtherType::new(0x88b5), &[0xff; 40]);
    let mut vtep = vtep_with(network());
    let Verdict::Send { outer, .. } = send(&mut vtep, port(1), &not_ip) else {
        panic!()
    };
    assert_eq!(outer.ecn, Ecn::NotEct);
}

/// The table of RFC 6040 §4.2: rows are inner fields, columns outer fields, both in the order of
/// `ALL`.
#[test]
fn the_ecn_fields_are_combined_as_in_rfc_6040() {
    use Ecn::{Ce, Ect0, Ect1, NotEct};
    let table = [
        (NotEct, [Some(NotEct), Some(NotEct), Some(NotEct), None]),
        (Ect0, [Some(Ect0), Some(Ect0), Some(Ect1), Some(Ce)]),
        (Ect1, [Some(Ect1), Some(Ect1), Some(Ect1), Some(Ce)]),
        (Ce, [Some(Ce); 4]),
    ];
    for (inner, row) in table {
        for (outer, expected) in ALL.into_iter().zip(row) {
            assert_eq!(
                received_v4(inner, outer),
                expected,
                "IPv4, inner {inner:?}, outer {outer:?}"
            );
            assert_eq!(
                received_v6(inner, outer),
                expected,
                "IPv6, inner {inner:?}, outer {outer:?}"
            );
        }
    }
}

#[test]
fn frames_without_ip_are_received_unchanged() {
    let arp = framed(mac(C), mac(A), EtherType::ARP, &[0xff; 28]);
    let mut vtep = vtep_with(network());
    let verdict = vtep.handle_datagram(at(0), REMOTE_VTEP, Ecn::Ce, datagram(vni(1), &arp).leak());
    assert_eq!(delivered(verdict), Some((vec![port(1)], arp)));
}

/// The ECN field of a received packet; `None` if it was dropped.
fn received_v4(inner: Ecn, outer: Ecn) -> Option<Ecn> {
    let frame = receive_with(outer, &ipv4_frame(C, A, inner))?;
    let packet = Ipv4Packet::parse(&frame[14..]).expect("the header checksum is correct");
    assert_eq!(packet.header.traffic_class & !3, DSCP);
    Some(Ecn::from_traffic_class(packet.header.traffic_class))
}

fn received_v6(inner: Ecn, outer: Ecn) -> Option<Ecn> {
    let mut frame = ipv6_frame(inner);
    frame[..12].copy_from_slice(&[mac(A).octets(), mac(C).octets()].concat());
    let frame = receive_with(outer, &frame)?;
    let header = Ipv6Packet::parse(&frame[14..]).unwrap().header;
    assert_eq!((header.traffic_class & !3, header.flow_label), (DSCP, 0));
    Some(Ecn::from_traffic_class(header.traffic_class))
}

fn receive_with(outer: Ecn, frame: &[u8]) -> Option<Vec<u8>> {
    let mut vtep = vtep_with(network());
    let verdict = vtep.handle_datagram(at(0), REMOTE_VTEP, outer, datagram(vni(1), frame).leak());
    if let Verdict::Drop(reason) = verdict {
        assert_eq!(reason, DropReason::Congestion);
        return None;
    }
    Some(delivered(verdict).unwrap().1)
}

/// A packet whose traffic class has this ECN field.
fn ipv4_frame(source: Ipv4Addr, destination: Ipv4Addr, ecn: Ecn) -> Vec<u8> {
    let mut packet = ipv4(source, destination, 17, 64, &udp(b"data"));
    packet[1] = DSCP | ecn.bits();
    packet[10..12].fill(0);
    let sum = overlay_core::wire::Checksum::new()
        .add_bytes(&packet[..20])
        .finish();
    packet[10..12].copy_from_slice(&sum.to_be_bytes());
    framed(mac(source), mac(destination), EtherType::IPV4, &packet)
}

fn ipv6_frame(ecn: Ecn) -> Vec<u8> {
    let mut packet = ipv6(A6, C6, 17, 64, &udp(b"data"));
    let [high, low] = u16::from(DSCP | ecn.bits()).rotate_left(4).to_be_bytes();
    packet[0] |= high;
    packet[1] |= low;
    framed(mac(A), mac(C), EtherType::IPV6, &packet)
}

const DSCP: u8 = 0xb8;
