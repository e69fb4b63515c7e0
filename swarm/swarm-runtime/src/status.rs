//! The current status of a runtime's container engine.

use std::{collections::BTreeMap, path::PathBuf};

use swarm_api::AddressPool;
use swarm_state::spec::GenericResource;

/// The container engine of a runtime: see [`TaskRuntime::engine`](crate::TaskRuntime::engine).
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct EngineStatus {
    /// The unix socket of its Engine API.
    pub socket: PathBuf,
    /// The engine's name, such as `Docker` or `Podman`. Empty if it has never responded.
    pub name: String,
    /// The engine's version. Empty if it has never responded.
    pub version: String,
    /// The newest version of the Engine API that it speaks, such as `1.41`.
    pub api_version: String,
    /// The oldest version that it accepts.
    pub min_api_version: String,
    /// Why the engine is currently unusable, and how to fix it. Meanwhile, the node is not assigned
    /// tasks that need an engine.
    pub failure: Option<String>,
    /// Why a responsive engine still cannot run tasks, such as the `userns-remap` setting.
    pub incompatibility: Option<String>,
    /// Whether the engine is a node of a swarm of its own.
    pub is_in_swarm_mode: bool,
    /// Whether the engine has authorization plugins. They would not see a container's requests for the swarm, so
    /// a mount of the engine's socket is then left as it is.
    pub has_authorization_plugins: bool,
    /// The engine's labels, available to placement constraints as `engine.labels`.
    pub labels: BTreeMap<String, String>,
    /// What services can reserve on this node besides CPUs and memory, such as GPUs.
    pub generic_resources: Vec<GenericResource>,
    /// The address ranges that the administrator has set aside for containers, if any.
    pub address_pools: Vec<AddressPool>,
}
