//! The API's fields and the versions that introduced them.
//!
//! Clients update an object by sending all of it back, minus any fields they don't know about. To keep that
//! from looking like a change, we never store fields that the API doesn't define, and we preserve fields that
//! are newer than the client.

mod types;
mod unsupported;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use swarm_api::InitBody;
use swarm_state::spec::{
    ConfigSpec, IpamConfig, NetworkSpec, NodeSpec, SecretSpec, ServiceSpec, SwarmSpec,
};

use crate::api::error::ApiError;
use crate::api::version::ApiVersion;

/// A request body that is stored in the cluster state.
pub(crate) trait Specification: DeserializeOwned {
    /// The type's name in [`types::TYPES`].
    const TYPE: &str;

    /// Fails if a field is set that we would not honour.
    fn refuse_unsupported(&self) -> Result<(), ApiError> {
        Ok(())
    }
}

impl Specification for ConfigSpec {
    const TYPE: &str = "ConfigSpec";

    fn refuse_unsupported(&self) -> Result<(), ApiError> {
        unsupported::in_templating(&self.templating, Self::TYPE)
    }
}

impl Specification for InitBody {
    const TYPE: &str = "InitRequest";

    fn refuse_unsupported(&self) -> Result<(), ApiError> {
        unsupported::in_swarm(&self.spec)
    }
}

impl Specification for IpamConfig {
    const TYPE: &str = "IPAMConfig";
}

impl Specification for NetworkSpec {
    const TYPE: &str = "NetworkSpec";

    fn refuse_unsupported(&self) -> Result<(), ApiError> {
        unsupported::in_network(self)
    }
}

impl Specification for NodeSpec {
    const TYPE: &str = "NodeSpec";
}

impl Specification for SecretSpec {
    const TYPE: &str = "SecretSpec";

    fn refuse_unsupported(&self) -> Result<(), ApiError> {
        unsupported::in_secret(self)
    }
}

impl Specification for ServiceSpec {
    const TYPE: &str = "ServiceSpec";

    fn refuse_unsupported(&self) -> Result<(), ApiError> {
        unsupported::in_service(self)
    }
}

impl Specification for SwarmSpec {
    const TYPE: &str = "SwarmSpec";

    fn refuse_unsupported(&self) -> Result<(), ApiError> {
        unsupported::in_swarm(self)
    }
}

/// The names of the fields of all objects.
pub(crate) fn field_names() -> impl Iterator<Item = &'static str> {
    OBJECTS.values().flatten().map(|field| field.name)
}

