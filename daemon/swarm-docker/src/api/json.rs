//! JSON helpers. Go matches field names case-insensitively and serde does not, so request bodies are
//! normalized first.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::api::schema;

/// Parses a request body. Field names may have any case: docker-py sends
/// `{"replicated": {"Replicas": 5}}`.
pub(crate) fn from_slice<T: DeserializeOwned>(body: &[u8]) -> Result<T, serde_json::Error> {
    let mut value = serde_json::from_slice(body)?;
    restore_case(&mut value);
    T::deserialize(&value)
}

/// Changes field names to their documented case. Keys of maps such as `Labels` stay unchanged.
pub(crate) fn restore_case(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (name, mut value) in std::mem::take(fields) {
                let name = FIELDS
                    .get(&name.to_ascii_lowercase())
                    .map_or(name, |known| (*known).to_owned());
                if !USER_MAPS.contains(&name.as_str()) {
                    restore_case(&mut value);
                }

                // If a field appears in several spellings, only the first one in the map is kept.
                fields.entry(name).or_insert(value);
            }
        }
        Value::Array(items) => {
            for item in items {
                restore_case(item);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Maps lowercased field names to their documented spelling.
static FIELDS: LazyLock<BTreeMap<String, &str>> = LazyLock::new(|| {
    schema::field_names()
        .map(|name| (name.to_ascii_lowercase(), name))
        .collect()
});

/// Fields whose keys are user data and must keep their case.
const USER_MAPS: [&str; 5] = [
    "AuxiliaryAddresses",
    "DriverOpts",
    "Labels",
    "Options",
    "Sysctls",
];

#[cfg(test)]
mod tests {
    use serde_json::json;
    use swarm_state::spec::ServiceSpec;

    use super::*;

    #[test]
    fn field_names_in_lower_case_are_accepted() {
        let spec: ServiceSpec =
            from_slice(br#"{"Name":"web","mode":{"replicated":{"Replicas":5}}}"#).unwrap();
        assert_eq!(spec.replicas(), Some(5));
    }

    #[test]
    fn keys_of_maps_keep_their_case() {
        let mut value = json!({"LABELS": {"name": "a", "Mode": "b"}, "ipam": {"options": {"driver": "x"}}, "New": 1});
        restore_case(&mut value);
        let expected = json!({"Labels": {"name": "a", "Mode": "b"}, "IPAM": {"Options": {"driver": "x"}}, "New": 1});
        assert_eq!(value, expected);
    }

    #[test]
    fn all_fields_of_recorded_requests_are_listed() {
        for transcript in [
            include_str!("../../tests/transcripts/swarm_init.json"),
            include_str!("../../tests/transcripts/svc_create_dnsrr.json"),
            include_str!("../../tests/transcripts/net_create_helloNew.json"),
        ] {
            let transcript: Value = serde_json::from_str(transcript).unwrap();
            let bodies = transcript["exchanges"]
                .as_array()
                .unwrap()
                .iter()
                .map(|e| &e["request"]["body"]);
            let mut compared = 0;
            for body in bodies.filter(|body| body.is_object()) {
                let mut read: Value =
                    serde_json::from_str(&body.to_string().to_lowercase()).unwrap();
                restore_case(&mut read);
                assert_eq!(names(&read), names(body));
                compared += 1;
            }
            assert!(compared > 0);
        }
    }

    /// The names of all fields at all levels.
    fn names(value: &Value) -> Vec<&str> {
        match value {
            Value::Object(fields) => fields
                .iter()
                .flat_map(|(name, value)| [vec![name.as_str()], names(value)].concat())
                .collect(),
            Value::Array(items) => items.iter().flat_map(names).collect(),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Vec::new(),
        }
    }
}
