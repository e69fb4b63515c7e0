//! The specification of a service's tasks.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::generic_resources::{self, GenericResource};
use super::keyword::keywords;
use super::lenient::{is_default, nullable};
use super::platform::Platform;
use super::{ContainerSpec, Driver, Extra, Labels, Mount, Nanos};
use crate::api_objects;

/// The specification of a service's tasks.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct TaskSpec {
    /// The container.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container_spec: Option<ContainerSpec>,
    /// Limits and reservations.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
    /// When an ended task is replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restart_policy: Option<RestartPolicy>,
    /// Conditions for its node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placement: Option<Placement>,
    /// The task's networks, without the ingress network.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<NetworkTarget>,
    /// A change of this number replaces all tasks.
    #[serde(deserialize_with = "nullable")]
    pub force_update: u64,
    /// `container` or empty.
    #[serde(
        deserialize_with = "nullable",
        skip_serializing_if = "String::is_empty"
    )]
    pub runtime: String,
    /// Where the container's output goes. Defaults to the engine's setting.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_driver: Option<Driver>,
    /// The task of the runtime `plugin`, which is not supported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plugin_spec: Option<Extra>,
    /// The task of the runtime `attachment`, which stands for a standalone container.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network_attachment_spec: Option<NetworkAttachmentSpec>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl super::Field for TaskSpec {}

api_objects! {
    /// A standalone container in the list of tasks.
    pub struct NetworkAttachmentSpec {
        container_id: String = "ContainerID" or Zero,
    }
}

impl TaskSpec {
    /// The container's image, or an empty string.
    pub fn image(&self) -> &str {
        self.container_spec
            .as_ref()
            .map_or("", |container| &container.image)
    }

    /// The container's mounts.
    pub fn mounts(&self) -> &[Mount] {
        self.container_spec
            .as_ref()
            .map_or(&[], |container| &container.mounts)
    }

    /// The restart policy; absent fields mean Docker's defaults.
    pub fn restart_policy(&self) -> RestartPolicy {
        self.restart_policy.clone().unwrap_or_default()
    }

    /// The constraints of the placement.
    pub fn constraints(&self) -> &[String] {
        self.placement
            .as_ref()
            .map_or(&[], |placement| placement.constraints.as_slice())
    }

    /// The resources that the task reserves on its node.
    pub fn reservations(&self) -> ResourceLimits {
        self.resources
            .as_ref()
            .and_then(|resources| resources.reservations.clone())
            .unwrap_or_default()
    }
}

/// A network of a task.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct NetworkTarget {
    /// A name or an id in requests; in the state the id, or `host`.
    #[serde(
        deserialize_with = "nullable",
        skip_serializing_if = "String::is_empty"
    )]
    pub target: String,
    /// Additional names of the service in this network.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// Options of the endpoint, which are not supported.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub driver_opts: Labels,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl NetworkTarget {
    /// Refers to the network with this name or id.
    #[must_use]
    pub fn new(target: impl Into<String>) -> Self {
        Self {
            target: target.into(),
            ..Self::default()
        }
    }

    /// The target that stands for the network namespace of the task's node.
    pub const HOST: &str = "host";

    /// Whether this is the node's own network instead of an overlay network.
    pub fn is_host(&self) -> bool {
        self.target == Self::HOST
    }
}

/// Limits and reservations.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct Resources {
    /// The most that a task can use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limits: Option<ResourceLimits>,
    /// What the scheduler reserves on a node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reservations: Option<ResourceLimits>,
    /// Swap space in addition to the memory limit; -1 means unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub swap_bytes: Option<i64>,
    /// From 0 to 100; -1 means the host's setting.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_swappiness: Option<i64>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

