//! `serde` writes the state as a snapshot: as bytes, or in base 64 if the format is human-readable.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use crate::Ipam;

impl Serialize for Ipam {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let snapshot = self.snapshot();
        if serializer.is_human_readable() {
            serializer.serialize_str(&to_base64(&snapshot))
        } else {
            serializer.serialize_bytes(&snapshot)
        }
    }
}

impl<'de> Deserialize<'de> for Ipam {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = if deserializer.is_human_readable() {
            let text = String::deserialize(deserializer)?;
            from_base64(&text)
                .ok_or_else(|| D::Error::custom("the snapshot is not valid base 64"))?
        } else {
            Vec::deserialize(deserializer)?
        };
        Self::restore(&bytes).map_err(D::Error::custom)
    }
}

/// Base 64 without padding, for text formats.
fn to_base64(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() * 4 / 3 + 3);
    for group in bytes.chunks(3) {
        let [a, b, c] =
            [group.first(), group.get(1), group.get(2)].map(|byte| byte.copied().unwrap_or(0));
        let word = u32::from_be_bytes([0, a, b, c]);
        for shift in [18, 12, 6, 0].iter().take(group.len() + 1) {
            let digit = usize::try_from(word >> shift & 63)
                .ok()
                .and_then(|at| ALPHABET.get(at));
            text.push(digit.copied().map_or('?', char::from));
        }
    }
    text
}

/// The opposite of [`to_base64`].
fn from_base64(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len() * 3 / 4);
    for group in text.as_bytes().chunks(4) {
        let mut word = 0;
        for (shift, digit) in [18, 12, 6, 0].into_iter().zip(group) {
            word |= value(*digit)? << shift;
        }
        let [_, a, b, c] = u32::to_be_bytes(word);
        let len = group.len().checked_sub(1).filter(|len| *len > 0)?;
        bytes.extend([a, b, c].iter().take(len));
    }
    Some(bytes)
}

fn value(digit: u8) -> Option<u32> {
    match digit {
        b'A'..=b'Z' => Some(u32::from(digit - b'A')),
        b'a'..=b'z' => Some(u32::from(digit - b'a') + 26),
        b'0'..=b'9' => Some(u32::from(digit - b'0') + 52),
        b'+' => Some(62),
        b'/' => Some(63),
        _ => None,
    }
}

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_64_returns_the_encoded_bytes() {
        for len in 0..10 {
            let bytes: Vec<u8> = (250..=u8::MAX).chain(0..4).take(len).collect();
            assert_eq!(from_base64(&to_base64(&bytes)), Some(bytes));
        }
        assert_eq!(to_base64(b"any+"), "YW55Kw");
        assert_eq!((from_base64("a"), from_base64("a=")), (None, None));
    }
}
