//! Secrets and configs.

use serde::{Deserialize, Serialize};

use super::Meta;
use crate::spec::{ConfigSpec, SecretSpec};
use crate::{ConfigId, SecretId};

/// A secret.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Secret {
    /// The secret's id.
    pub id: SecretId,
    /// Version and timestamps.
    pub meta: Meta,
    /// Name, labels and data.
    pub spec: SecretSpec,
}

/// A config.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Config {
    /// The config's id.
    pub id: ConfigId,
    /// Version and timestamps.
    pub meta: Meta,
    /// Name, labels and data.
    pub spec: ConfigSpec,
}
