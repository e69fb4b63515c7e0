//! Address translation and MSS clamping.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    missing_docs,
    reason = "tests"
)]

mod frames;

use std::net::IpAddr;

use frames::{ChecksumField, Frame, Transport, addresses, frame, udp};
use overlay_core::offload::Offload;
use overlay_core::rewrite::{
    TranslateError, Translation, clamp_mss, translate, translate_icmp_error,
};
use overlay_core::wire::{
    Checksum, EthernetHeader, IpVersion, Layout, TcpFlags, TcpSegment, protocol,
};
use proptest::prelude::*;

proptest! {
    #[test]
    fn a_translated_frame_equals_one_built_with_the_new_addresses(
        before in frame(0usize..200), target in target(), which in 0u8..16, sum in 0u8..3,
    ) {
        let checksum = [ChecksumField::Complete, ChecksumField::Partial, ChecksumField::Zero][usize::from(sum)];
        prop_assume!(checksum != ChecksumField::Zero || !before.is_tcp());
        let before = Frame { checksum, ..before };
        let (change, after) = changed(&before, target, which);
        let offload = offload(&before);
        let mut bytes = before.bytes();
        match translate(&mut bytes, &change, offload) {
            Ok(()) => prop_assert_eq!(&bytes, &after.bytes()),
            Err(error) => {
                let is_family = matches!(error, TranslateError::IpVersion { .. });
                prop_assert!(is_family && target.source.is_ipv4() != before.source.is_ipv4());
                prop_assert_eq!(bytes, before.bytes());
                return Ok(());
            }
        }
        let back = Translation {
            source_addr: change.source_addr.map(|_| before.source),
            source_port: change.source_port.map(|_| before.ports.0),
            destination_addr: change.destination_addr.map(|_| before.destination),
            destination_port: change.destination_port.map(|_| before.ports.1),
        };
        prop_assert_eq!(translate(&mut bytes, &back, offload), Ok(()));
        prop_assert_eq!(bytes, before.bytes());
    }

    #[test]
    fn a_translated_quote_equals_one_built_with_the_new_addresses(
        before in frame(0usize..60), target in target(), which in 0u8..16, words in 4usize..40,
    ) {
        prop_assume!(target.source.is_ipv4() == before.source.is_ipv4());
        let (change, after) = changed(&before, target, which);
        let mut bytes = icmp_error(&before, words * 2);
        prop_assert_eq!(translate_icmp_error(&mut bytes, &change), Ok(()));
        prop_assert_eq!(bytes, icmp_error(&after, words * 2));
    }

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
    fn damaged_frames_never_panic(
        before in frame(0usize..60), quoting: bool, target in target(), cutoff in 0usize..300,
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
    ) {
        let mut bytes = if quoting { icmp_error(&before, 64) } else { before.bytes() };
        for (at, value) in damage {
            let at = at.index(bytes.len());
            bytes[at] = value;
        }
        bytes.truncate(cutoff);
        let (change, _) = changed(&before, target, 15);
        let original = bytes.clone();
        if translate(&mut bytes, &change, Offload::NONE).is_err() {
            prop_assert_eq!(&bytes, &original);
        }
        bytes.clone_from(&original);
        if translate_icmp_error(&mut bytes, &change).is_err() {
            prop_assert_eq!(&bytes, &original);
        }
        let _ = clamp_mss(&mut bytes, 500, Offload::NONE);
    }
}

#[test]
fn sctp_and_unknown_protocols_are_refused() {
    for other in [protocol::SCTP, 33] {
        let mut bytes = with_protocol(&udp(40), other);
        let before = bytes.clone();
        let refused = translate(
            &mut bytes,
            &Translation::destination("10.0.0.9:53".parse().unwrap()),
            Offload::NONE,
        );
        assert_eq!(
            refused,
            Err(TranslateError::UnsupportedProtocol { protocol: other })
        );
        assert_eq!(bytes, before);
    }
}

#[test]
fn icmp_and_later_fragments_have_no_ports() {
    let translation = Translation::destination("10.0.0.9:53".parse().unwrap());
    let mut ping = with_protocol(&udp(40), protocol::ICMP);
    let refused = translate(&mut ping, &translation, Offload::NONE);
    assert_eq!(
        refused,
        Err(TranslateError::NoPorts {
            protocol: protocol::ICMP
        })
    );
    let address_only = Translation {
        destination_port: None,
        ..translation
    };
    assert_eq!(translate(&mut ping, &address_only, Offload::NONE), Ok(()));
    assert_eq!(ping[30..34], [10, 0, 0, 9]);
    assert!(
        Layout::parse(&ping).is_ok(),
        "the header checksum is correct"
    );

    let mut later = Frame {
        fragment_offset: 5,
        ..udp(40)
    }
    .bytes();
    let payload = later[34..].to_vec();
    let refused = translate(&mut later, &translation, Offload::NONE);
    assert_eq!(
        refused,
        Err(TranslateError::NoPorts {
            protocol: protocol::UDP
        })
    );
    assert_eq!(translate(&mut later, &address_only, Offload::NONE), Ok(()));
    assert_eq!(later[34..], payload, "it has no checksum");
}

