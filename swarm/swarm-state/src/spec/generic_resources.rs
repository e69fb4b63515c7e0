//! Resources that an operator defines, such as GPUs.
//!
//! They stay among the unknown fields of [`ResourceLimits`], where older managers preserve them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::ResourceLimits;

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
    pub fn from_json(entry: &Value) -> Option<Self> {
        let mut fields = entry.as_object()?.clone();
        fields.retain(|_, value| !value.is_null());
        serde_json::from_value(fields.into()).ok()
    }

    pub(crate) fn kind(&self) -> &str {
        let (Self::Named { kind, .. } | Self::Discrete { kind, .. }) = self;
        kind
    }
}

impl ResourceLimits {
    /// Sets what a node offers.
    #[must_use]
    pub fn with_generic_resources(mut self, resources: &[GenericResource]) -> Self {
        if !resources.is_empty() {
            self.extra.insert(FIELD.to_owned(), json!(resources));
        }
        self
    }

    /// Checks the generic resources that a service asks for.
    ///
    /// # Errors
    /// Returns a message for the user unless each is a kind and a count.
    pub fn check_generic_request(&self) -> Result<(), &'static str> {
        let is_count = |entry: &Value| {
            matches!(GenericResource::from_json(entry),
                Some(GenericResource::Discrete { kind, .. }) if !kind.is_empty() && !kind.contains(['=', '\0']))
        };
        match self.extra.get(FIELD) {
            None | Some(Value::Null) => Ok(()),
            Some(Value::Array(entries)) if entries.iter().all(is_count) => Ok(()),
            Some(_) => Err("invalid generic resource: ask for a kind and a count, such as GPU=1"),
        }
    }

    /// The number of units of each kind that has any. If a kind has named units, only those count.
    pub(crate) fn generic_counts(&self) -> BTreeMap<String, u64> {
        let mut named: BTreeMap<String, u64> = BTreeMap::new();
        for unit in self.named_units() {
            *named.entry(unit.kind().to_owned()).or_default() += 1;
        }

        let mut counts: BTreeMap<String, u64> = BTreeMap::new();
        for resource in self.generic_resources() {
            if let GenericResource::Discrete {
                kind,
                value: value @ 1..,
            } = resource
            {
                let count = counts.entry(kind).or_default();
                *count = count.saturating_add(value);
            }
        }
        counts.append(&mut named);
        counts
    }

    pub(crate) fn named_units(&self) -> BTreeSet<GenericResource> {
        self.generic_resources()
            .filter(|resource| matches!(resource, GenericResource::Named { .. }))
            .collect()
    }

    fn generic_resources(&self) -> impl Iterator<Item = GenericResource> {
        let entries = self.extra.get(FIELD).and_then(Value::as_array);
        entries
            .into_iter()
            .flatten()
            .filter_map(GenericResource::from_json)
    }
}

const FIELD: &str = "GenericResources";
