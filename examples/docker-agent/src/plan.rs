//! What should run on this host. The file stands in for your scheduler and its database.

use std::{collections::BTreeMap, fs, path::Path};

use serde::{Deserialize, Serialize};

use crate::Result;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Plan {
    /// Only the first host, which is the manager, can create or change a service.
    #[serde(default)]
    pub(crate) services: BTreeMap<String, Service>,
    pub(crate) containers: BTreeMap<String, Spec>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Service {
    /// The TCP ports to open on every host, each with the members' port.
    #[serde(default)]
    pub(crate) ports: BTreeMap<u16, u16>,
}

/// A container that is started again whenever it exits.
#[derive(Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    pub(crate) image: String,
    pub(crate) command: Option<Vec<String>>,
    /// The service that it is a member of.
    pub(crate) service: Option<String>,
}

impl Plan {
    pub(crate) fn load(path: &Path) -> Result<Self> {
        let text = fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
        serde_json::from_slice(&text).map_err(|error| format!("{}: {error}", path.display()).into())
    }
}
