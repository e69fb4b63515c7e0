//! Structure-aware mutation for inputs that consist of a selector byte and a JSON document.
//!
//! libFuzzer's own mutations nearly always break the syntax, so on their own they would mostly
//! exercise serde_json. These change one value at a time and keep the document well formed.

use libfuzzer_sys::fuzzer_mutate;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

/// Makes libFuzzer use [`mutate`] and [`cross_over`].
#[macro_export]
macro_rules! json_mutators {
    () => {
        libfuzzer_sys::fuzz_mutator!(|data: &mut [u8], len: usize, max_len: usize, seed: u32| {
            $crate::mutate(data, len, max_len, seed)
        });
        libfuzzer_sys::fuzz_crossover!(|first: &[u8], second: &[u8], out: &mut [u8], seed: u32| {
            $crate::cross_over(first, second, out, seed)
        });
    };
}

/// Mutates the first `len` bytes of `data` and returns the new length. Inputs that are not JSON,
/// and a small share of the others, are left to libFuzzer.
pub fn mutate(data: &mut [u8], len: usize, max_len: usize, seed: u32) -> usize {
    let mut rng = SmallRng::seed_from_u64(seed.into());
    if rng.random_ratio(9, 10)
        && let Some((selector, mut json)) = decode(&data[..len])
    {
        mutate_value(random_value(&mut json, &mut rng), &mut rng);
        if let Some(len) = encode(selector, &json, &mut data[..max_len]) {
            return len;
        }
    }
    fuzzer_mutate(data, len, max_len)
}

/// Writes a mix of two inputs to `out` and returns its length.
pub fn cross_over(first: &[u8], second: &[u8], out: &mut [u8], seed: u32) -> usize {
    let mut rng = SmallRng::seed_from_u64(seed.into());
    if let Some((selector, mut json)) = decode(first)
        && let Some((_, mut donor)) = decode(second)
    {
        graft(&mut json, &mut donor, &mut rng);
        if let Some(len) = encode(selector, &json, out) {
            return len;
        }
    }

    let head = &first[..rng.random_range(0..=first.len())];
    let tail = &second[rng.random_range(0..=second.len())..];
    let spliced = [head, tail].concat();
    let len = spliced.len().min(out.len());
    out[..len].copy_from_slice(&spliced[..len]);
    len
}

fn decode(input: &[u8]) -> Option<(u8, Value)> {
    let (selector, json) = input.split_first()?;
    Some((*selector, serde_json::from_slice(json).ok()?))
}

/// Returns `None` if the result does not fit.
fn encode(selector: u8, json: &Value, out: &mut [u8]) -> Option<usize> {
    let mut bytes = vec![selector];
    serde_json::to_writer(&mut bytes, json).ok()?;
    out.get_mut(..bytes.len())?.copy_from_slice(&bytes);
    Some(bytes.len())
}

/// Picks one of the document's values, each with the same probability.
fn random_value<'v>(json: &'v mut Value, rng: &mut SmallRng) -> &'v mut Value {
    let mut pointers = Vec::new();
    collect_pointers(json, String::new(), &mut pointers);

    let pointer = pointers.choose(rng).expect("the root is always included");
    json.pointer_mut(pointer).expect("it was just collected")
}

fn collect_pointers(json: &Value, pointer: String, pointers: &mut Vec<String>) {
    for (index, item) in json.as_array().into_iter().flatten().enumerate() {
        collect_pointers(item, format!("{pointer}/{index}"), pointers);
    }
    for (key, field) in json.as_object().into_iter().flatten() {
        let key = key.replace('~', "~0").replace('/', "~1");
        collect_pointers(field, format!("{pointer}/{key}"), pointers);
    }
    pointers.push(pointer);
}

fn mutate_value(value: &mut Value, rng: &mut SmallRng) {
    if rng.random_ratio(1, 16) {
        *value = Value::Null;
        return;
    }

    match value {
        Value::Bool(flag) => *flag = !*flag,
        Value::Number(_) => *value = random_number(rng),
        Value::String(text) if rng.random_ratio(3, 4) => *text = mutate_text(text),
        Value::Array(items) if !items.is_empty() => {
            let index = rng.random_range(0..items.len());
            if rng.random() {
                items.remove(index);
            } else {
                let position = rng.random_range(0..=items.len());
                items.insert(position, items[index].clone());
            }
        }
        Value::Object(fields) if !fields.is_empty() => {
            let index = rng.random_range(0..fields.len());
            let key = fields.keys().nth(index).expect("in range").clone();
            let field = fields.remove(&key).expect("it was just listed");
            if rng.random_ratio(1, 4) {
                fields.insert(mutate_text(&key), field);
            }
        }
        _ => *value = (*EDGE_CASES.choose(rng).expect("not empty")).into(),
    }
}

/// Returns a small number, or one next to the limit of an integer type.
fn random_number(rng: &mut SmallRng) -> Value {
    let bits = [8, 16, 31, 32, 63, 64].choose(rng).expect("not empty");
    let limit = u64::MAX >> (64 - bits);

    match rng.random_range(0..8) {
        0..=2 => rng.random_range(0..8).into(),
        3 => [-1, i64::MIN].choose(rng).copied().into(),
        4 => rng.random_range(0..=limit).into(),
        _ => limit.wrapping_add_signed(rng.random_range(-1..=1)).into(),
    }
}

fn mutate_text(text: &str) -> String {
    let mut bytes = text.as_bytes().to_vec();
    let max_len = text.len() + 32;
    bytes.resize(max_len, 0);

    let len = fuzzer_mutate(&mut bytes, text.len(), max_len);
    String::from_utf8_lossy(&bytes[..len]).into_owned()
}

/// Moves a part of `donor` into `json`. It follows the keys that both have, so that a field usually
/// ends up where the parser expects it.
fn graft(json: &mut Value, donor: &mut Value, rng: &mut SmallRng) {
    match (json, donor) {
        (Value::Object(fields), Value::Object(others)) if !others.is_empty() => {
            let index = rng.random_range(0..others.len());
            let (key, other) = others.iter_mut().nth(index).expect("in range");
            graft(fields.entry(key).or_insert(Value::Null), other, rng);
        }
        (Value::Array(items), Value::Array(others)) if !others.is_empty() => {
            let index = rng.random_range(0..others.len());
            let position = rng.random_range(0..=items.len());
            match items.get_mut(position) {
                Some(item) if rng.random() => graft(item, &mut others[index], rng),
                _ => items.insert(position, others[index].take()),
            }
        }
        (json, donor) => *json = donor.take(),
    }
}

/// Strings at the limits of the address, subnet and time formats.
const EDGE_CASES: [&str; 16] = [
    "",
    "é€😀",
    "0.0.0.0",
    "255.255.255.255",
    "::",
    "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff",
    "0.0.0.0/0",
    "10.0.0.0/8",
    "10.9.0.0/31",
    "255.255.255.252/30",
    "255.255.255.255/32",
    "::/0",
    "fd00::/8",
    "ffff:ffff:ffff:ffff:ffff:ffff:ffff:fffc/126",
    "1677-09-21T00:12:44Z",
    "2262-04-11T23:47:16Z",
];
