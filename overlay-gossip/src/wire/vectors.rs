//! Captured messages are parsed and encoded to the same bytes.

use bytes::Bytes;
use rand::SeedableRng;

#[path = "../../tests/vectors/mod.rs"]
mod files;

use self::files::Vector;

use super::keyring::Keyring;
use super::message::Message;
use super::packet::{self, Envelope};
use super::stream::StreamMessage;
use super::{Decoder, decoder, decompress, lzw, tag};
use crate::Key;

#[test]
fn plain_datagrams_are_encoded_to_the_same_bytes() {
    let mut seen = 0;
    for vector in Vector::all() {
        let Vector { name, payload } = &vector;
        if !name.starts_with("plain-") || vector.is_stream() {
            continue;
        }

        let (crc, body) = match &**payload {
            [tag::CRC, _, _, _, _, rest @ ..] => (true, rest),
            all => (false, all),
        };

        let mut decoder = Decoder::default();
        let envelope = Envelope::default();
        let messages = decoder.datagram(&envelope, payload).unwrap();
        let leaves: Vec<Bytes> = messages
            .map(|m| Bytes::copy_from_slice(m.unwrap()))
            .collect();

        let written: Vec<Bytes> = leaves
            .iter()
            .map(|leaf| Message::parse(leaf).unwrap().to_vec().into())
            .collect();
        assert_eq!(written, leaves, "{name}");

        let message = packet::compound(&written);
        assert_eq!(&*message, body, "{name}");
        let mut rng = rand::rngs::StdRng::seed_from_u64(0);
        assert_eq!(&*envelope.wrap(&message, crc, &mut rng), payload, "{name}");
        seen += 1;
    }

    assert_eq!(seen, 16);
}

#[test]
fn plain_streams_are_encoded_to_the_same_bytes() {
    for vector in Vector::all() {
        let Vector { name, payload } = &vector;
        if !vector.is_stream() || vector.key().is_some() {
            continue;
        }

        let mut envelope = Envelope::new(&[], vector.label());
        let plain = envelope.unwrap_stream(payload, true, 1 << 20).unwrap();
        let StreamMessage::PushPull(state) = StreamMessage::parse(&plain, 100).unwrap() else {
            panic!("{name}")
        };
        assert_eq!(state.to_vec(), plain, "{name}");

        envelope.compress = name.starts_with("comp");
        let mut rng = rand::rngs::StdRng::seed_from_u64(0);
        assert_eq!(
            &*envelope.wrap_stream(&plain, true, &mut rng),
            payload,
            "{name}"
        );
    }
}

#[test]
fn encrypted_datagrams_are_encrypted_to_the_same_bytes() {
    for vector in Vector::all() {
        let Vector { name, payload } = &vector;
        if !name.starts_with("enc-") || vector.is_stream() {
            continue;
        }

        let ring = Keyring::new(&[Key::new(vector.key().unwrap()).unwrap()]).unwrap();
        let plain = ring.open(payload, &[]).unwrap();
        let nonce = <[u8; 12]>::try_from(&payload[1..13]).unwrap();
        assert_eq!(ring.seal_with(&plain, &[], nonce), *payload, "{name}");
    }
}

#[test]
fn compressed_messages_are_compressed_to_the_same_bytes() {
    for Vector { name, payload } in Vector::all() {
        if !name.starts_with("comp-0") {
            continue;
        }

        let body = payload
            .strip_prefix(&[tag::CRC])
            .map_or(&*payload, |rest| &rest[4..]);
        let plain = decompress(decoder::compressed_content(&body[1..]).unwrap(), 1 << 20).unwrap();
        assert_eq!(packet::compress_message(&plain).unwrap(), body, "{name}");
        assert!(decompress(&lzw::compress(&plain).unwrap(), plain.len() - 1).is_err());
    }
}

#[test]
fn the_new_messagepack_format_and_unknown_keys_are_accepted() {
    let modern = b"\x00\x83\xd9\x04Node\xc4\x02n1\xa3New\x92\x01\x81\xa1x\xcb\x00\x00\x00\x00\x00\x00\x00\x00\xa5SeqNo\xd1\x01\x00";
    let Message::Ping(ping) = Message::parse(modern).unwrap() else {
        panic!()
    };
    assert_eq!((ping.node, ping.seq), ("n1", 256));
}
