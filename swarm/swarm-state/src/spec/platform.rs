//! The platform of a node or an image.

use serde::{Deserialize, Serialize};

use super::Extra;
use super::lenient::nullable;

/// Architecture and operating system.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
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
    /// Whether an image with this platform runs on a node. An empty field matches every node.
    pub(super) fn runs_on(&self, node: &Self) -> bool {
        let os_matches = self.os.is_empty() || self.os == node.os;
        let architecture_matches =
            self.architecture.is_empty() || self.go_architecture() == node.go_architecture();
        os_matches && architecture_matches
    }

    /// Converts the kernel's name of an architecture, which nodes report, to Go's, which images use.
    fn go_architecture(&self) -> &str {
        match self.architecture.as_str() {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        }
    }
}
