//! Decoding datagrams does not allocate memory once the buffers have grown.

use overlay_gossip::Key;
use overlay_gossip::wire::{Decoder, Envelope, Message};

use crate::allocator::count_allocations;
use crate::vectors::Vector;

#[test]
fn decoding_a_datagram_does_not_allocate() {
    let mut datagrams = Vector::all();
    datagrams.retain(|vector| !vector.is_stream());
    assert_eq!(datagrams.len(), 25);

    for vector in datagrams {
        let key = vector.key().map(|key| Key::new(key).unwrap());
        let envelope = Envelope::new(key.as_slice(), vector.label());
        let mut decoder = Decoder::default();
        decode(&mut decoder, &envelope, &vector.payload);

        let allocations = count_allocations(|| decode(&mut decoder, &envelope, &vector.payload));
        assert_eq!(allocations, 0, "{}", vector.name);
    }
}

fn decode(decoder: &mut Decoder, envelope: &Envelope, payload: &[u8]) {
    let mut messages = 0;
    for message in decoder.datagram(envelope, payload).unwrap() {
        std::hint::black_box(Message::parse(message.unwrap()).unwrap());
        messages += 1;
    }
    assert!(messages > 0);
}
