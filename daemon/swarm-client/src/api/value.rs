//! Helpers for reading JSON responses and building query strings.

use std::collections::BTreeMap;

use serde_json::Value;

/// Returns the string at a JSON pointer such as `/Spec/Name`, or an empty string if there is none.
pub fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// The number at a JSON pointer; 0 if there is none.
pub fn number(value: &Value, pointer: &str) -> u64 {
    value
        .pointer(pointer)
        .and_then(Value::as_u64)
        .unwrap_or_default()
}

/// The list at a JSON pointer (`""` is the value itself); empty if there is none.
pub fn items<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    value
        .pointer(pointer)
        .and_then(Value::as_array)
        .map(Vec::as_slice)
        .unwrap_or_default()
}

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
    fn missing_fields_read_as_empty() {
        let value = serde_json::json!({"Spec": {"Name": "web", "Ports": [1, 2]}, "Index": 7});
        assert_eq!(
            (text(&value, "/Spec/Name"), text(&value, "/Spec/Nope")),
            ("web", "")
        );
        assert_eq!((number(&value, "/Index"), number(&value, "/Spec")), (7, 0));
        assert_eq!(
            (items(&value, "/Spec/Ports").len(), items(&value, "").len()),
            (2, 0)
        );
    }

    #[test]
    fn queries_are_encoded() {
        assert_eq!(encode("a/b ü"), "a%2Fb%20%C3%BC");
        assert_eq!(
            filters(&[("name", "web")]),
            "filters=%7B%22name%22%3A%7B%22web%22%3Atrue%7D%7D"
        );
    }
}
