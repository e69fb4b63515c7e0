//! The parts of a service's specification that a runtime finds in a [`LaunchSpec`](crate::LaunchSpec).
//!
//! Import them from here, where they follow semver. The crate that defines them is internal.

#[doc(no_inline)]
pub use serde_json::{Map, Value};
pub use swarm_state::spec::{
    BindOptions, ConfigFrom, ConfigReference, ContainerSpec, CredentialSpec, DnsConfig, Driver,
    Extra, FileTarget, GenericResource, HealthCheck, ImageOptions, IpamConfig, IpamSpec,
    KeywordError, Labels, Mount, MountKind, Nanos, NetworkAttachmentSpec, NetworkSpec,
    NetworkTarget, Placement, Platform, PortConfig, Preference, Privileges, Protocol, PublishMode,
    RegistryAuth, ResourceLimits, Resources, Rest, RestartCondition, RestartPolicy,
    SecretReference, SecurityProfile, SelinuxContext, Spread, TaskSpec, TmpfsOptions, Ulimit,
    VolumeOptions,
};