/// Removes the fields that objects of this type do not have, at any depth.
pub(crate) fn remove_unknown_fields(value: &mut Value, type_name: &str) {
    match value {
        Value::Array(items) => {
            for item in items {
                remove_unknown_fields(item, type_name);
            }
        }
        Value::Object(object) => {
            let known = fields_of(type_name);
            object.retain(|name, _| known.iter().any(|field| field.name == name));

            for field in known {
                if let Some(inner_type) = field.type_name
                    && let Some(inner) = object.get_mut(field.name)
                {
                    remove_unknown_fields(inner, inner_type);
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Fills in `update` with the fields of `current` that the client's API version is too old to know about.
pub(crate) fn with_newer_fields(
    update: &ServiceSpec,
    current: &ServiceSpec,
    client: ApiVersion,
) -> Result<ServiceSpec, ApiError> {
    let mut update = serde_json::to_value(update)?;
    let current = serde_json::to_value(current)?;

    copy_newer_fields(&mut update, &current, ServiceSpec::TYPE, client);
    Ok(Deserialize::deserialize(&update)?)
}

fn copy_newer_fields(update: &mut Value, current: &Value, type_name: &str, client: ApiVersion) {
    match (update, current) {
        // Mounts are the only list items with newer fields, so pair the items up by their target.
        (Value::Array(items), Value::Array(current_items)) => {
            for item in items {
                let target = item.get("Target");
                if let Some(current) = current_items
                    .iter()
                    .find(|item| item.get("Target") == target)
                {
                    copy_newer_fields(item, current, type_name, client);
                }
            }
        }
        (Value::Object(object), Value::Object(_)) => {
            for field in fields_of(type_name) {
                let Some(current) = current.get(field.name) else {
                    continue;
                };

                if let Some(inner) = object.get_mut(field.name) {
                    copy_newer_fields(inner, current, field.type_name.unwrap_or(""), client);
                } else if field.since.is_some_and(|since| since > client) {
                    object.insert(field.name.to_owned(), current.clone());
                }
            }
        }
        _ => {}
    }
}

/// A field of an object.
#[derive(Debug)]
struct Field {
    name: &'static str,
    /// The field's object type, or `None` if its value is opaque.
    type_name: Option<&'static str>,
    since: Option<ApiVersion>,
}

impl Field {
    /// Parses `Name`, `Name:Type`, `Name@1.46` or `Name:Type@1.46`.
    fn parse(text: &'static str) -> Self {
        let (text, since) = text.split_once('@').unwrap_or((text, ""));
        let mut parts = text.split(':');
        Self {
            name: parts.next().unwrap_or(text),
            type_name: parts.next(),
            since: since.parse().ok(),
        }
    }
}

fn fields_of(type_name: &str) -> &'static [Field] {
    OBJECTS.get(type_name).map_or(&[], Vec::as_slice)
}

/// The parsed schema, keyed by type name.
static OBJECTS: LazyLock<BTreeMap<&str, Vec<Field>>> = LazyLock::new(|| {
    let objects = types::TYPES.split(';').filter_map(|paragraph| {
        let mut words = paragraph.split_whitespace();
        Some((words.next()?, words.map(Field::parse).collect()))
    });
    objects.collect()
});

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_type_of_a_field_is_defined() {
        for type_name in OBJECTS
            .values()
            .flatten()
            .filter_map(|field| field.type_name)
        {
            assert!(OBJECTS.contains_key(type_name), "{type_name}");
        }
    }

    /// A new field cannot be accepted without a decision about it.
    #[test]
    fn the_effect_of_every_field_is_documented() {
        let rows = include_str!("fields.md").lines();
        for (type_name, fields) in OBJECTS.iter().filter(|(_, fields)| !fields.is_empty()) {
            let start = format!("| `{type_name}` |");
            let own_rows: String = rows.clone().filter(|row| row.starts_with(&start)).collect();

            for field in fields.iter().filter(|field| field.type_name.is_none()) {
                let is_documented = own_rows.contains(&format!("`{}`", field.name));
                assert!(
                    is_documented || is_applied_by_runtime(type_name),
                    "{type_name}.{} is not in fields.md",
                    field.name
                );
            }
        }
    }

    /// `swarm-runtime` has the same test for these.
    fn is_applied_by_runtime(type_name: &str) -> bool {
        fn contains(outer: &str, inner: &str) -> bool {
            outer == inner
                || fields_of(outer)
                    .iter()
                    .filter_map(|field| field.type_name)
                    .any(|kind| contains(kind, inner))
        }
        contains("ContainerSpec", type_name) || contains("Resources", type_name)
    }

    #[test]
    fn unknown_fields_are_removed_at_any_depth_but_not_from_maps() {
        let mount = json!({"X": 1, "VolumeOptions": {"X": 1, "Labels": {"X": "1"}}});
        let container = json!({"X": 1, "OomScoreAdj": 5, "Mounts": [mount]});
        let mut spec = json!({"X": 1, "TaskTemplate": {"ContainerSpec": container}});
        remove_unknown_fields(&mut spec, ServiceSpec::TYPE);

        let mount = json!({"VolumeOptions": {"Labels": {"X": "1"}}});
        let container = json!({"OomScoreAdj": 5, "Mounts": [mount]});
        assert_eq!(spec, json!({"TaskTemplate": {"ContainerSpec": container}}));
    }

    #[test]
    fn a_client_removes_only_the_fields_that_it_knows() {
        let plain = json!({"Target": "/b", "VolumeOptions": {"NoCopy": true}});
        let full = json!({"Target": "/b", "VolumeOptions": {"NoCopy": true, "Subpath": "x"}});
        let current = service(&json!({
            "OomScoreAdj": 5, "CapabilityAdd": ["CAP_KILL"], "Mounts": [{"Target": "/a"}, full],
        }));
        let update = service(&json!({"Mounts": [plain]}));

        for (client, expected) in [
            ("1.41", json!({"OomScoreAdj": 5, "Mounts": [full]})),
            ("1.45", json!({"OomScoreAdj": 5, "Mounts": [plain]})),
            ("1.46", json!({"Mounts": [plain]})),
        ] {
            let stored = with_newer_fields(&update, &current, client.parse().unwrap());
            assert_eq!(stored, Ok(service(&expected)), "{client}");
        }
    }

    fn service(container: &Value) -> ServiceSpec {
        serde_json::from_value(json!({"TaskTemplate": {"ContainerSpec": container}})).unwrap()
    }
}
