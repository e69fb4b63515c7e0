//! The example `decode` prints the known content of all captured messages.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    missing_docs,
    reason = "tests"
)]

#[path = "../examples/decode/layers.rs"]
mod layers;
#[path = "../examples/decode/value.rs"]
mod value;
mod vectors;

use overlay_gossip::Key;
use overlay_gossip::wire::Envelope;
use serde_json::Value;
use vectors::Vector;

#[test]
fn captured_messages_are_decoded() {
    let vectors = Vector::all();
    assert_eq!(vectors.len(), 36);
    for vector in vectors {
        let name = &vector.name;
        let mut expected: Value = serde_json::from_str(&vector.json()).unwrap();
        round_floats(&mut expected);
        let all_keys = vec![key(16), key(32)];
        let right_key = vector
            .key()
            .into_iter()
            .map(|key| Key::new(key).unwrap())
            .collect();
        for keys in [right_key, all_keys] {
            let mut decoded = decode(&vector, &keys).unwrap();
            round_floats(&mut decoded);
            assert_eq!(decoded, expected, "{name}");
        }
        let wrong_key = Key::new([9; 16]).unwrap();
        assert_eq!(
            decode(&vector, &[wrong_key]).is_err(),
            vector.key().is_some(),
            "{name}"
        );
    }
}

fn key(len: u8) -> Key {
    Key::new((0..len).collect::<Vec<u8>>()).unwrap()
}

fn decode(vector: &Vector, keys: &[Key]) -> value::Result<Value> {
    let envelope = Envelope::new(keys, "");
    let decoder = layers::Decoder {
        envelope: &envelope,
        has_keys: !keys.is_empty(),
    };
    if vector.is_stream() {
        decoder.stream(&vector.payload)
    } else {
        decoder.datagram(&vector.payload)
    }
}

/// Coordinates are floating point numbers with different last digits.
fn round_floats(value: &mut Value) {
    match value {
        Value::Number(n) if n.is_f64() => *value = format!("{:.12e}", n.as_f64().unwrap()).into(),
        Value::Array(values) => values.iter_mut().for_each(round_floats),
        Value::Object(fields) => fields.values_mut().for_each(round_floats),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
