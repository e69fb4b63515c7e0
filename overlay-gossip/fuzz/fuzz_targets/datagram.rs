#![no_main]
use libfuzzer_sys::fuzz_target;
use overlay_gossip::serf::Tags;
use overlay_gossip::wire::{Decoder, Envelope, Message};

fuzz_target!(|bytes: &[u8]| {
    let mut decoder = Decoder::default();
    let Ok(messages) = decoder.datagram(&Envelope::default(), bytes) else {
        return;
    };
    for message in messages.flatten() {
        let Ok(message) = Message::parse(message) else {
            continue;
        };
        if let Message::Alive(alive) = message {
            let _ = Tags::parse(alive.metadata.unwrap_or_default());
        }
        let encoded = message.to_vec();
        assert_eq!(Message::parse(&encoded), Ok(message));
    }
});
