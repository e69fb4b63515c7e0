use std::net::{Ipv4Addr, Ipv6Addr};

use overlay_core::wire::{
    ArpOperation, ArpPacket, EtherType, EthernetFrame, EthernetHeader, Ipv6Packet,
    NeighbourAdvertisement, protocol,
};
use overlay_core::{
    DropReason, Encapsulation, Location, MacAddr, NetworkError, OuterHeaders, Verdict, Vtep,
};
use proptest::prelude::*;

use crate::support::*;

#[test]
fn a_frame_for_a_remote_address_is_sent_with_its_vni() {
    let mut vtep = vtep();
    let frame = frame(mac(A), mac(C), b"hi");
    let Verdict::Send { outer, .. } = send(&mut vtep, port(1), &frame) else {
        panic!()
    };
    assert_eq!(
        (outer.encapsulation, outer.vteps),
        (plain(1), &[REMOTE_VTEP][..])
    );
    assert!(outer.source_port >= 49152);
    assert_eq!(vtep.stats().sent, 1);
}

#[test]
fn a_frame_for_a_local_address_is_delivered() {
    let mut vtep = vtep();
    let bytes = frame(mac(A), mac(B), b"hi");
    assert_eq!(
        delivered(send(&mut vtep, port(1), &bytes)),
        Some((vec![port(2)], bytes.clone()))
    );
    let back = frame(mac(A), mac(A), b"me");
    assert_eq!(
        dropped(send(&mut vtep, port(1), &back)),
        Some(DropReason::Hairpin)
    );
}

#[test]
fn a_sent_frame_is_delivered_by_the_other_vtep() {
    let (mut sender, mut receiver) = (vtep(), Vtep::new());
    let mut network = network();
    network.forwarding_table = [
        (mac(A), Location::Vtep(OTHER_VTEP)),
        (mac(C), Location::Port(port(9))),
    ]
    .into();
    receiver.set_network(vni(1), network).unwrap();

    let bytes = frame(mac(A), mac(C), b"hi");
    let Verdict::Send {
        outer:
            OuterHeaders {
                encapsulation: Encapsulation::Vxlan(header),
                ..
            },
        ..
    } = send(&mut sender, port(1), &bytes)
    else {
        panic!()
    };
    let datagram = [&header.to_bytes()[..], &bytes].concat();
    assert_eq!(
        delivered(receive(&mut receiver, OTHER_VTEP, &datagram)),
        Some((vec![port(9)], bytes))
    );
}

#[test]
fn an_arp_request_gets_a_reply() {
    let mut vtep = vtep();
    let Verdict::Reply(reply) = send(&mut vtep, port(1), &arp_request(A, C)) else {
        panic!()
    };
    let ethernet = EthernetFrame::parse(reply.frame()).unwrap();
    assert_eq!(
        (ethernet.header.destination, ethernet.header.source),
        (mac(A), mac(C))
    );
    let arp = ArpPacket::parse(ethernet.payload).unwrap();
    assert_eq!(
        (arp.operation, arp.sender_ip, arp.sender_mac),
        (ArpOperation::Reply, C, mac(C))
    );
    assert_eq!((arp.target_ip, arp.target_mac), (A, mac(A)));
}

#[test]
fn arp_requests_for_unknown_and_own_addresses_get_no_reply() {
    let mut vtep = vtep();
    let unknown = arp_request(A, Ipv4Addr::new(10, 0, 1, 99));
    assert_eq!(
        dropped(send(&mut vtep, port(1), &unknown)),
        Some(DropReason::UnknownNeighbour)
    );
    assert_eq!(
        dropped(send(&mut vtep, port(1), &arp_request(A, A))),
        Some(DropReason::OwnAddress)
    );
}

#[test]
fn a_neighbour_solicitation_gets_an_advertisement() {
    let mut vtep = vtep();
    let solicitation = solicitation(mac(A), A6, C6);
    let Verdict::Reply(reply) = send(&mut vtep, port(1), &solicitation) else {
        panic!()
    };
    assert_eq!(
        reply.frame().len(),
        EthernetHeader::LEN + NeighbourAdvertisement::LEN
    );
    let packet = Ipv6Packet::parse(&reply.frame()[EthernetHeader::LEN..]).unwrap();
    assert_eq!(packet.header.source, C6);
    assert_eq!(packet.payload[26..], mac(C).octets());
}