/// Amounts of processor time and memory.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct ResourceLimits {
    /// Billionths of a processor.
    #[serde(
        rename = "NanoCPUs",
        deserialize_with = "nullable",
        skip_serializing_if = "is_default"
    )]
    pub nano_cpus: i64,
    /// The number of processes, which can only be limited.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub pids: i64,
    /// Bytes of memory.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub memory_bytes: i64,
    /// What a node offers or a task reserves besides those, such as GPUs.
    #[serde(
        deserialize_with = "generic_resources::deserialize",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub generic_resources: Vec<GenericResource>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl ResourceLimits {
    /// Checks the generic resources that a service asks for.
    ///
    /// # Errors
    /// Returns a message for the user unless each is a kind and a count.
    pub fn check_generic_request(&self) -> Result<(), &'static str> {
        for resource in &self.generic_resources {
            let kind = resource.kind();
            let is_count = matches!(resource, GenericResource::Discrete { .. });
            if !is_count || kind.is_empty() || kind.contains(['=', '\0']) {
                return Err(generic_resources::INVALID);
            }
        }
        Ok(())
    }

    /// The number of units of each kind that has any. If a kind has named units, only those count.
    pub(crate) fn generic_counts(&self) -> BTreeMap<String, u64> {
        let mut named: BTreeMap<String, u64> = BTreeMap::new();
        for unit in self.named_units() {
            *named.entry(unit.kind().to_owned()).or_default() += 1;
        }

        let mut counts: BTreeMap<String, u64> = BTreeMap::new();
        for resource in &self.generic_resources {
            if let GenericResource::Discrete {
                kind,
                value: value @ 1..,
            } = resource
            {
                let count = counts.entry(kind.clone()).or_default();
                *count = count.saturating_add(*value);
            }
        }
        counts.append(&mut named);
        counts
    }

    pub(crate) fn named_units(&self) -> BTreeSet<GenericResource> {
        self.generic_resources
            .iter()
            .filter(|resource| matches!(resource, GenericResource::Named { .. }))
            .cloned()
            .collect()
    }
}

/// When an ended task is replaced.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct RestartPolicy {
    /// Absent means [`RestartCondition::Any`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition: Option<RestartCondition>,
    /// Absent means 5 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay: Option<Nanos>,
    /// The maximum number of restarts. Unlimited if 0 or absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u64>,
    /// The window in which restarts are counted. Unlimited if 0 or absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<Nanos>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl RestartPolicy {
    /// When a task is replaced. As in Docker, the default is after any exit.
    pub fn condition(&self) -> RestartCondition {
        self.condition.unwrap_or_default()
    }

    /// Time before the replacement starts. Defaults to 5 s, as in Docker.
    pub fn delay(&self) -> Nanos {
        self.delay.unwrap_or(Nanos::from_secs(5))
    }

    /// The limit of attempts, if there is one.
    pub fn max_attempts(&self) -> Option<u64> {
        self.max_attempts.filter(|limit| *limit > 0)
    }

    /// The time within which attempts are counted, if it is limited.
    pub fn window(&self) -> Option<Nanos> {
        self.window.filter(|window| window.0 > 0)
    }
}

/// Conditions for the nodes of tasks.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct Placement {
    /// `key==value` or `key!=value`, all must hold.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub constraints: Vec<String>,
    /// How tasks are distributed among nodes.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub preferences: Vec<Preference>,
    /// The maximum number of tasks per node, or 0 for no limit.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub max_replicas: u64,
    /// The platforms that the image supports. If empty, any platform will do.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub platforms: Vec<Platform>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Placement {
    /// Whether the image runs on a node.
    pub(crate) fn permits(&self, node: &Platform) -> bool {
        self.platforms.is_empty() || self.platforms.iter().any(|image| image.runs_on(node))
    }
}

/// One placement preference.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct Preference {
    /// Distribute tasks evenly among the values of a label.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spread: Option<Spread>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

/// The label whose values get the same number of tasks.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Spread {
    /// Such as `node.labels.zone`.
    #[serde(deserialize_with = "nullable")]
    pub spread_descriptor: String,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

keywords! {
    /// The condition for the replacement of an ended task.
    RestartCondition {
        /// Always.
        Any = "any",
        /// If its exit code is not 0.
        OnFailure = "on-failure",
        /// Never.
        None = "none",
    }
}
