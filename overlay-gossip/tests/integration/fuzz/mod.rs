//! Invalid messages in any order, with clock changes: no panic, no endless loop, at most 1 MiB of
//! additional memory.

mod parsers;
mod steps;

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use test_harness::{replay_corpus, scaled};

use crate::allocator::measure_peak;
use crate::vectors::Vector;

#[test(slow)]
fn invalid_input_causes_no_panic_no_loop_and_no_memory_growth() {
    let mut messages: Vec<Vec<u8>> = Vector::all()
        .into_iter()
        .map(|vector| vector.payload)
        .collect();
    let mut rng = StdRng::seed_from_u64(0);
    messages.extend((0..12).map(|_| expanding_message(&mut rng)));

    for seed in 0..seeds() {
        let bytes = random_steps(seed, &messages);
        let start = Instant::now();
        let (max_outputs, growth) = measure_peak(|| steps::run(&bytes));

        assert!(
            growth <= MAX_GROWTH,
            "seed {seed}: {growth} additional bytes"
        );
        assert!(
            max_outputs <= 3000,
            "seed {seed}: {max_outputs} outputs after one step"
        );
        assert!(
            start.elapsed() < scaled(Duration::from_secs(5)),
            "seed {seed} takes too long"
        );
    }
}

#[test]
fn the_saved_corpus_causes_no_panic() {
    replay_corpus("overlay-gossip/fuzz/corpus/datagram", parsers::datagram);
    replay_corpus("overlay-gossip/fuzz/corpus/stream", parsers::stream);
    replay_corpus("overlay-gossip/fuzz/corpus/membership", |bytes| {
        steps::run(bytes);
    });
}

fn seeds() -> u64 {
    std::env::var("GOSSIP_FUZZ_SEEDS").map_or(300, |seeds| seeds.parse().unwrap())
}

/// Mostly captured messages with some changed bytes, and some random bytes.
fn random_steps(seed: u64, messages: &[Vec<u8>]) -> Vec<u8> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut steps = Vec::new();
    for _ in 0..rng.random_range(1..150) {
        let mut content = match rng.random_range(0..10) {
            0 => (0..rng.random_range(0..300))
                .map(|_| rng.random())
                .collect(),
            _ => messages[rng.random_range(0..messages.len())].clone(),
        };
        if !content.is_empty() {
            for _ in 0..rng.random_range(0..4) {
                let at = rng.random_range(0..content.len());
                content[at] = rng.random();
            }
            if rng.random_bool(0.1) {
                content.truncate(rng.random_range(0..content.len()));
            }
        }
        steps.push(rng.random());
        steps.extend_from_slice(&u16::try_from(content.len()).unwrap().to_be_bytes());
        steps.append(&mut content);
    }
    steps
}

/// A short message that announces or contains much more data than it has bytes.
fn expanding_message(rng: &mut StdRng) -> Vec<u8> {
    match rng.random_range(0..6) {
        // Nested compound messages.
        0 => (0..rng.random_range(1..2000)).fold(vec![0x0b, 0x80], |inner, _| {
            [&[7, 1], &(inner.len() as u16).to_be_bytes()[..], &*inner].concat()
        }),
        // Compressed zeros.
        1 => {
            let zeros = vec![0; rng.random_range(1..400_000)];
            let packed = weezl::encode::Encoder::new(weezl::BitOrder::Lsb, 8)
                .encode(&zeros)
                .unwrap();
            [
                b"\x09\x82\xa4Algo\x00\xa3Buf\xda",
                &(packed.len() as u16).to_be_bytes()[..],
                &*packed,
            ]
            .concat()
        }
        // A push/pull message that announces 4 billion members.
        2 => b"\x06\x83\xa4Join\xc2\xa5Nodes\xce\xff\xff\xff\xff\xacUserStateLen\x00".to_vec(),
        // One serf event for each byte.
        3 => {
            let events = vec![0x80; rng.random_range(1..60_000)];
            let len = (events.len() as u16).to_be_bytes();
            let state = [
                b"\x02\x81\xa6Events\x91\x81\xa6Events\xdc".as_slice(),
                &len,
                &*events,
            ]
            .concat();
            push_pull(&state)
        }
        // Times of serf's intents for 15,000 unknown members.
        4 => {
            let names: Vec<u8> = (0..15_000u16)
                .flat_map(|i| [0xa2, i.to_be_bytes()[0] & 0x7f, i as u8 & 0x7f, 1])
                .collect();
            push_pull(&[b"\x02\x81\xacStatusLTimes\xde\x3a\x98".as_slice(), &*names].concat())
        }
        // A serf message that announces 4 billion events.
        _ => b"\x08\x02\x81\xa6Events\xdd\xff\xff\xff\xff\xc0\xc0\xc0".to_vec(),
    }
}

/// A push/pull message without members.
fn push_pull(user_state: &[u8]) -> Vec<u8> {
    let head = b"\x06\x83\xa4Join\xc2\xa5Nodes\x00\xacUserStateLen\xce".as_slice();
    [head, &(user_state.len() as u32).to_be_bytes(), user_state].concat()
}

const MAX_GROWTH: isize = 1 << 20;
