//! Captured messages and invalid bytes as input of a membership.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use overlay_gossip::*;
use proptest::prelude::*;

use crate::vectors::Vector;

const PEER: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::new(127, 0, 0, 12)), 7946);

/// A node with the keys, label and protocol versions of the cluster where the message was captured.
fn node_for(vector: &Vector) -> Membership {
    let name = if vector.name == "plain-04-ping" {
        "n1"
    } else {
        "watcher"
    };
    let mut config = Config::new(NodeName::new(name).unwrap(), Profile::Lan);
    if !vector.name.starts_with("ml060") {
        config.tuning_mut().versions = ProtocolVersions::SERF;
    }
    config.label = vector.label().into();
    config.keys = vector
        .key()
        .into_iter()
        .map(|key| Key::new(key).unwrap())
        .collect();
    Membership::new(config, Instant::now(), 1)
}

#[test]
fn all_captured_messages_are_accepted() {
    let vectors = Vector::all();
    assert_eq!(vectors.len(), 36);
    for vector in vectors {
        let Vector { name, payload } = &vector;
        let mut node = node_for(&vector);
        let now = Instant::now();
        let result = if vector.is_stream() {
            let mut scanner = FrameScanner::new(1 << 20);
            for len in 0..payload.len() {
                assert_eq!(
                    scanner.frame_len(&payload[..len]),
                    Ok(None),
                    "{name} at {len}"
                );
            }
            assert_eq!(
                scanner.frame_len(payload),
                Ok(Some(payload.len())),
                "{name}"
            );
            node.handle_input(
                now,
                Input::Request {
                    id: StreamId(1),
                    from: PEER,
                    payload,
                },
            )
        } else {
            node.handle_input(
                now,
                Input::Datagram {
                    from: PEER,
                    payload,
                },
            )
        };
        assert_eq!(result, Ok(()), "{name}");
        let stats = node.stats();
        assert_eq!(
            (stats.malformed, stats.undecryptable, stats.wrong_label),
            (0, 0, 0),
            "{name}"
        );
        if name.contains("alive") || vector.is_stream() {
            assert!(
                node.members().count() >= 2,
                "{name}: {:?}",
                node.members().collect::<Vec<_>>()
            );
        }
    }
}

#[test]
fn wrong_keys_wrong_labels_and_plain_text_are_rejected_and_counted() {
    let now = Instant::now();
    let mut encrypted = Vector::load("enc-01-compress_compound_alive_alive_crc");
    let mut node = node_for(&encrypted);
    let plain = Vector::load("plain-04-ping");
    let result = node.handle_input(
        now,
        Input::Datagram {
            from: PEER,
            payload: &plain.payload,
        },
    );
    assert_eq!(result, Err(InputError::Wire(WireError::Undecryptable)));
    assert_eq!(node.stats().undecryptable, 1);
    let labelled = Vector::load("ml060-label-2");
    let result = node.handle_input(
        now,
        Input::Datagram {
            from: PEER,
            payload: &labelled.payload,
        },
    );
    assert_eq!(result, Err(InputError::Wire(WireError::WrongLabel)));
    assert_eq!(node.stats().wrong_label, 1);
    encrypted.payload[40] ^= 1;
    let result = node.handle_input(
        now,
        Input::Datagram {
            from: PEER,
            payload: &encrypted.payload,
        },
    );
    assert_eq!(result, Err(InputError::Wire(WireError::Undecryptable)));
}

