//! The plain data types that callers use to describe the cluster.

mod cluster;
mod config;
mod endpoint;
mod fast_path;
mod host;
mod id;
mod keyring;
mod network;
mod probe_flows;
mod service;
mod workload;

pub use cluster::Description;
pub use config::Config;
pub use endpoint::{Endpoint, Interface};
#[cfg(not(feature = "fast-path"))]
pub(crate) use fast_path::FastPath;
#[cfg(feature = "fast-path")]
pub use fast_path::{FastPath, ParseFastPathError};
pub use host::{GroPort, Host, HostProfile};
pub use id::{HostId, NetworkId, ObjectId, ServiceId, WorkloadId};
pub use keyring::Keyring;
pub use network::{Forwarding, Network, NetworkKind};
pub use overlay_core::{
    MacAddr, MacAddrError, Vni, VniError,
    seal::{Algorithm, AlgorithmError, KeyError, KeyId},
    wire::IpVersion,
};
pub use overlay_lb::{
    Protocol, UnknownProtocol,
    swarm::{
        AccessPolicy, AccessRule, AllowList, AllowListError, NamedPort, Permission, Phase,
        PolicyClient, PortKey, PortRange, PublishedPort, ServicePolicy,
    },
};
pub use overlay_linux::{
    link::{LinkName, LinkNameError},
    netns::NetNs,
};
pub use probe_flows::ProbeFlows;
pub use service::{PublishOn, Service};
pub use workload::{HostAccess, Workload, WorkloadKind, WorkloadSettings};