#[test]
fn an_address_of_the_other_ip_version_is_refused() {
    let addr: IpAddr = "fd00::9".parse().unwrap();
    let translation = Translation {
        source_addr: Some(addr),
        ..Translation::default()
    };
    let refused = translate(&mut udp(40).bytes(), &translation, Offload::NONE);
    assert_eq!(
        refused,
        Err(TranslateError::IpVersion {
            addr,
            version: IpVersion::V4
        })
    );
}

#[test]
fn only_icmp_errors_quote_a_packet() {
    let refused =
        |bytes: &mut [u8]| translate_icmp_error(bytes, &Translation::default()).unwrap_err();
    assert_eq!(
        refused(&mut udp(40).bytes()),
        TranslateError::UnsupportedProtocol {
            protocol: protocol::UDP
        }
    );
    let mut ping = with_protocol(&udp(40), protocol::ICMP);
    ping[34] = 8;
    assert_eq!(
        refused(&mut ping),
        TranslateError::NotIcmpError { icmp_type: 8 }
    );
    ping[34] = 3;
    assert_eq!(
        refused(&mut ping),
        TranslateError::DamagedQuote,
        "the quoted bytes are not a packet"
    );
}

#[test]
fn a_reversed_translation_exchanges_source_and_destination() {
    let [a, b] = ["10.0.0.7:80", "10.0.0.9:4000"].map(|addr| addr.parse().unwrap());
    assert_eq!(
        Translation::destination(a).reversed(),
        Translation::source(a)
    );
    assert_ne!(Translation::destination(a), Translation::destination(b));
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

/// The addresses and ports after a translation.
#[derive(Clone, Copy, Debug)]
struct Target {
    source: IpAddr,
    destination: IpAddr,
    source_port: u16,
    destination_port: u16,
}

fn target() -> impl Strategy<Value = Target> {
    (addresses(), any::<u16>(), any::<u16>()).prop_map(
        |((source, destination), source_port, destination_port)| Target {
            source,
            destination,
            source_port,
            destination_port,
        },
    )
}

/// The selected part of a translation, and the frame that it leads to.
fn changed(before: &Frame, target: Target, which: u8) -> (Translation, Frame) {
    let chosen = |bit: u8| which & 1 << bit != 0;
    let change = Translation {
        source_addr: chosen(0).then_some(target.source),
        destination_addr: chosen(1).then_some(target.destination),
        source_port: chosen(2).then_some(target.source_port),
        destination_port: chosen(3).then_some(target.destination_port),
    };
    if which & 3 != 0 && target.source.is_ipv4() != before.source.is_ipv4() {
        return (change, before.clone());
    }
    let after = Frame {
        source: change.source_addr.unwrap_or(before.source),
        destination: change.destination_addr.unwrap_or(before.destination),
        ports: (
            change.source_port.unwrap_or(before.ports.0),
            change.destination_port.unwrap_or(before.ports.1),
        ),
        ..before.clone()
    };
    (change, after)
}

fn offload(frame: &Frame) -> Offload {
    let checksum = (frame.checksum == ChecksumField::Partial).then(|| frame.partial());
    Offload {
        checksum,
        segmentation: None,
    }
}

/// An ICMP error "time exceeded" about a packet.
fn icmp_error(about: &Frame, quoted: usize) -> Vec<u8> {
    let packet = about.bytes()[EthernetHeader::LEN..].to_vec();
    let ip_len = about.transport() - EthernetHeader::LEN;
    let quote = &packet[..packet.len().min(ip_len + quoted)];
    let is_v4 = about.source.is_ipv4();
    let (kind, protocol) = if is_v4 {
        (11, protocol::ICMP)
    } else {
        (3, protocol::ICMPV6)
    };
    let mut message = [&[kind, 0, 0, 0, 0, 0, 0, 0], quote].concat();
    let (source, destination): (IpAddr, IpAddr) = if is_v4 {
        ([192, 0, 2, 1].into(), [10, 0, 0, 2].into())
    } else {
        ("2001:db8::1".parse().unwrap(), "fd00::2".parse().unwrap())
    };
    let sum = Checksum::new().add_bytes(&message);
    let pseudo =
        Checksum::new().add_pseudo_header(source, destination, protocol, message.len() as u16);
    let sum = if is_v4 { sum } else { sum.add_sum(pseudo) };
    message[2..4].copy_from_slice(&sum.finish().to_be_bytes());
    // Built as a UDP datagram, whose protocol is then changed.
    let carrier = Frame {
        source,
        destination,
        transport: Transport::Udp,
        payload: message[8..].to_vec(),
        ..about.clone()
    };
    let mut bytes = with_protocol(&carrier, protocol);
    bytes[carrier.transport()..].copy_from_slice(&message);
    bytes
}

fn with_protocol(frame: &Frame, protocol: u8) -> Vec<u8> {
    let mut bytes = frame.bytes();
    let network = EthernetHeader::LEN;
    if frame.source.is_ipv4() {
        bytes[network + 9] = protocol;
        bytes[network + 10..network + 12].fill(0);
        let sum = Checksum::new()
            .add_bytes(&bytes[network..network + 20])
            .finish();
        bytes[network + 10..network + 12].copy_from_slice(&sum.to_be_bytes());
    } else {
        bytes[network + 6] = protocol;
    }
    bytes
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
