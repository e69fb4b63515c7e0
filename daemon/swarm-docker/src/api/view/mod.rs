//! The API's JSON response objects. They have the same fields as Docker's and are computed from the state
//! without I/O.
//!
//! Docker's Go client parses addresses, prefixes and MAC addresses, and fails on the whole response
//! if one is invalid. So these fields have address types here, never `String`.
#![expect(missing_docs, reason = "fields are named as in the Engine API")]

mod ipam;
mod network;
mod node;
mod node_attachment;
mod secret;
mod service;
mod swarm;
mod task;
mod verbose;

pub use ipam::{
    AddressStateView, AuditView, ExplanationView, IpamStatusView, NetworkStatusView,
    SubnetStatusView,
};
pub use network::{ConfigFromView, ContainerView, IpamView, NetworkView, PeerView, SubnetView};
pub use node::{ManagerStatusView, NodeStatusView, NodeView};
pub use secret::{ConfigView, SecretView};
pub use service::{
    EndpointView, JobStatusView, ServiceStatusView, ServiceView, UpdateStatusView, VirtualIpView,
};
pub(crate) use service::{move_networks_into_template, without_fixed_values};
pub(crate) use swarm::state_name;
pub use swarm::{JoinTokensView, SwarmSettingsView, SwarmView};
pub use task::{
    AttachedNetworkView, AttachmentView, ContainerStatusView, PortStatusView, TaskStatusView,
    TaskView,
};
pub use verbose::{BackendView, InfoView, NetworkServiceView};
pub(crate) use verbose::{
    assigned_services as assigned_network_services, services as network_services,
};

use std::fmt::Display;

use serde::{Serialize, Serializer};
use swarm_state::Timestamp;
use swarm_state::object::Meta;

/// Version of an object. A request to update the object must contain it.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct VersionView {
    pub index: u64,
}

/// The fields that all objects have.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct MetaView {
    #[serde(rename = "ID")]
    pub id: String,
    pub version: VersionView,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
}

impl MetaView {
    pub(crate) fn new(id: &impl ToString, meta: Meta) -> Self {
        Self {
            id: id.to_string(),
            version: VersionView {
                index: meta.version,
            },
            created_at: meta.created_at,
            updated_at: meta.updated_at,
        }
    }
}

/// Serialises an absent address as `""`, which is Go's text for the zero value of its address
/// types.
fn or_empty<S: Serializer>(addr: &Option<impl Display>, serializer: S) -> Result<S::Ok, S::Error> {
    match addr {
        Some(addr) => serializer.collect_str(addr),
        None => serializer.serialize_str(""),
    }
}
