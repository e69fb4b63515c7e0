//! The container of a task.

use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::lenient::{is_default, nullable};
use super::{Extra, HealthCheck, Labels, Mount, Nanos, Privileges};
use crate::api_objects;

/// The container of a task, or the process that runs in its place.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct ContainerSpec {
    /// The image's name.
    #[serde(
        deserialize_with = "nullable",
        skip_serializing_if = "String::is_empty"
    )]
    pub image: String,
    /// Labels of the container.
    #[serde(
        deserialize_with = "nullable",
        skip_serializing_if = "Labels::is_empty"
    )]
    pub labels: Labels,
    /// Replaces the image's entry point.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// Replaces the image's arguments.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    /// The container's host name. If empty, one is generated.
    #[serde(
        deserialize_with = "nullable",
        skip_serializing_if = "String::is_empty"
    )]
    pub hostname: String,
    /// Environment variables, as `KEY=value`.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub env: Vec<String>,
    /// Working directory.
    #[serde(
        deserialize_with = "nullable",
        skip_serializing_if = "String::is_empty"
    )]
    pub dir: String,
    /// User of the process.
    #[serde(
        deserialize_with = "nullable",
        skip_serializing_if = "String::is_empty"
    )]
    pub user: String,
    /// Whether an init process runs in the container.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub init: Option<bool>,
    /// The signal that asks the process to stop. Defaults to SIGTERM.
    #[serde(
        deserialize_with = "nullable",
        skip_serializing_if = "String::is_empty"
    )]
    pub stop_signal: String,
    /// The time between the stop signal and SIGKILL. Defaults to 10 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_grace_period: Option<Nanos>,
    /// Whether a terminal is attached.
    #[serde(
        rename = "TTY",
        deserialize_with = "nullable",
        skip_serializing_if = "is_default"
    )]
    pub tty: bool,
    /// Additional lines of `/etc/hosts`.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// Resolver settings.
    #[serde(rename = "DNSConfig", skip_serializing_if = "Option::is_none")]
    pub dns_config: Option<DnsConfig>,
    /// Secrets that the task may read.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<SecretReference>,
    /// Configs that the task may read.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub configs: Vec<ConfigReference>,
    /// Overrides the image's health check.
    #[serde(
        rename = "Healthcheck",
        alias = "HealthCheck",
        skip_serializing_if = "Option::is_none"
    )]
    pub health_check: Option<HealthCheck>,
    /// Volumes, bind mounts and the like.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub mounts: Vec<Mount>,
    /// Additional groups of the process.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub groups: Vec<String>,
    /// Security options.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub privileges: Option<Box<Privileges>>,
    /// Whether standard input stays open.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub open_stdin: bool,
    /// Whether the root file system is read-only.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub read_only: bool,
    /// `default` or empty, except on Windows.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub isolation: String,
    /// Kernel parameters of the container's namespaces.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub sysctls: Labels,
    /// Capabilities in addition to the engine's defaults.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub capability_add: Vec<String>,
    /// Default capabilities that the process does not get.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub capability_drop: Vec<String>,
    /// Resource limits of the process.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub ulimits: Vec<Ulimit>,
    /// How readily the kernel kills the process when memory runs out, from -1000 to 1000.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub oom_score_adj: i64,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl ContainerSpec {
    /// Time between the stop signal and SIGKILL. Defaults to 10 s, as in Docker.
    pub fn stop_grace_period(&self) -> Nanos {
        self.stop_grace_period.unwrap_or(Nanos::from_secs(10))
    }
}

api_objects! {
    /// A resource limit of a process.
    #[non_exhaustive]
    pub struct Ulimit {
        name: String = "Name" or Zero,
        soft: i64 = "Soft" or Zero,
        hard: i64 = "Hard" or Zero,
    }
}

/// Resolver settings of a container.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct DnsConfig {
    /// Upstream servers.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub nameservers: Vec<String>,
    /// Search domains.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub search: Vec<String>,
    /// Options such as `ndots:0`.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<String>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

/// A secret of a container.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct SecretReference {
    /// The file in the container.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<FileTarget>,
    /// The id of the secret.
    #[serde(rename = "SecretID", deserialize_with = "nullable")]
    pub secret_id: String,
    /// The name of the secret.
    #[serde(deserialize_with = "nullable")]
    pub secret_name: String,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

/// A config of a container.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct ConfigReference {
    /// The file in the container.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<FileTarget>,
    /// Present if the config is meant for the runtime, and so is not a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runtime: Option<Extra>,
    /// The id of the config.
    #[serde(rename = "ConfigID", deserialize_with = "nullable")]
    pub config_id: String,
    /// The name of the config.
    #[serde(deserialize_with = "nullable")]
    pub config_name: String,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

/// The file in a container that has the data of a secret or config.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct FileTarget {
    /// The file's path. A relative one is resolved against `/run/secrets` for a secret, and `/` for a
    /// config.
    #[serde(deserialize_with = "nullable")]
    pub name: String,
    /// The owner's user id.
    #[serde(rename = "UID", deserialize_with = "nullable")]
    pub uid: String,
    /// The group id.
    #[serde(rename = "GID", deserialize_with = "nullable")]
    pub gid: String,
    /// Permission bits.
    #[serde(deserialize_with = "nullable")]
    pub mode: u32,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl FileTarget {
    /// The absolute path of the file.
    ///
    /// # Errors
    /// Returns a message for the user if the name is not a file path, or contains `..`.
    pub fn path(&self, is_secret: bool) -> Result<PathBuf, String> {
        let base = Path::new(if is_secret { "/run/secrets" } else { "/" });
        let path: PathBuf = base.join(&self.name).components().collect();

        let leaves_directory = path
            .components()
            .any(|component| component == Component::ParentDir);
        if leaves_directory || path == base || path.parent().is_none() || self.name.contains('\0') {
            return Err(format!(
                "invalid target {:?} of a secret or config",
                self.name
            ));
        }
        Ok(path)
    }

    /// The user id and the group id; root by default.
    ///
    /// # Errors
    /// Returns a message for the user if either is not a number.
    pub fn owner(&self) -> Result<(u32, u32), String> {
        Ok((self.parse_id(&self.uid)?, self.parse_id(&self.gid)?))
    }

    fn parse_id(&self, id: &str) -> Result<u32, String> {
        if id.is_empty() {
            return Ok(0);
        }
        id.parse()
            .map_err(|_| format!("the owner {id:?} of {} must be a number", self.name))
    }
}
