use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use overlay_core::offload::{Offload, PartialChecksum};
use overlay_core::wire::{ArpOperation, EtherType, protocol};
use overlay_core::{DropReason, Verdict, Vtep};

use crate::support::*;

const OTHERS: [Ipv4Addr; 3] = [B, C, Ipv4Addr::new(10, 0, 9, 9)];

#[test]
fn a_port_uses_only_its_allowed_source_addresses() {
    let mut vtep = vtep_with_source_guard();
    let udp = udp(b"hi");
    assert!(passes(&mut vtep, &packet_from(A.into(), &udp)));
    assert!(passes(&mut vtep, &packet_from(A6.into(), &udp)));
    for other in OTHERS {
        assert!(
            !passes(&mut vtep, &packet_from(other.into(), &udp)),
            "{other}"
        );
    }
    assert!(!passes(&mut vtep, &packet_from(C6.into(), &udp)));
    assert_eq!(vtep.stats().dropped(DropReason::SpoofedIp), 4);
}

#[test]
fn a_partial_checksum_cannot_overwrite_a_header() {
    let mut vtep = vtep_with_source_guard();
    for (source, udp_checksum) in [(A.into(), 40), (A6.into(), 60)] {
        for start in 0..=udp_checksum {
            let offload = Offload {
                checksum: Some(PartialChecksum { start, offset: 0 }),
                ..Offload::NONE
            };
            let mut frame = packet_from(source, &udp(b"hi"));

            let verdict = vtep.handle_frame(at(0), port(1), offload, &mut frame);
            let expected = (start < udp_checksum).then_some(DropReason::Malformed);
            assert_eq!(dropped(verdict), expected, "{source}, {start}");
        }
    }
}

#[test]
fn a_port_that_is_not_listed_uses_any_address() {
    let mut vtep = vtep_with_source_guard();
    let bytes = framed(
        mac(B),
        mac(C),
        EtherType::IPV4,
        &ipv4(OTHERS[2], C, 17, 64, &udp(b"hi")),
    );
    assert!(matches!(
        send(&mut vtep, port(2), &bytes),
        Verdict::Send { .. }
    ));
}

#[test]
fn a_router_uses_any_address_except_those_of_other_endpoints() {
    let mut network = network();
    network.allowed_sources = [(port(1), [A.into()].into())].into();
    network.routers = [port(1)].into();
    let mut vtep = vtep_with(network);
    let udp = udp(b"hi");

    let unassigned: [IpAddr; 2] = [OTHERS[2].into(), "fd99::1".parse().unwrap()];
    for source in [A.into()].into_iter().chain(unassigned) {
        assert!(passes(&mut vtep, &packet_from(source, &udp)), "{source}");
    }
    for source in [B.into(), C.into(), C6.into(), B.to_ipv6_mapped().into()] {
        assert!(!passes(&mut vtep, &packet_from(source, &udp)), "{source}");
    }
}

#[test]
fn a_port_cannot_be_confined_without_allowed_sources() {
    let mut network = network();
    network.confined = [port(1)].into();
    let error = Vtep::new()
        .set_network(vni(1), network.clone())
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "port 1 is confined, but has no entry in `allowed_sources`"
    );

    network.allowed_sources = [(port(1), [A.into()].into())].into();
    assert_eq!(Vtep::new().set_network(vni(1), network), Ok(()));
}

#[test]
fn arp_packets_need_an_allowed_sender_address() {
    let mut vtep = vtep_with_source_guard();
    for operation in [ArpOperation::Request, ArpOperation::Reply] {
        assert!(
            !passes(&mut vtep, &arp(operation, B, mac(A), C)),
            "{operation:?}"
        );
    }
    assert!(passes(&mut vtep, &arp(ArpOperation::Request, A, mac(A), C)));
    let probe = arp(ArpOperation::Request, Ipv4Addr::UNSPECIFIED, mac(A), C);
    assert!(
        matches!(send(&mut vtep, port(1), &probe), Verdict::Reply(_)),
        "a probe gets a reply if the address is in use"
    );
}

