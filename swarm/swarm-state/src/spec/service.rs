//! The specification of a service.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Number;

use super::keyword::keywords;
use super::lenient::{is_default, nullable};
use super::{EndpointSpec, Extra, Labels, Nanos, NetworkTarget, RegistryAuth, TaskSpec};
use crate::NetworkId;

/// The body of `POST /services/create` and of updates.
///
/// ```
/// use swarm_state::spec::ServiceSpec;
///
/// let spec: ServiceSpec = serde_json::from_str(r#"{"Name":"web","Mode":{"Replicated":{}},"New":1}"#)?;
/// assert_eq!(spec.replicas(), Some(1));
/// assert!(serde_json::to_string(&spec)?.contains(r#""New":1"#));
/// # Ok::<(), serde_json::Error>(())
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceSpec {
    /// Unique among services.
    #[serde(deserialize_with = "nullable")]
    pub name: String,
    /// Labels of the service.
    #[serde(deserialize_with = "nullable")]
    pub labels: Labels,
    /// The specification of its tasks.
    #[serde(deserialize_with = "nullable")]
    pub task_template: TaskSpec,
    /// The mode, which determines the number of tasks.
    #[serde(deserialize_with = "nullable")]
    pub mode: ServiceMode,
    /// How tasks are replaced when the template changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub update_config: Option<UpdateConfig>,
    /// How tasks are replaced during a rollback.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollback_config: Option<UpdateConfig>,
    /// The deprecated predecessor of [`TaskSpec::networks`].
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<NetworkTarget>,
    /// Endpoint mode and published ports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint_spec: Option<EndpointSpec>,
    /// The credentials with which nodes pull its image (`--with-registry-auth`). The API has them
    /// in a header, and never returns them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub registry_auth: Option<RegistryAuth>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl super::Field for ServiceSpec {}

impl ServiceSpec {
    /// Whether a stored specification, which gives its networks by their ids, has this network.
    pub fn is_in_network(&self, network: NetworkId) -> bool {
        self.task_networks()
            .iter()
            .any(|target| target.target == network.as_str())
    }

    /// The desired number of replicas, which defaults to 1, or `None` if the service is not replicated.
    pub fn replicas(&self) -> Option<u64> {
        match &self.mode {
            ServiceMode::Replicated(replicated) => Some(replicated.replicas.unwrap_or(1)),
            ServiceMode::Global(_) | ServiceMode::ReplicatedJob(_) | ServiceMode::GlobalJob(_) => {
                None
            }
        }
    }

    /// The endpoint, with Docker's defaults.
    pub fn endpoint(&self) -> EndpointSpec {
        self.endpoint_spec.clone().unwrap_or_default()
    }

    /// The tasks' networks, taken from the template or else from the deprecated field.
    pub fn task_networks(&self) -> &[NetworkTarget] {
        if self.task_template.networks.is_empty() {
            &self.networks
        } else {
            &self.task_template.networks
        }
    }
}

/// The mode of a service, which determines the number of tasks.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ServiceMode {
    /// A fixed number of tasks.
    Replicated(ReplicatedMode),
    /// One task on each node.
    Global(GlobalMode),
    /// A fixed number of tasks that run until they complete.
    ReplicatedJob(ReplicatedJobMode),
    /// One task on each node that runs until it completes.
    GlobalJob(GlobalMode),
}

impl ServiceMode {
    /// A fixed number of tasks.
    pub fn replicated(replicas: u64) -> Self {
        Self::Replicated(ReplicatedMode {
            replicas: Some(replicas),
            ..ReplicatedMode::default()
        })
    }

    /// The number that scaling changes: the replicas, or a job's completions. `None` if the mode is global.
    pub const fn scale_mut(&mut self) -> Option<&mut Option<u64>> {
        match self {
            Self::Replicated(mode) => Some(&mut mode.replicas),
            Self::ReplicatedJob(mode) => Some(&mut mode.total_completions),
            Self::Global(_) | Self::GlobalJob(_) => None,
        }
    }

    /// The name of the mode as `docker service ls` prints it.
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Replicated(_) => "replicated",
            Self::Global(_) => "global",
            Self::ReplicatedJob(_) => "replicated job",
            Self::GlobalJob(_) => "global job",
        }
    }

    /// Fills in absent numbers with Docker's defaults.
    pub fn fill_defaults(&mut self) {
        match self {
            Self::Replicated(mode) => {
                mode.replicas.get_or_insert(1);
            }
            Self::ReplicatedJob(mode) => {
                let concurrent = *mode.max_concurrent.get_or_insert(1);
                mode.total_completions.get_or_insert(concurrent);
            }
            Self::Global(_) | Self::GlobalJob(_) => {}
        }
    }

    /// Whether there is one task per node.
    pub const fn is_global(&self) -> bool {
        matches!(self, Self::Global(_) | Self::GlobalJob(_))
    }

    /// Whether tasks run until they complete.
    pub const fn is_job(&self) -> bool {
        matches!(self, Self::ReplicatedJob(_) | Self::GlobalJob(_))
    }
}

