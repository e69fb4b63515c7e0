//! The platform of a node or an image.

use serde::{Deserialize, Serialize};

use super::Extra;
use super::lenient::nullable;

/// Architecture and operating system.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Platform {
    /// Such as `x86_64`.
    #[serde(
        deserialize_with = "nullable",
        skip_serializing_if = "String::is_empty"
    )]
    pub architecture: String,
    /// Such as `linux`.
    #[serde(
        rename = "OS",
        deserialize_with = "nullable",
        skip_serializing_if = "String::is_empty"
    )]
    pub os: String,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Platform {
    /// Images have Go's name of an architecture, nodes report that of the kernel.
    pub(super) fn go_architecture(&self) -> &str {
        match self.architecture.as_str() {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        }
    }
}