#[test]
fn neighbour_discovery_needs_allowed_addresses() {
    let (mut vtep, unspecified) = (vtep_with_source_guard(), Ipv6Addr::UNSPECIFIED);
    let spoofed = |vtep: &mut Vtep, kind, source, target| {
        let bytes = neighbour_message(kind, mac(A), source, target);
        dropped(send(vtep, port(1), &bytes)) == Some(DropReason::SpoofedIp)
    };
    assert!(!spoofed(&mut vtep, 136, A6, A6));
    assert!(
        spoofed(&mut vtep, 136, A6, C6),
        "advertisement for another address"
    );
    assert!(
        spoofed(&mut vtep, 136, C6, A6),
        "advertisement from another address"
    );
    assert!(!spoofed(&mut vtep, 135, A6, C6), "solicitation");
    assert!(
        spoofed(&mut vtep, 135, C6, A6),
        "solicitation from another address"
    );
    assert!(
        !spoofed(&mut vtep, 135, unspecified, A6),
        "duplicate address detection"
    );
    assert!(
        spoofed(&mut vtep, 135, unspecified, C6),
        "duplicate address detection for another address"
    );
    assert!(spoofed(&mut vtep, 134, A6, A6), "router advertisement");
    assert!(spoofed(&mut vtep, 137, A6, A6), "redirect");
}

#[test]
fn extension_headers_do_not_hide_a_spoofed_advertisement() {
    let mut vtep = vtep_with_source_guard();
    let destination = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
    let mut message = vec![136, 0, 0, 0, 0, 0, 0, 0];
    message.extend(C6.octets());
    let message = icmpv6(A6, destination, &message);
    for options in [0u8, 43, 60] {
        let hidden = [&[protocol::ICMPV6, 0, 1, 4, 0, 0, 0, 0][..], &message].concat();
        let bytes = framed(
            mac(A),
            mac(C),
            EtherType::IPV6,
            &ipv6(A6, destination, options, 255, &hidden),
        );
        assert!(!passes(&mut vtep, &bytes), "behind header {options}");
    }
}

#[test]
fn packets_that_need_no_source_address_are_forwarded() {
    let (mut vtep, unspecified) = (vtep_with_source_guard(), Ipv4Addr::UNSPECIFIED);
    let dhcp = [&[0, 68, 0, 67, 0, 8, 0, 0][..]].concat();
    assert!(passes(&mut vtep, &packet_from(unspecified.into(), &dhcp)));
    assert!(!passes(
        &mut vtep,
        &packet_from(unspecified.into(), &udp(b"not DHCP"))
    ));
    assert!(passes(
        &mut vtep,
        &igmp_report(mac(A), unspecified, Ipv4Addr::new(239, 1, 1, 1))
    ));
    let group = Ipv6Addr::new(0xff15, 0, 0, 0, 0, 0, 0, 1);
    assert!(passes(
        &mut vtep,
        &mld_report(mac(A), Ipv6Addr::UNSPECIFIED, group)
    ));
    assert!(!passes(
        &mut vtep,
        &packet_from(Ipv6Addr::UNSPECIFIED.into(), &udp(b""))
    ));
}

#[test]
fn the_link_local_address_of_the_mac_address_is_allowed() {
    let mut vtep = vtep_with_source_guard();
    // 02:42:0a:00:01:03 and 02:42:0a:00:01:04
    let [own, other] = ["fe80::42:aff:fe00:103", "fe80::42:aff:fe00:104"]
        .map(|text| text.parse::<IpAddr>().unwrap());
    assert!(passes(&mut vtep, &packet_from(own, &udp(b""))));
    assert!(!passes(&mut vtep, &packet_from(other, &udp(b""))));
}

/// A UDP frame from A to C.
fn packet_from(source: IpAddr, payload: &[u8]) -> Vec<u8> {
    match source {
        IpAddr::V4(source) => framed(
            mac(A),
            mac(C),
            EtherType::IPV4,
            &ipv4(source, C, 17, 64, payload),
        ),
        IpAddr::V6(source) => framed(
            mac(A),
            mac(C),
            EtherType::IPV6,
            &ipv6(source, C6, 17, 64, payload),
        ),
    }
}

fn passes(vtep: &mut Vtep, frame: &[u8]) -> bool {
    let verdict = send(vtep, port(1), frame);
    assert!(!matches!(verdict, Verdict::Drop(DropReason::Malformed)));
    dropped(verdict) != Some(DropReason::SpoofedIp)
}

fn vtep_with_source_guard() -> Vtep {
    let guard = [(port(1), [A.into(), A6.into()].into())].into();
    let mut network = network();
    network.flood = true;
    network.allowed_sources = guard;
    vtep_with(network)
}

#[test]
fn an_empty_list_allows_no_ip_packet() {
    let guard = [(port(1), [].into())].into();
    let mut network = network();
    network.allowed_sources = guard;
    let mut vtep = vtep_with(network);
    assert!(!passes(&mut vtep, &packet_from(A.into(), &udp(b""))));
    assert!(!passes(
        &mut vtep,
        &arp(ArpOperation::Request, A, mac(A), C)
    ));
    let other = framed(
        mac(A),
        mac(C),
        EtherType::new(0x88b5),
        b"neither IP nor ARP",
    );
    assert!(passes(&mut vtep, &other));
}