/// cilium#18928, calico#13199: a station that tests an address did not learn that it is taken.
#[test]
fn duplicate_address_detection_finds_only_addresses_of_others() {
    let mut network = network();
    network.neighbours.insert(A6.into(), mac(A));
    let mut vtep = vtep_with(network);
    assert!(
        dropped(send(
            &mut vtep,
            port(1),
            &solicitation(mac(A), Ipv6Addr::UNSPECIFIED, A6)
        ))
        .is_some()
    );
    let solicitation = solicitation(mac(A), Ipv6Addr::UNSPECIFIED, C6);
    let Verdict::Reply(reply) = send(&mut vtep, port(1), &solicitation) else {
        panic!()
    };
    let packet = Ipv6Packet::parse(&reply.frame()[EthernetHeader::LEN..]).unwrap();
    assert_eq!(
        packet.header.destination,
        "ff02::1".parse::<Ipv6Addr>().unwrap()
    );
    assert_eq!(
        (packet.payload[0], packet.payload[4] & 0x40),
        (136, 0),
        "an unsolicited advertisement"
    );
    assert_eq!(packet.payload[8..24], C6.octets());
}

#[test]
fn spoofed_mac_addresses_are_dropped() {
    let mut vtep = vtep();
    let as_b = frame(mac(B), mac(C), b"");
    assert_eq!(
        dropped(send(&mut vtep, port(1), &as_b)),
        Some(DropReason::SpoofedMac)
    );
    let received = datagram(vni(1), &frame(mac(A), mac(B), b""));
    assert_eq!(
        dropped(receive(&mut vtep, REMOTE_VTEP, &received)),
        Some(DropReason::SpoofedMac)
    );
    let mut arp_as_b = arp_request(B, C);
    arp_as_b[6..12].copy_from_slice(&mac(A).octets());
    assert_eq!(
        dropped(send(&mut vtep, port(1), &arp_as_b)),
        Some(DropReason::SpoofedMac)
    );
}

#[test]
fn datagrams_of_unknown_vteps_are_dropped() {
    let mut vtep = vtep();
    let bytes = datagram(vni(1), &frame(mac(C), mac(A), b""));
    assert!(delivered(receive(&mut vtep, REMOTE_VTEP, &bytes)).is_some());
    assert!(
        delivered(receive(&mut vtep, OTHER_VTEP, &bytes)).is_some(),
        "a VTEP without forwarding entries"
    );
    assert!(
        delivered(receive(
            &mut vtep,
            "::ffff:192.0.2.2".parse().unwrap(),
            &bytes
        ))
        .is_some()
    );
    let unknown_vtep = Ipv4Addr::new(192, 0, 2, 66).into();
    assert_eq!(
        dropped(receive(&mut vtep, unknown_vtep, &bytes)),
        Some(DropReason::UnknownVtep)
    );
    assert_eq!(vtep.stats().dropped(DropReason::UnknownVtep), 1);
}

#[test]
fn frames_with_a_vlan_tag_are_dropped() {
    let tagged = framed(mac(A), mac(C), EtherType::VLAN, &[0, 7, 8, 0]);
    assert_eq!(
        dropped(send(&mut vtep(), port(1), &tagged)),
        Some(DropReason::VlanTag)
    );
    let tagged = datagram(
        vni(1),
        &framed(mac(C), mac(A), EtherType::VLAN, &[0, 7, 8, 0]),
    );
    assert_eq!(
        dropped(receive(&mut vtep(), REMOTE_VTEP, &tagged)),
        Some(DropReason::VlanTag)
    );
}

#[test]
fn a_received_frame_is_not_sent_again() {
    let bytes = datagram(vni(1), &frame(MacAddr::new([2; 6]), mac(C), b""));
    assert_eq!(
        dropped(receive(&mut vtep(), REMOTE_VTEP, &bytes)),
        Some(DropReason::Hairpin)
    );
}

#[test]
fn broadcasts_need_a_network_that_floods() {
    let broadcast = frame(mac(A), MacAddr::BROADCAST, b"");
    assert_eq!(
        dropped(send(&mut vtep(), port(1), &broadcast)),
        Some(DropReason::Multicast)
    );

    let mut vtep = vtep();
    let mut network = network();
    network.flood = true;
    vtep.set_network(vni(1), network).unwrap();
    let Verdict::Flood { ports, outer, .. } = send(&mut vtep, port(1), &broadcast) else {
        panic!()
    };
    assert_eq!(
        (ports.collect::<Vec<_>>(), outer.vteps),
        (vec![port(2)], &[REMOTE_VTEP, OTHER_VTEP][..])
    );
    let received = datagram(vni(1), &frame(mac(C), MacAddr::BROADCAST, b""));
    let (ports, _) = delivered(receive(&mut vtep, REMOTE_VTEP, &received)).unwrap();
    assert_eq!(ports, [port(1), port(2)]);
}

