//! Measures how many messages per second are decoded and encoded: `cargo bench -p overlay-gossip
//! --bench codec [-- --json]`.
#![allow(
    clippy::print_stdout,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a benchmark"
)]
#![expect(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

#[path = "../tests/vectors/mod.rs"]
mod vectors;

use std::hint::black_box;
use std::time::{Duration, Instant};

use overlay_gossip::Key;
use overlay_gossip::wire::{Decoder, Envelope, Message};
use vectors::Vector;

/// Packets per second.
struct Rate {
    name: &'static str,
    min: f64,
    median: f64,
    max: f64,
}

fn main() {
    let mut rates = Vec::new();
    for (name, vector) in [
        ("decode/ping", "plain-04-ping"),
        ("decode/ack", "plain-05-ackResp"),
        (
            "decode/compound_of_4",
            "plain-07-compound_alive_alive_alive_user-join_crc",
        ),
        (
            "decode/compressed_compound_of_2",
            "comp-01-compress_compound_alive_alive_crc",
        ),
        (
            "decode/sealed_compound_of_2",
            "enc-09-compound_alive_user-join_crc",
        ),
    ] {
        let vector = Vector::load(vector);
        let key = vector.key().map(|key| Key::new(key).unwrap());
        let envelope = Envelope::new(key.as_slice(), "");
        let mut decoder = Decoder::default();
        rates.push(measure(name, || {
            for message in decoder
                .datagram(&envelope, black_box(&vector.payload))
                .unwrap()
            {
                let _ = black_box(Message::parse(message.unwrap()));
            }
        }));
    }

    let ping = Vector::load("plain-04-ping").payload;
    let message = Message::parse(&ping).unwrap();
    let mut out = Vec::with_capacity(256);
    rates.push(measure("encode/ping", || {
        out.clear();
        black_box(&message).emit(&mut out);
        black_box(&out);
    }));

    if std::env::args().any(|arg| arg == "--json") {
        let rows: Vec<_> = rates
            .iter()
            .map(|Rate { name, min, median, max }| {
                serde_json::json!({ "what": name, "median": median, "min": min, "max": max, "unit": "packets/s" })
            })
            .collect();
        println!(
            "{}",
            serde_json::json!({ "benchmark": "gossip-codec", "rounds": 5, "rows": rows })
        );
        return;
    }

    for Rate {
        name,
        min,
        median,
        max,
    } in rates
    {
        println!(
            "{name:<36} {:>6.2} M/s ({:.2} to {:.2} in 5 rounds)",
            median / 1e6,
            min / 1e6,
            max / 1e6
        );
    }
}

fn measure(name: &'static str, mut work: impl FnMut()) -> Rate {
    let mut rates = [0.0; 5];
    for rate in &mut rates {
        let start = Instant::now();
        let mut count = 0.0;
        while start.elapsed() < Duration::from_millis(100) {
            for _ in 0..1000 {
                work();
            }
            count += 1000.0;
        }
        *rate = count / start.elapsed().as_secs_f64();
    }

    rates.sort_by(f64::total_cmp);
    let [min, _, median, _, max] = rates;
    Rate {
        name,
        min,
        median,
        max,
    }
}
