//! The parts of a service's specification that a runtime finds in a [`LaunchSpec`](crate::LaunchSpec).
//!
//! Import them from here, where they follow semver. The crate that defines them is internal.

pub use swarm_state::spec::{
    ConfigReference, ContainerSpec, DnsConfig, Extra, FileTarget, GenericResource, HealthCheck,
    IpamConfig, IpamSpec, KeywordError, Labels, Nanos, NetworkSpec, NetworkTarget, Placement,
    Platform, PortConfig, Preference, Protocol, PublishMode, RegistryAuth, ResourceLimits,
    Resources, RestartCondition, RestartPolicy, SecretReference, Spread, TaskSpec,
};
