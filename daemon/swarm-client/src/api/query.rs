//! Builds query strings.

use std::collections::BTreeMap;

/// Percent-encodes a part of a path or query.
pub fn encode(part: &str) -> String {
    let mut encoded = String::with_capacity(part.len());
    for byte in part.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}

/// Builds a `filters=…` query from key-value pairs.
pub fn filters(pairs: &[(&str, &str)]) -> String {
    let mut filters: BTreeMap<&str, BTreeMap<&str, bool>> = BTreeMap::new();
    for (key, value) in pairs {
        filters.entry(key).or_default().insert(value, true);
    }
    format!(
        "filters={}",
        encode(&serde_json::json!(filters).to_string())
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_encoded() {
        assert_eq!(encode("a/b ü"), "a%2Fb%20%C3%BC");
        assert_eq!(
            filters(&[("name", "web")]),
            "filters=%7B%22name%22%3A%7B%22web%22%3Atrue%7D%7D"
        );
    }
}
