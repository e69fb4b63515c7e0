//! Compares specifications as JSON, so that fields unknown to us count too.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::{Map, Value, json};

/// Names the first field in which two specifications differ, ignoring defaults. It never returns a
/// value, because that could be a password.
pub(super) fn difference(a: &impl Serialize, b: &impl Serialize) -> Option<String> {
    difference_at("", &json!(a), &json!(b)).map(|path| path.trim_start_matches('.').to_owned())
}

fn difference_at(path: &str, a: &Value, b: &Value) -> Option<String> {
    if a.is_object() || b.is_object() {
        // An empty label, option or mode still means something.
        let is_presence_significant = [".Labels", ".Options", ".Mode"]
            .iter()
            .any(|end| path.ends_with(end));
        let keys: BTreeSet<&String> = [a, b]
            .into_iter()
            .filter_map(Value::as_object)
            .flat_map(Map::keys)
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
