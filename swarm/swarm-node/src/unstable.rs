//! Docker's semantics, through [`Node::raw`](crate::Node::raw): the cluster state, services with tasks, logs and errors.
//!
//! **This module is exempt from semver** and may change in any release.

pub use overlay_dataplane::{
    DataPlaneStats, LinkName, NetNs, Traffic,
    health::{check_docker_bridge_rules, check_mesh_ports},
    host::link_index,
};
pub use overlay_linux::shell;
pub use swarm_state::{
    NetworkId, NodeId, RequestError, RequestErrorKind, ServiceId, TaskId,
    spec::{NodeRole, Protocol},
};

pub use crate::{
    config::{InitRequest, JoinRequest, NodeConfig},
    manager::{
        edited_file::candidate_originals,
        stored_log::{ReadLogError, read_log},
        temporary_states::ManagerHealth,
    },
    node::{
        GatewayEndpoint, GossipStats, LocalState, LocalStatus, ManagerStats, NetworkPeer,
        NodeStats, OwnTask, RawNode, RestoreMode, StartError,
    },
    rpc::{LogItem, LogOptions, TaskLine, TaskLogs},
    worker::attachments::is_attachment_dns_addr,
    worker::tasks::health::{HealthChange, HealthResult, HealthStatus, TaskHealth},
};

impl From<crate::Id> for NetworkId {
    fn from(id: crate::Id) -> Self {
        Self::new(id.0)
    }
}

impl From<crate::Id> for TaskId {
    fn from(id: crate::Id) -> Self {
        Self::new(id.0)
    }
}

/// Node health reports and connection traces.
pub mod diagnosis {
    pub use swarm_diagnosis::*;
}

/// The protocol between nodes.
pub mod rpc {
    pub use crate::rpc::*;
}

/// Certificates, tokens and keys.
pub mod security {
    pub use crate::security::*;
}
