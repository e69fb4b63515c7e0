//! A network for tests, and functions that build frames.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use overlay_core::offload::Offload;
use overlay_core::wire::{
    ArpOperation, ArpPacket, Checksum, Ecn, EtherType, EthernetHeader, Ipv4Header, Ipv6Header,
    TcpFlags, TcpHeader, VxlanHeader, protocol,
};
use overlay_core::{
    DropReason, Encapsulation, Location, MacAddr, Network, PortId, Verdict, Vni, Vtep,
};

pub const A: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 3); // on port 1
pub const B: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 4); // on port 2
pub const C: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 5); // on another node
pub const A6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 3);
pub const C6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 5);
pub const REMOTE_VTEP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));
pub const OTHER_VTEP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 3));

/// A and B on ports 1 and 2, C behind `REMOTE_VTEP`. `OTHER_VTEP` has no forwarding entry.
pub fn network() -> Network {
    let mut network = Network::default();
    network.vteps = [OTHER_VTEP].into();
    network.forwarding_table = [
        (mac(A), Location::Port(port(1))),
        (mac(B), Location::Port(port(2))),
        (mac(C), Location::Vtep(REMOTE_VTEP)),
    ]
    .into();
    network.neighbours = [
        (A.into(), mac(A)),
        (B.into(), mac(B)),
        (C.into(), mac(C)),
        (C6.into(), mac(C)),
    ]
    .into();
    network
}

pub fn vtep_with(network: Network) -> Vtep {
    let mut vtep = Vtep::new();
    vtep.set_network(vni(1), network).unwrap();
    vtep
}

/// A point in time, in seconds after the start of the test.
pub fn at(seconds: u64) -> Instant {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    *START + Duration::from_secs(seconds)
}

/// Sends a frame. It is leaked because the verdict borrows it.
pub fn send_at<'a>(vtep: &'a mut Vtep, now: Instant, port: PortId, frame: &[u8]) -> Verdict<'a> {
    vtep.handle_frame(now, port, Offload::NONE, frame.to_vec().leak())
}

pub fn send<'a>(vtep: &'a mut Vtep, port: PortId, frame: &[u8]) -> Verdict<'a> {
    send_at(vtep, at(0), port, frame)
}

pub fn receive_at<'a>(vtep: &'a mut Vtep, now: Instant, from: IpAddr, frame: &[u8]) -> Verdict<'a> {
    vtep.handle_datagram(now, from, Ecn::NotEct, datagram(vni(1), frame).leak())
}

pub fn receive<'a>(vtep: &'a mut Vtep, from: IpAddr, payload: &[u8]) -> Verdict<'a> {
    vtep.handle_datagram(at(0), from, Ecn::NotEct, payload.to_vec().leak())
}

/// A frame with EtherType IPv4 and any payload.
pub fn frame(source: MacAddr, destination: MacAddr, payload: &[u8]) -> Vec<u8> {
    framed(source, destination, EtherType::IPV4, payload)
}

pub fn framed(
    source: MacAddr,
    destination: MacAddr,
    ethertype: EtherType,
    payload: &[u8],
) -> Vec<u8> {
    let mut header = [0; EthernetHeader::LEN];
    EthernetHeader {
        destination,
        source,
        ethertype,
    }
    .emit(&mut header);
    [&header[..], payload].concat()
}

pub fn arp(
    operation: ArpOperation,
    sender_ip: Ipv4Addr,
    sender_mac: MacAddr,
    target: Ipv4Addr,
) -> Vec<u8> {
    let mut packet = [0; ArpPacket::LEN];
    ArpPacket {
        operation,
        sender_mac,
        sender_ip,
        target_mac: MacAddr::ZERO,
        target_ip: target,
    }
    .emit(&mut packet);
    framed(sender_mac, MacAddr::BROADCAST, EtherType::ARP, &packet)
}