impl Default for ServiceMode {
    fn default() -> Self {
        Self::Replicated(ReplicatedMode::default())
    }
}

/// The fields of [`ServiceMode::Replicated`].
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ReplicatedMode {
    /// Absent means 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u64>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

/// The fields of [`ServiceMode::ReplicatedJob`].
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ReplicatedJobMode {
    /// Tasks that run at the same time; absent means 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_concurrent: Option<u64>,
    /// Tasks that have to complete; absent means `max_concurrent`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total_completions: Option<u64>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

/// The fields of [`ServiceMode::Global`]: only unknown ones.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct GlobalMode {
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

/// How an update replaces tasks.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct UpdateConfig {
    /// How many slots are updated at a time. 0 means all of them.
    #[serde(deserialize_with = "nullable")]
    pub parallelism: u64,
    /// Time between two slots.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub delay: Nanos,
    /// Absent means [`FailureAction::Pause`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure_action: Option<FailureAction>,
    /// A task that exits within this time of starting is considered a failure of the update. Defaults
    /// to 5 s if 0 or absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub monitor: Option<Nanos>,
    /// Tolerated ratio of failed tasks, 0 to 1.
    pub max_failure_ratio: Number,
    /// Absent means [`UpdateOrder::StopFirst`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<UpdateOrder>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl UpdateConfig {
    /// The configuration of services that have none: one slot at a time, 5 s monitor time, pause on
    /// failure, stop first.
    pub fn docker_default() -> Self {
        Self {
            parallelism: 1,
            ..Self::default()
        }
    }

    /// The monitor time. Defaults to 5 s, as in Docker.
    pub fn monitor(&self) -> Nanos {
        self.monitor
            .filter(|monitor| monitor.0 > 0)
            .unwrap_or(Nanos::from_secs(5))
    }

    /// The reaction to failures. Pause by default, as in Docker.
    pub fn failure_action(&self) -> FailureAction {
        self.failure_action.unwrap_or_default()
    }

    /// The order of stop and start. Stop first by default, as in Docker.
    pub fn order(&self) -> UpdateOrder {
        self.order.unwrap_or_default()
    }

    /// The tolerated ratio of failed tasks.
    pub fn max_failure_ratio(&self) -> f64 {
        self.max_failure_ratio.as_f64().unwrap_or(0.0)
    }
}

impl Default for UpdateConfig {
    fn default() -> Self {
        Self {
            parallelism: 0,
            delay: Nanos::default(),
            failure_action: None,
            monitor: None,
            max_failure_ratio: Number::from(0),
            order: None,
            extra: Extra::new(),
        }
    }
}

keywords! {
    /// The reaction to too many failed tasks of an update.
    FailureAction {
        /// The update pauses.
        Pause = "pause",
        /// The update continues.
        Continue = "continue",
        /// The service returns to its previous specification.
        Rollback = "rollback",
    }

    /// The order in which the tasks of a slot are replaced.
    UpdateOrder {
        /// The old task stops before the new one starts.
        StopFirst = "stop-first",
        /// The new task starts before the old one stops.
        StartFirst = "start-first",
    }
}

impl Serialize for ServiceMode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut wire = ModeWire::default();
        match self {
            Self::Replicated(mode) => wire.replicated = Some(mode.clone()),
            Self::Global(mode) => wire.global = Some(mode.clone()),
            Self::ReplicatedJob(mode) => wire.replicated_job = Some(mode.clone()),
            Self::GlobalJob(mode) => wire.global_job = Some(mode.clone()),
        }
        wire.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ServiceMode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match ModeWire::deserialize(deserializer)? {
            ModeWire {
                replicated: Some(mode),
                global: None,
                replicated_job: None,
                global_job: None,
            } => Ok(Self::Replicated(mode)),
            ModeWire {
                replicated: None,
                global: Some(mode),
                replicated_job: None,
                global_job: None,
            } => Ok(Self::Global(mode)),
            ModeWire {
                replicated: None,
                global: None,
                replicated_job: Some(mode),
                global_job: None,
            } => Ok(Self::ReplicatedJob(mode)),
            ModeWire {
                replicated: None,
                global: None,
                replicated_job: None,
                global_job: Some(mode),
            } => Ok(Self::GlobalJob(mode)),
            ModeWire {
                replicated: None,
                global: None,
                replicated_job: None,
                global_job: None,
            } => Ok(Self::default()),
            ModeWire { .. } => Err(serde::de::Error::custom(
                "must specify only one service mode",
            )),
        }
    }
}

/// The JSON format: an object with one of these keys.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ModeWire {
    #[serde(skip_serializing_if = "Option::is_none")]
    replicated: Option<ReplicatedMode>,
    #[serde(skip_serializing_if = "Option::is_none")]
    global: Option<GlobalMode>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replicated_job: Option<ReplicatedJobMode>,
    #[serde(skip_serializing_if = "Option::is_none")]
    global_job: Option<GlobalMode>,
}
