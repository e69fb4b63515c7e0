//! Resources that an operator defines, such as GPUs.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use serde_json::Value;

use super::lenient::nullable;

/// Something that a node offers, a service asks for, or a task has been given.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(rename_all_fields = "PascalCase")]
pub enum GenericResource {
    /// One unit with an identity, such as `GPU=GPU-1a2b`.
    #[serde(rename = "NamedResourceSpec")]
    Named {
        /// Such as `GPU`.
        kind: String,
        /// The unit's name.
        value: String,
    },
    /// A number of units, such as `SSD=3`.
    #[serde(rename = "DiscreteResourceSpec")]
    Discrete {
        /// Such as `SSD`.
        kind: String,
        /// The number of units.
        #[serde(default)]
        value: u64,
    },
}

impl super::Field for Vec<GenericResource> {}

impl GenericResource {
    /// The environment variables that tell a task what it has been given, in Docker's format.
    pub fn environment(granted: &[Self]) -> Vec<String> {
        let mut values: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for resource in granted {
            let value = match resource {
                Self::Named { value, .. } => value.clone(),
                Self::Discrete { value, .. } => value.to_string(),
            };
            values
                .entry(resource.kind().to_uppercase())
                .or_default()
                .push(value);
        }

        values
            .iter()
            .map(|(kind, values)| format!("DOCKER_RESOURCE_{kind}={}", values.join(",")))
            .collect()
    }

    /// Parses an entry of `GenericResources`. Some clients send the unused variant as `null`.
    fn from_json(entry: &Value) -> Option<Self> {
        let mut fields = entry.as_object()?.clone();
        fields.retain(|_, value| !value.is_null());
        serde_json::from_value(fields.into()).ok()
    }

    pub(crate) fn kind(&self) -> &str {
        let (Self::Named { kind, .. } | Self::Discrete { kind, .. }) = self;
        kind
    }
}

/// Reads `GenericResources`, with `null` wherever Docker's clients send it.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<GenericResource>, D::Error> {
    let entries: Vec<Value> = nullable(deserializer)?;
    entries
        .iter()
        .map(|entry| GenericResource::from_json(entry).ok_or_else(|| D::Error::custom(INVALID)))
        .collect()
}

pub(super) const INVALID: &str =
    "invalid generic resource: ask for a kind and a count, such as GPU=1";