#[test]
fn a_port_belongs_to_one_network() {
    let mut vtep = vtep();
    let taken = NetworkError::PortTaken {
        port: port(1),
        vni: vni(1),
    };
    assert_eq!(vtep.set_network(vni(3), network()), Err(taken));
    assert!(vtep.remove_network(vni(1)) && !vtep.remove_network(vni(1)));
    let bytes = frame(mac(A), mac(C), b"");
    assert_eq!(
        dropped(send(&mut vtep, port(1), &bytes)),
        Some(DropReason::UnknownPort)
    );
    vtep.set_network(vni(3), network()).unwrap();
    assert!(matches!(
        send(&mut vtep, port(1), &bytes),
        Verdict::Send { .. }
    ));
}

proptest! {
    /// Two networks with the same addresses on the same nodes.
    #[test]
    fn networks_are_isolated(
        frames in prop::collection::vec((1u32..5, 0usize..4, any::<bool>(), any::<bool>()), 1..50),
        flood: bool,
    ) {
        let mut vtep = Vtep::new();
        for (id, first) in [(1, 1), (2, 3)] {
            let mut network = network();
            network.flood = flood;
            network.forwarding_table.insert(mac(A), Location::Port(port(first)));
            network.forwarding_table.insert(mac(B), Location::Port(port(first + 1)));
            vtep.set_network(vni(id), network).unwrap();
        }
        let ports_of = |id: u32| if id == 1 { [port(1), port(2)] } else { [port(3), port(4)] };
        let destinations = [mac(A), mac(B), mac(C), MacAddr::BROADCAST];
        for (from, to, as_datagram, other) in frames {
            let id = if as_datagram { 1 + u32::from(other) } else { 1 + (from - 1) / 2 };
            let source = if as_datagram { mac(C) } else { mac(if from % 2 == 1 { A } else { B }) };
            let bytes = frame(source, destinations[to], b"payload");
            let wrapped = datagram(vni(id), &bytes);
            let verdict = if as_datagram {
                receive(&mut vtep, REMOTE_VTEP, &wrapped)
            } else {
                send(&mut vtep, port(from), &bytes)
            };
            match verdict {
                Verdict::Deliver { mut ports, .. } => prop_assert!(ports.all(|port| ports_of(id).contains(&port))),
                Verdict::Send { outer, .. } => prop_assert_eq!(outer.encapsulation, plain(id)),
                Verdict::Flood { mut ports, outer, .. } => {
                    prop_assert_eq!(outer.encapsulation, plain(id));
                    prop_assert!(ports.all(|to| to != port(from) && ports_of(id).contains(&to)));
                }
                Verdict::Reply(_) | Verdict::Drop(_) => {}
            }
        }
    }

    #[test]
    fn every_frame_is_counted_once(inputs in prop::collection::vec(any::<Vec<u8>>(), 1..20)) {
        let mut vtep = vtep();
        for bytes in &inputs {
            let _ = send(&mut vtep, port(1), bytes);
            let _ = send(&mut vtep, port(1), &frame(mac(A), mac(C), bytes));
            let _ = receive(&mut vtep, REMOTE_VTEP, bytes);
            let _ = receive(&mut vtep, REMOTE_VTEP, &datagram(vni(1), bytes));
        }
        let stats = vtep.stats();
        let drops: u64 = stats.drops().map(|(_, count)| count).sum();
        let all = stats.delivered + stats.sent + stats.flooded + stats.replied + drops;
        prop_assert_eq!(all, 4 * inputs.len() as u64);
    }
}

#[test]
fn each_flow_has_its_source_port() {
    let mut vtep = vtep();
    let mut port_of = |flow: u16, payload: u8| {
        let mut packet = vec![
            0x45,
            0,
            0,
            40,
            0,
            0,
            0,
            0,
            64,
            protocol::TCP,
            0,
            0,
            10,
            0,
            1,
            3,
            10,
            0,
            1,
            5,
        ];
        packet.extend(flow.to_be_bytes());
        packet.extend([0, 80, payload, payload]);
        let bytes = frame(mac(A), mac(C), &packet);
        let Verdict::Send {
            outer: OuterHeaders { source_port, .. },
            ..
        } = send(&mut vtep, port(1), &bytes)
        else {
            panic!()
        };
        source_port
    };
    let ports: std::collections::BTreeSet<u16> =
        (0..1000).map(|flow| port_of(40_000 + flow, 0)).collect();
    assert!(ports.len() > 900, "{} ports for 1000 flows", ports.len());
    assert_eq!(port_of(40_000, 1), port_of(40_000, 2));
}

fn vtep() -> Vtep {
    vtep_with(network())
}

fn arp_request(sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    arp(ArpOperation::Request, sender, mac(sender), target)
}