pub fn ipv4(
    source: Ipv4Addr,
    destination: Ipv4Addr,
    protocol: u8,
    ttl: u8,
    payload: &[u8],
) -> Vec<u8> {
    let mut header = [0; Ipv4Header::LEN];
    Ipv4Header {
        traffic_class: 0,
        payload_len: payload.len() as u16,
        identification: 7,
        dont_fragment: true,
        more_fragments: false,
        fragment_offset: 0,
        ttl,
        protocol,
        source,
        destination,
    }
    .emit(&mut header);
    [&header[..], payload].concat()
}

pub fn ipv6(
    source: Ipv6Addr,
    destination: Ipv6Addr,
    next: u8,
    hops: u8,
    payload: &[u8],
) -> Vec<u8> {
    let mut header = [0; Ipv6Header::LEN];
    Ipv6Header {
        traffic_class: 0,
        flow_label: 0,
        payload_len: payload.len() as u16,
        next_header: next,
        hop_limit: hops,
        source,
        destination,
    }
    .emit(&mut header);
    [&header[..], payload].concat()
}

/// An ICMPv6 message with its checksum.
pub fn icmpv6(source: Ipv6Addr, destination: Ipv6Addr, message: &[u8]) -> Vec<u8> {
    let mut message = message.to_vec();
    let sum = Checksum::new()
        .add_pseudo_header(
            source.into(),
            destination.into(),
            protocol::ICMPV6,
            message.len() as u16,
        )
        .add_bytes(&message)
        .finish();
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    message
}

/// A neighbour solicitation for `target`.
pub fn solicitation(from: MacAddr, source: Ipv6Addr, target: Ipv6Addr) -> Vec<u8> {
    neighbour_message(135, from, source, target)
}

pub fn neighbour_message(kind: u8, from: MacAddr, source: Ipv6Addr, target: Ipv6Addr) -> Vec<u8> {
    let destination = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 5);
    let mut message = vec![kind, 0, 0, 0, 0, 0, 0, 0];
    message.extend(target.octets());
    let packet = ipv6(
        source,
        destination,
        protocol::ICMPV6,
        255,
        &icmpv6(source, destination, &message),
    );
    framed(
        from,
        MacAddr::new([0x33, 0x33, 0xff, 0, 0, 5]),
        EtherType::IPV6,
        &packet,
    )
}

/// A UDP packet to a multicast address, in a frame.
pub fn multicast(from: MacAddr, source: IpAddr, group: IpAddr, payload: &[u8]) -> Vec<u8> {
    match (source, group) {
        (IpAddr::V4(source), IpAddr::V4(group)) => framed(
            from,
            group_mac(group.into()),
            EtherType::IPV4,
            &ipv4(source, group, 17, 64, &udp(payload)),
        ),
        (IpAddr::V6(source), IpAddr::V6(group)) => framed(
            from,
            group_mac(group.into()),
            EtherType::IPV6,
            &ipv6(source, group, 17, 64, &udp(payload)),
        ),
        _ => panic!("addresses of two IP versions"),
    }
}

pub fn udp(payload: &[u8]) -> Vec<u8> {
    [
        &[0x9c, 0x40, 0, 53][..],
        &(payload.len() as u16 + 8).to_be_bytes(),
        &[0, 0],
        payload,
    ]
    .concat()
}

pub fn group_mac(group: IpAddr) -> MacAddr {
    match group {
        IpAddr::V4(group) => {
            let [_, b, c, d] = group.octets();
            MacAddr::new([1, 0, 0x5e, b & 0x7f, c, d])
        }
        IpAddr::V6(group) => {
            let [.., a, b, c, d] = group.octets();
            MacAddr::new([0x33, 0x33, a, b, c, d])
        }
    }
}

/// An IGMP membership report (version 2).
pub fn igmp_report(from: MacAddr, source: Ipv4Addr, group: Ipv4Addr) -> Vec<u8> {
    let mut message = [&[0x16, 0, 0, 0][..], &group.octets()].concat();
    let sum = Checksum::new().add_bytes(&message).finish();
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    framed(
        from,
        group_mac(group.into()),
        EtherType::IPV4,
        &ipv4(source, group, protocol::IGMP, 1, &message),
    )
}

