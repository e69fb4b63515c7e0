//! Specifications: what users ask for, in the JSON format of the Docker Engine API.
//!
//! The API and the replicated state share these types. As in Go, `null`, absent and empty values are
//! equivalent. Unknown fields are preserved in `extra` or `rest`, and durations are in nanoseconds.

mod access;
mod attachable;
mod byte_strings;
pub(crate) mod closed;
mod container;
mod duration;
mod endpoint;
mod fixed_addresses;
mod generic_resources;
mod health_check;
mod image;
mod keyword;
mod lb_policy;
mod lenient;
pub mod migrated;
mod mount;
mod network;
mod node;
mod normalize;
pub mod object;
mod own_labels;
mod placeholders;
mod platform;
mod privileges;
mod publish_on;
mod requirements;
mod secret;
mod service;
mod shutdown_delay;
mod storage;
mod swarm;
mod task;
mod template;

pub(crate) use access::listed_clients;
pub use access::{AccessLabelError, PolicyDefault, PolicyMode, parse_access, set_access};
pub use container::{
    ConfigReference, ContainerSpec, DnsConfig, FileTarget, SecretReference, Ulimit,
};
pub use duration::{DurationError, parse_duration};
pub use endpoint::{EndpointMode, EndpointSpec, PortConfig, Protocol, PublishMode};
pub use fixed_addresses::{FixedAddressError, FixedAddresses};
pub use generic_resources::GenericResource;
pub use health_check::HealthCheck;
pub use image::ImageReference;
pub use keyword::KeywordError;
pub(crate) use keyword::keywords;
pub use lb_policy::{LbPolicy, LbPolicyError};
pub use lenient::Field;
pub(crate) use lenient::is_default;
pub use mount::{BindOptions, Driver, ImageOptions, Mount, MountKind, TmpfsOptions, VolumeOptions};
pub use network::{
    ConfigFrom, IpamConfig, IpamSpec, NETWORK_OPTIONS, NetworkSpec, VXLAN_ID_LIST, max_mtu,
};
pub use node::{
    Availability, ContainerEngine, EngineDescription, EnginePlugin, NodeDescription, NodeRole,
    NodeSpec, NodeState, TlsInfo,
};
pub use object::Rest;
pub use overlay_lb::swarm::{AccessPolicy, AccessRule, AllowList, Permission, PolicyClient};
pub use own_labels::{IgnoredLabelError, LabelPlace, is_own_label};
pub(crate) use placeholders::{MAX_HOSTNAME_LEN, has_actions};
pub use placeholders::{PlaceholderError, Placeholders, TemplateData};
pub use platform::Platform;
pub use privileges::{CredentialSpec, Privileges, SecurityProfile, SelinuxContext};
pub use publish_on::{PublishOn, PublishOnError};
pub use requirements::BuiltInImage;
pub use secret::{ConfigSpec, RegistryAuth, SecretSpec};
pub use service::{
    FailureAction, GlobalMode, ReplicatedJobMode, ReplicatedMode, ServiceMode, ServiceSpec,
    UpdateConfig, UpdateOrder,
};
pub use shutdown_delay::SHUTDOWN_DELAY_LABEL;
pub(crate) use shutdown_delay::shutdown_delay;
pub use storage::Storage;
pub use swarm::{
    CaConfig, Dispatcher, EncryptionConfig, Orchestration, RaftSpec, SwarmSpec, TaskDefaults,
};
pub use task::{
    NetworkAttachmentSpec, NetworkTarget, Placement, Preference, ResourceLimits, Resources,
    RestartCondition, RestartPolicy, Spread, TaskSpec,
};

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// An object's labels, or any other map with user-defined keys.
pub type Labels = BTreeMap<String, String>;

/// Fields that this crate does not know.
pub type Extra = serde_json::Map<String, serde_json::Value>;

/// A duration in the format of the API: whole nanoseconds.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Nanos(pub i64);

impl Field for Nanos {}

impl Nanos {
    /// Whole seconds; saturates.
    pub const fn from_secs(seconds: i64) -> Self {
        Self(seconds.saturating_mul(1_000_000_000))
    }

    /// As a duration; negative ones count as zero.
    pub fn duration(self) -> Duration {
        Duration::from_nanos(u64::try_from(self.0).unwrap_or(0))
    }
}

impl From<Duration> for Nanos {
    fn from(duration: Duration) -> Self {
        Self(i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX))
    }
}
