//! The functions of the fuzz targets. This file is also the library of the package in `fuzz/`.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use overlay_core::offload::{
    self, Coalescer, MAX_HEADER_LEN, Offload, PushOutcome, SegmentChecksums, SuperFrame,
    VerifiedChecksum,
};
use overlay_core::rewrite::clamp_mss;
use overlay_core::wire::{
    ArpPacket, Ecn, EthernetFrame, EthernetHeader, FragmentationNeeded, Ipv4Header, Ipv4Packet,
    Ipv6Header, Ipv6Packet, Layout, NeighbourSolicitation, PacketTooBig, TcpSegment, UdpDatagram,
    VxlanPacket,
};
use overlay_core::{Learning, Location, MacAddr, Network, PortId, Verdict, Vni, Vtep};

/// Parses the data with all parsers, and checks that writing the headers returns the same bytes.
pub fn wire(data: &[u8]) {
    // At the positions of headers in a frame, so that one input reaches all parsers.
    for start in [0, EthernetHeader::LEN, 34, 54] {
        parse(&data[start.min(data.len())..]);
    }
}

fn parse(data: &[u8]) {
    if let Ok(packet) = VxlanPacket::parse(data) {
        let _ = EthernetFrame::parse(packet.frame);
    }
    if let Ok(frame) = EthernetFrame::parse(data) {
        let mut header = [0; EthernetHeader::LEN];
        frame.header.emit(&mut header);
        assert_eq!(header, data[..EthernetHeader::LEN]);
    }
    if let Ok(packet) = ArpPacket::parse(data) {
        let mut bytes = [0; ArpPacket::LEN];
        packet.emit(&mut bytes);
        assert_eq!(bytes, data[..ArpPacket::LEN]);
    }
    if let Ok(packet) = Ipv4Packet::parse(data) {
        assert_eq!(packet.payload.len(), usize::from(packet.header.payload_len));
        let _ = FragmentationNeeded::parse(&packet);
        let mut bytes = [0; Ipv4Header::LEN];
        packet.header.emit(&mut bytes);
        let again = [&bytes[..], packet.payload].concat();
        let again = Ipv4Packet::parse(&again).map(|packet| packet.header);
        assert!(again == Ok(packet.header) || packet.header.payload_len > Ipv4Header::MAX_PAYLOAD);
    }
    if let Ok(packet) = Ipv6Packet::parse(data) {
        let _ = (
            NeighbourSolicitation::parse(&packet),
            PacketTooBig::parse(&packet),
        );
        let mut bytes = [0; Ipv6Header::LEN];
        packet.header.emit(&mut bytes);
        assert_eq!(bytes, data[..Ipv6Header::LEN]);
    }
    let _ = UdpDatagram::parse(data);
    if let Ok(segment) = TcpSegment::parse(data) {
        assert!(segment.options().count() <= 40);
    }
    if let Ok(layout) = Layout::parse(data) {
        let order = [
            EthernetHeader::LEN,
            layout.transport,
            layout.payload,
            layout.end,
            data.len(),
        ];
        assert!(order.is_sorted(), "{layout:?}");
    }
}

/// Segments a frame. The input is an offload header and a frame.
pub fn segment(data: &[u8]) {
    let Some((header, frame)) = data.split_first_chunk() else {
        return;
    };
    let Ok(offload) = Offload::parse(header) else {
        return;
    };
    for checksums in [SegmentChecksums::Complete, SegmentChecksums::Partial] {
        let Ok(segments) = offload::segment(frame, offload, checksums) else {
            return;
        };
        let mut remaining = segments.clone();
        let mut headers = [0; MAX_HEADER_LEN];
        let mut ranges = Vec::new();
        while let Some(range) = remaining.next_into(&mut headers) {
            let segment = [&headers[..segments.header_len()], &frame[range.clone()]].concat();
            let last = ranges.len() + 1 == segments.count();
            assert_eq!(
                segment.len(),
                if last {
                    segments.last_len()
                } else {
                    segments.segment_len()
                }
            );
            if offload.segmentation.is_some() {
                Layout::parse(&segment).expect("a segment is a valid packet");
            }
            ranges.push(range);
        }
        assert_eq!(ranges.len(), segments.count());
        assert!(ranges.windows(2).all(|pair| pair[0].end == pair[1].start));
    }
}