/// An MLD membership report (version 1), behind a hop-by-hop option.
pub fn mld_report(from: MacAddr, source: Ipv6Addr, group: Ipv6Addr) -> Vec<u8> {
    let options = [protocol::ICMPV6, 0, 5, 2, 0, 0, 1, 0];
    let message = icmpv6(
        source,
        group,
        &[&[131, 0, 0, 0, 0, 0, 0, 0][..], &group.octets()].concat(),
    );
    let payload = [&options[..], &message].concat();
    framed(
        from,
        group_mac(group.into()),
        EtherType::IPV6,
        &ipv6(source, group, 0, 1, &payload),
    )
}

/// An IP packet with a `SYN` that has the option "maximum segment size".
pub fn syn(source: IpAddr, destination: IpAddr, mss: u16) -> Vec<u8> {
    let mut segment = vec![0; TcpHeader::LEN];
    let header = TcpHeader {
        source_port: 40_000,
        destination_port: 80,
        sequence: 1,
        acknowledgement: 0,
        flags: TcpFlags::SYN,
        window: 65_535,
        checksum: 0,
        urgent: 0,
        options_len: 4,
    };
    header.emit(segment.first_chunk_mut().unwrap());
    segment.extend([2, 4]);
    segment.extend(mss.to_be_bytes());
    let sum = Checksum::new()
        .add_pseudo_header(source, destination, protocol::TCP, segment.len() as u16)
        .add_bytes(&segment)
        .finish();
    segment[16..18].copy_from_slice(&sum.to_be_bytes());
    match (source, destination) {
        (IpAddr::V4(source), IpAddr::V4(destination)) => {
            ipv4(source, destination, protocol::TCP, 64, &segment)
        }
        (IpAddr::V6(source), IpAddr::V6(destination)) => {
            ipv6(source, destination, protocol::TCP, 64, &segment)
        }
        _ => panic!("addresses of two IP versions"),
    }
}

pub fn datagram(vni: Vni, frame: &[u8]) -> Vec<u8> {
    [&VxlanHeader { vni }.to_bytes()[..], frame].concat()
}

pub fn plain(id: u32) -> Encapsulation {
    Encapsulation::Vxlan(VxlanHeader { vni: vni(id) })
}

pub fn delivered(verdict: Verdict<'_>) -> Option<(Vec<PortId>, Vec<u8>)> {
    if let Verdict::Deliver { ports, frame } = verdict {
        Some((ports.collect(), frame.to_vec()))
    } else {
        None
    }
}

/// The ports and VTEPs that get a frame.
pub fn receivers(verdict: Verdict<'_>) -> (Vec<PortId>, Vec<IpAddr>) {
    match verdict {
        Verdict::Deliver { ports, .. } => (ports.collect(), vec![]),
        Verdict::Send { outer, .. } => (vec![], outer.vteps.to_vec()),
        Verdict::Flood { ports, outer, .. } => (ports.collect(), outer.vteps.to_vec()),
        Verdict::Reply(_) | Verdict::Drop(_) => (vec![], vec![]),
    }
}

pub fn dropped(verdict: Verdict<'_>) -> Option<DropReason> {
    if let Verdict::Drop(reason) = verdict {
        Some(reason)
    } else {
        None
    }
}

pub fn mac(addr: Ipv4Addr) -> MacAddr {
    MacAddr::from_ipv4(addr)
}

pub fn port(id: u32) -> PortId {
    PortId::new(id)
}

pub fn vni(id: u32) -> Vni {
    Vni::new(id).unwrap()
}

/// A pseudorandom number generator (SplitMix64).
pub struct Random(pub u64);

impl Random {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    pub fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound.max(1) as u64) as usize
    }
}
