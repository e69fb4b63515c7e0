//! The objects of the Docker Engine API, for those who send them and those who receive them.
//!
//! | objects | come from |
//! |---|---|
//! | [`ServiceView`], [`TaskView`], [`NetworkView`] and the other views | our managers' state, or Docker |
//! | [`ContainerDetails`], [`ContainerSummary`], [`SystemInfo`], [`Event`] | Docker or Podman, with our additions |
//! | [`ContainerConfig`], [`InitBody`], [`ConnectRequest`] | clients, and we send them too |
//!
//! Unknown fields survive, as [`api_objects!`](swarm_state::api_objects) describes. The specifications are in
//! [`swarm_state::spec`].
#![forbid(unsafe_code)]

mod common;
mod container;
mod container_config;
mod container_name;
mod disk_usage;
mod endpoint;
#[expect(missing_docs, reason = "fields are named as in the API")]
mod ipam;
mod network;
mod node;
mod node_attachment;
mod secret;
mod service;
mod swarm;
mod system;
mod task;
mod verbose;

pub use common::{CreateResponse, UpdateResponse, VersionView, sha256_hex};
pub use container::{
    ContainerDetails, ContainerState, ContainerSummary, ContainersPruned, Health, HealthLogEntry,
    MountPoint, PortSummary,
};
pub use container_config::{
    ContainerConfig, ContainerRestartPolicy, Created, ExecConfig, ExecStart, HostConfig, Image,
    LogConfig, Volume,
};
pub use container_name::{pause_key, task_of_container};
pub use disk_usage::{DiskUsage, UsageItem, UsageSummary, VolumeUsage};
pub use endpoint::{
    ConnectRequest, EndpointIpamConfig, EndpointSettings, NetworkSettings, NetworkSummary,
    NetworkingConfig, PortBinding, PortMap,
};
pub use ipam::{
    AddressStateView, AuditView, ExplanationView, IpamStatusView, NetworkStatusView,
    SubnetStatusView,
};
pub use network::{ContainerView, NetworkResponse, NetworkView, NetworksPruned, PeerView};
pub use node::{ManagerStatusView, NodeStatusView, NodeView};
pub use secret::{ConfigView, SecretView};
pub use service::{
    EndpointView, JobStatusView, ServiceStatusView, ServiceView, UpdateStatusView, VirtualIpView,
    move_networks_into_template, without_fixed_values,
};
pub use swarm::{InitBody, JoinBody, JoinTokensView, SwarmView, UnlockKeyBody};
pub use system::{
    Actor, AddressPool, ComponentView, EngineView, Event, Plugins, RemoteManagerView,
    SwarmInfoView, SystemInfo, SystemVersion,
};
pub use task::{
    AttachedNetworkSpec, AttachedNetworkView, AttachmentView, ContainerStatusView, IpamOptionsView,
    PortStatusView, TaskStatusView, TaskView,
};
pub use verbose::{BackendView, NetworkServiceView, assigned_network_services, network_services};