/// Joins frames. The input is the kind of verification, then frames, each with its length in two
/// bytes.
pub fn coalesce(data: &[u8]) {
    let Some((verified, mut rest)) = data.split_first() else {
        return;
    };
    let verified = if verified & 1 == 0 {
        VerifiedChecksum::Inner
    } else {
        VerifiedChecksum::Outer
    };
    let mut coalescer = Coalescer::new(verified);
    let mut at = 1;
    while let Some(([a, b], behind)) = rest.split_first_chunk() {
        let len = usize::from(u16::from_be_bytes([*a, *b])).min(behind.len());
        at += 2;
        if coalescer.push(0, at, &behind[..len]) == PushOutcome::FlushFirst {
            check(coalescer.take().expect("frames were joined before"), data);
            assert_ne!(
                coalescer.push(0, at, &behind[..len]),
                PushOutcome::FlushFirst
            );
        }
        at += len;
        rest = &behind[len..];
    }
    if let Some(joined) = coalescer.take() {
        check(joined, data);
    }
    assert!(coalescer.is_empty());
}

/// Checks that the segments of a super-frame have the payloads that were joined.
fn check(joined: SuperFrame<'_>, data: &[u8]) {
    let payloads: Vec<&[u8]> = joined
        .payload
        .iter()
        .map(|range| &data[range.offset..range.offset + range.len])
        .collect();
    let frame = [joined.headers, &payloads.concat()].concat();
    if joined.offload.segmentation.is_none() {
        assert_eq!(payloads.len(), 1);
        return;
    }
    let mut segments = offload::segment(&frame, joined.offload, SegmentChecksums::Complete)
        .expect("a super-frame can be segmented");
    assert_eq!(segments.count(), payloads.len());
    let mut headers = [0; MAX_HEADER_LEN];
    for payload in payloads {
        let range = segments
            .next_into(&mut headers)
            .expect("one segment for each payload");
        assert_eq!(&frame[range], payload);
    }
}

/// Clamps the MSS of a frame. The input is a byte of options, the new MSS, and a frame.
pub fn rewrite(data: &[u8]) {
    let Some(([options, a, b], frame)) = data.split_first_chunk::<3>() else {
        return;
    };
    let offload = if options & 1 == 0 {
        Offload::NONE
    } else {
        let start = Layout::parse(frame).map_or(0, |layout| layout.transport);
        let checksum = u16::try_from(start).ok();
        let checksum = checksum.map(|start| offload::PartialChecksum { start, offset: 16 });
        Offload {
            checksum,
            ..Offload::NONE
        }
    };

    let mut changed = frame.to_vec();
    if !clamp_mss(&mut changed, u16::from_be_bytes([*a, *b]), offload) {
        assert_eq!(changed, frame);
    }
}

/// Opens the data as a datagram, then encrypts it as a frame, damages it and decrypts it.
#[cfg(feature = "seal")]
pub fn seal(data: &[u8]) {
    use overlay_core::seal::{Algorithm, KeyId, Seal, SealKey, Session};
    let (sender_addr, receiver_addr) = (IpAddr::from([192, 0, 2, 1]), IpAddr::from([192, 0, 2, 2]));
    let seal_at = |local| {
        let mut seal = Seal::new(local, Session::new(1));
        let key = SealKey::new(Algorithm::Aes128Gcm, &[7; 16]).expect("16 bytes");
        seal.set_keys(vni(1), KeyId::new(1), &[(KeyId::new(1), key)].into())
            .expect("a valid key");
        seal
    };
    let mut receiver = seal_at(receiver_addr);
    if receiver.open(sender_addr, &mut data.to_vec()).is_ok() {
        assert!(
            receiver.open(sender_addr, &mut data.to_vec()).is_err(),
            "a replay was accepted"
        );
    }

    let (mut sender, mut receiver) = (seal_at(sender_addr), seal_at(receiver_addr));
    let mut sealed = [&[0; Seal::HEADER_LEN][..], data, &[0; Seal::TAG_LEN]].concat();
    if sender.seal(vni(1), &mut sealed).is_err() {
        return;
    }
    assert!(Seal::is_encrypted(&sealed));
    let at = data
        .first()
        .map_or(0, |byte| usize::from(*byte) % sealed.len());
    let mut damaged = sealed.clone();
    damaged[at] ^= 1;
    assert!(
        receiver.open(sender_addr, &mut damaged).is_err(),
        "byte {at}"
    );
    let opened = receiver
        .open(sender_addr, &mut sealed)
        .expect("the datagram is not damaged");
    assert_eq!((opened.vni(), opened.frame()), (vni(1), data));
}

