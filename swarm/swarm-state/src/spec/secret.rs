//! The specifications of secrets and configs.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::lenient::{is_default, nullable};
use super::{Driver, Extra, Labels};

/// The body of `POST /secrets/create`. The `Debug` output omits the data.
#[derive(Clone, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SecretSpec {
    /// Unique among secrets.
    #[serde(deserialize_with = "nullable")]
    pub name: String,
    /// Labels.
    #[serde(deserialize_with = "nullable")]
    pub labels: Labels,
    /// Up to 500 KiB of data, encoded in base64. The API never returns it.
    #[serde(
        deserialize_with = "nullable",
        skip_serializing_if = "String::is_empty"
    )]
    pub data: String,
    /// The plugin that supplies the data, which is not supported.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub driver: Driver,
    /// Has a name if the data is a template.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub templating: Driver,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl super::Field for SecretSpec {}

impl fmt::Debug for SecretSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretSpec")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// Credentials for a registry: the value of the header `X-Registry-Auth`. `Debug` hides it.
#[derive(Clone, Eq, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RegistryAuth(pub String);

impl fmt::Debug for RegistryAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RegistryAuth").finish_non_exhaustive()
    }
}

/// The body of `POST /configs/create`.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ConfigSpec {
    /// Unique among configs.
    #[serde(deserialize_with = "nullable")]
    pub name: String,
    /// Labels.
    #[serde(deserialize_with = "nullable")]
    pub labels: Labels,
    /// Up to 1000 KiB of data, encoded in base64.
    #[serde(
        deserialize_with = "nullable",
        skip_serializing_if = "String::is_empty"
    )]
    pub data: String,
    /// Has a name if the data is a template.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub templating: Driver,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl super::Field for ConfigSpec {}
