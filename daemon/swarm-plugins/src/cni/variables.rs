//! The environment variables of a request.

use std::env::{self, VarError};

use serde::Deserialize;

use crate::error::{PluginError, truncated};
use crate::request::{is_identifier, is_interface_name};

/// The value of `CNI_COMMAND`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Command {
    Add,
    Del,
    Check,
    Status,
    Gc,
    Version,
}

/// A container's interface, which identifies an attachment within a network.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Container {
    #[serde(rename = "containerID")]
    pub(super) id: String,
    #[serde(rename = "ifname")]
    pub(super) interface: String,
}

impl Command {
    pub(super) fn from_env() -> Result<Self, PluginError> {
        match required("CNI_COMMAND")?.as_str() {
            "ADD" => Ok(Self::Add),
            "DEL" => Ok(Self::Del),
            "CHECK" => Ok(Self::Check),
            "STATUS" => Ok(Self::Status),
            "GC" => Ok(Self::Gc),
            "VERSION" => Ok(Self::Version),
            other => Err(invalid("CNI_COMMAND", other, "a command of CNI")),
        }
    }
}

impl Container {
    pub(super) fn from_env() -> Result<Self, PluginError> {
        let id = required("CNI_CONTAINERID")?;
        if !is_identifier(&id) {
            return Err(invalid("CNI_CONTAINERID", &id, "the ID of a container"));
        }

        let interface = required("CNI_IFNAME")?;
        if !is_interface_name(&interface) {
            let expected = "the name of an interface";
            return Err(invalid("CNI_IFNAME", &interface, expected));
        }
        Ok(Self { id, interface })
    }
}

/// The path of the container's network namespace.
pub(super) fn namespace() -> Result<String, PluginError> {
    let path = required("CNI_NETNS")?;
    if !path.starts_with('/') {
        return Err(invalid("CNI_NETNS", &path, "an absolute path"));
    }
    Ok(path)
}

/// The value of `CNI_ARGS`; empty if it is not set.
pub(super) fn args() -> Result<String, PluginError> {
    optional("CNI_ARGS")
}

/// The error for a variable with a wrong value.
pub(super) fn invalid(name: &'static str, value: &str, expected: &str) -> PluginError {
    PluginError::Variable {
        name,
        problem: format!("has {:?}, which is not {expected}", truncated(value)),
    }
}

fn required(name: &'static str) -> Result<String, PluginError> {
    let value = optional(name)?;
    if value.is_empty() {
        return Err(PluginError::Variable {
            name,
            problem: "is not set".to_owned(),
        });
    }
    Ok(value)
}

fn optional(name: &'static str) -> Result<String, PluginError> {
    match env::var(name) {
        Ok(value) => Ok(value),
        Err(VarError::NotPresent) => Ok(String::new()),
        Err(VarError::NotUnicode(value)) => Err(invalid(name, &value.to_string_lossy(), "UTF-8")),
    }
}