#[test]
fn messages_that_expand_too_much_are_rejected() {
    let mut node = node_for(&Vector::load("plain-04-ping"));
    // Compound messages nested 10,000 deep.
    let mut nested = vec![0x00];
    for _ in 0..10_000 {
        let Ok(len) = u16::try_from(nested.len()) else {
            break;
        };
        nested = [&[0x07, 1], &len.to_be_bytes()[..], &*nested].concat();
    }
    let result = node.handle_input(
        Instant::now(),
        Input::Datagram {
            from: PEER,
            payload: &nested,
        },
    );
    assert_eq!(result, Err(InputError::Wire(WireError::Limit)));
    // A megabyte of zeros in a few kilobytes.
    let zeros = weezl::encode::Encoder::new(weezl::BitOrder::Lsb, 8)
        .encode(&vec![0; 1 << 20])
        .unwrap();
    let len = u16::try_from(zeros.len()).unwrap().to_be_bytes();
    let compressed = [b"\x09\x82\xa4Algo\x00\xa3Buf\xda".as_slice(), &len, &*zeros].concat();
    let result = node.handle_input(
        Instant::now(),
        Input::Datagram {
            from: PEER,
            payload: &compressed,
        },
    );
    assert_eq!(result, Err(InputError::Wire(WireError::Limit)));
    // A stream that announces too many bytes.
    let result = FrameScanner::new(1 << 20).frame_len(&[0x0a, 0x7f, 0xff, 0xff, 0xff]);
    assert_eq!(result, Err(WireError::Limit));
}

#[test]
fn serf_queries_and_responses_are_ignored() {
    let now = Instant::now();
    let config = Config::new(NodeName::new("watcher").unwrap(), Profile::Lan);
    let mut node = Membership::with_serf(config, serf::Options::default(), now, 1);
    let from = "127.0.0.11:7946".parse().unwrap();

    // The sender is a member.
    let payload = &Vector::load("plain-07-compound_alive_alive_alive_user-join_crc").payload;
    node.handle_input(now, Input::Datagram { from, payload })
        .unwrap();
    while node.poll_output().is_some() {}
    let ignored_before = node.stats().ignored;

    for name in ["plain-12-user-query_crc", "plain-11-user-queryResponse"] {
        let payload = &Vector::load(name).payload;
        node.handle_input(now, Input::Datagram { from, payload })
            .unwrap();
    }

    assert!(node.poll_output().is_none());
    assert_eq!(node.stats().ignored, ignored_before + 2);
    assert_eq!(node.stats().malformed, 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn parsers_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let _ = serf::Tags::parse(&bytes);
        let _ = wire::Reader(&bytes).skip();
        let _ = wire::StreamMessage::parse(&bytes, 100);
    }

    #[test]
    fn random_bytes_do_not_cause_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..400), kind in 0u8..14) {
        for payload in [bytes.clone(), [&[kind], &*bytes].concat(), [&[7, 1, 1, 0, kind], &*bytes].concat()] {
            let mut node = node_for(&Vector { name: "plain".into(), payload: Vec::new() });
            let _ = node.handle_input(Instant::now(), Input::Datagram { from: PEER, payload: &payload });
            let _ = node.handle_input(Instant::now(), Input::Request { id: StreamId(1), from: PEER, payload: &payload });
            let _ = FrameScanner::new(1 << 16).frame_len(&payload);
        }
    }

    #[test]
    fn changed_captured_messages_do_not_cause_a_panic(vector in 0usize..36, at in any::<prop::sample::Index>(), byte: u8, len in any::<prop::sample::Index>()) {
        let mut vector = Vector::all().swap_remove(vector);
        let mut node = node_for(&vector);
        let payload = &mut vector.payload;
        let at = at.index(payload.len());
        payload[at] = byte;
        payload.truncate(len.index(payload.len()) + 1);
        let now = Instant::now();
        let _ = node.handle_input(now, Input::Datagram { from: PEER, payload });
        let _ = node.handle_input(now, Input::Request { id: StreamId(1), from: PEER, payload });
        node.handle_timeout(now + Duration::from_secs(5));
        while node.poll_output().is_some() {}
    }
}

/// It happens before the sender is authenticated.
#[test]
fn each_part_of_a_long_message_is_scanned_once() {
    let mut message = vec![0x00, 0xdd, 0x00, 0x10, 0x00, 0x00]; // a ping with 2²⁰ values
    message.resize(6 + (1 << 20), 0xc0);
    let mut scanner = FrameScanner::new(2 << 20);
    assert_eq!(scanner.frame_len(&message[..1 << 19]), Ok(None));
    message[6..1 << 19].fill(0xc1); // no value: a second scan would fail
    assert_eq!(scanner.frame_len(&message), Ok(Some(message.len())));
}
