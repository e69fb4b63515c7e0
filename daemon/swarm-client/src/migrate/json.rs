//! Edits and compares specifications as JSON, so that fields unknown to us are carried along.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

/// The value at a JSON pointer, or `Null`.
pub(super) fn at<'a>(value: &'a Value, pointer: &str) -> &'a Value {
    value.pointer(pointer).unwrap_or(&Value::Null)
}

pub(super) fn entries<'a>(
    value: &'a Value,
    pointer: &str,
) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
    at(value, pointer).as_object().into_iter().flatten()
}

pub(super) fn items_mut<'a>(value: &'a mut Value, pointer: &str) -> &'a mut [Value] {
    let list = value.pointer_mut(pointer).and_then(Value::as_array_mut);
    list.map(Vec::as_mut_slice).unwrap_or_default()
}

/// The object at a JSON pointer, which is created if necessary.
pub(super) fn object_mut<'a>(value: &'a mut Value, pointer: &str) -> &'a mut Map<String, Value> {
    let value = match pointer.rsplit_once('/') {
        Some((parent, key)) => object_mut(value, parent).entry(key).or_insert(Value::Null),
        None => value,
    };
    if !value.is_object() {
        *value = json!({});
    }
    value.as_object_mut().expect("it was made an object")
}

pub(super) fn set(value: &mut Value, pointer: &str, new: impl Into<Value>) {
    let (parent, key) = pointer
        .rsplit_once('/')
        .expect("pointers begin with a slash");
    object_mut(value, parent).insert(key.to_owned(), new.into());
}

/// Copies the named fields that an object has.
pub(super) fn pick(value: &Value, keys: &[&str]) -> Value {
    entries(value, "")
        .filter(|(key, _)| keys.contains(&key.as_str()))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

/// Names the first field in which two specifications differ, ignoring defaults. It never returns a
/// value, because that could be a password.
pub(super) fn difference(a: &Value, b: &Value) -> Option<String> {
    difference_at("", a, b).map(|path| path.trim_start_matches('.').to_owned())
}

fn difference_at(path: &str, a: &Value, b: &Value) -> Option<String> {
    if a.is_object() || b.is_object() {
        // An empty label, option or mode still means something.
        let is_presence_significant = [".Labels", ".Options", ".Mode"]
            .iter()
            .any(|end| path.ends_with(end));
        let keys: BTreeSet<&String> = entries(a, "")
            .chain(entries(b, ""))
            .map(|(key, _)| key)
            .collect();
        return keys.into_iter().find_map(|key| {
            let path = format!("{path}.{key}");
            let (a, b) = (a.get(key), b.get(key));
            if is_presence_significant && a.is_some() != b.is_some() {
                return Some(path);
            }
            difference_at(&path, a.unwrap_or(&Value::Null), b.unwrap_or(&Value::Null))
        });
    }

    if let (Some(a), Some(b)) = (a.as_array(), b.as_array())
        && a.len() == b.len()
    {
        return a.iter().zip(b).find_map(|(a, b)| difference_at(path, a, b));
    }

    let is_same_number = a.is_number() && a.as_f64() == b.as_f64();
    let is_same = a == b || is_same_number || (is_default(path, a) && is_default(path, b));
    (!is_same).then(|| path.to_owned())
}

fn is_default(path: &str, value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => *flag == path.ends_with("EnableIPv4"),
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => {
            text.is_empty()
                || DEFAULTS
                    .iter()
                    .any(|(end, default)| path.ends_with(end) && text == default)
        }
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

/// What Docker fills in when it stores a specification.
const DEFAULTS: [(&str, &str); 10] = [
    (".Condition", "any"),
    (".EndpointSpec.Mode", "vip"),
    (".FailureAction", "pause"),
    (".IPAM.Driver", "default"),
    (".Isolation", "default"),
    (".Mounts.Type", "bind"),
    (".Order", "stop-first"),
    (".Protocol", "tcp"),
    (".PublishMode", "ingress"),
    (".Runtime", "container"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_no_difference_but_empty_options_are() {
        for (spec, expected) in [
            (
                json!({"EndpointSpec": {"Mode": "vip", "Ports": []}, "Labels": null}),
                None,
            ),
            (json!({"EnableIPv4": false}), Some("EnableIPv4")),
            (
                json!({"Options": {"encrypted": ""}}),
                Some("Options.encrypted"),
            ),
            (json!({"Mode": {"Global": {}}}), Some("Mode.Global")),
            (json!({"Env": ["PASSWORD=sesame"]}), Some("Env")),
        ] {
            assert_eq!(difference(&spec, &json!({})).as_deref(), expected);
        }
    }
}