/// Passes frames and datagrams to a `Vtep`. The input is a sequence of kind (1 byte), length (2
/// bytes) and data.
pub fn vtep(data: &[u8]) {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    let mut vtep = vtep_with_all_options();
    let (mut rest, mut now, mut inputs) = (data, *START, 0);
    while let Some(([kind, a, b], behind)) = rest.split_first_chunk() {
        let len = usize::from(u16::from_be_bytes([*a, *b])).min(behind.len());
        let mut bytes = behind[..len].to_vec();
        rest = &behind[len..];
        inputs += 1;
        let from = IpAddr::from([192, 0, 2, kind >> 4]);
        let verdict = match kind & 7 {
            0..3 => vtep.handle_frame(
                now,
                PortId::new(u32::from(kind & 3)),
                Offload::NONE,
                &mut bytes,
            ),
            3 => {
                let (header, frame) = bytes.split_at_mut(len.min(Offload::LEN));
                let offload = header
                    .first_chunk()
                    .and_then(|header| Offload::parse(header).ok());
                vtep.handle_frame(now, PortId::new(1), offload.unwrap_or_default(), frame)
            }
            _ => vtep.handle_datagram(now, from, Ecn::from_traffic_class(*b), &mut bytes),
        };
        read(&verdict);
        now += Duration::from_secs(u64::from(*kind >> 3));
        vtep.handle_timeout(now);
    }
    let table_sizes = vtep.table_sizes(vni(1)).expect("the network exists");
    assert!(table_sizes.learned <= 8 && table_sizes.configured == 3);
    let stats = vtep.stats();
    let drops: u64 = stats.drops().map(|(_, count)| count).sum();
    assert_eq!(
        stats.delivered + stats.sent + stats.flooded + stats.replied + drops,
        inputs
    );
}

/// Has a network with all options and small limits.
fn vtep_with_all_options() -> Vtep {
    let mut vtep = Vtep::new();
    let [a, b, c] = [3, 4, 5].map(|last| Ipv4Addr::new(10, 0, 1, last));
    let mut learning = Learning::default();
    learning.max_entries = 8;
    let mut network = Network::default();
    network.vteps = [IpAddr::from([192, 0, 2, 3])].into();
    network.forwarding_table = [
        (MacAddr::from_ipv4(a), Location::Port(PortId::new(1))),
        (MacAddr::from_ipv4(b), Location::Port(PortId::new(2))),
        (
            MacAddr::from_ipv4(c),
            Location::Vtep(IpAddr::from([192, 0, 2, 2])),
        ),
    ]
    .into();
    network.neighbours = [
        (a.into(), MacAddr::from_ipv4(a)),
        (c.into(), MacAddr::from_ipv4(c)),
    ]
    .into();
    network.flood = true;
    network.mtu = Some(1280);
    network.learning = Some(learning);
    network.allowed_sources = [(PortId::new(1), [a.into()].into())].into();
    vtep.set_network(vni(1), network).expect("a valid network");
    vtep
}

/// Reads everything that a verdict borrows.
fn read(verdict: &Verdict<'_>) {
    let (ports, frame) = match verdict {
        Verdict::Deliver { ports, frame } => (ports.clone().count(), frame.len()),
        Verdict::Send { outer, frame } => (outer.vteps.len(), frame.len()),
        Verdict::Flood {
            ports,
            outer,
            frame,
        } => (ports.clone().count() + outer.vteps.len(), frame.len()),
        Verdict::Reply(reply) => (1, reply.frame().len()),
        Verdict::Drop(_) => return,
    };
    assert!(ports > 0 && frame >= EthernetHeader::LEN);
}

fn vni(id: u32) -> Vni {
    Vni::new(id).expect("24 bits")
}
