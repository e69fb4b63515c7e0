//! The objects of the replicated state.

mod attachment;
mod attachment_report;
mod cluster;
mod encryption;
mod epoch;
mod network;
mod node;
mod secret;
mod service;
mod task;

pub use attachment::{AttachmentGrant, Reservation};
pub use attachment_report::{AttachmentReport, PortRange, Readiness};
pub use cluster::{Cluster, GossipKey, JoinTokens, StoredCa};
pub use encryption::{Cipher, KeyBytes, KeyRotation, KeyRotationStep, Keyring, NetworkKeys};
pub use epoch::Epoch;
pub use network::{DataPlaneMode, EngineNetwork, Network};
pub use node::{HostNetworks, ManagerStatus, Node, NodeStatus, Renewal};
pub use secret::{Config, Secret};
pub(crate) use service::UNPUBLISHED_PORT_TIMEOUT;
pub use service::{JobStatus, Service, ServiceEndpoint, UpdateState, UpdateStatus, VirtualIp};
pub(crate) use task::TaskSlot;
pub use task::{
    ContainerStatus, ExitCause, NetworkAttachment, Task, TaskExit, TaskPort, TaskState, TaskStatus,
};

use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// An object's version and timestamps.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct Meta {
    /// Index of the log entry that last changed the object.
    pub version: u64,
    /// Index of the log entry that last changed its specification. Updates must contain this
    /// version or a later one.
    pub spec_version: u64,
    /// When the object was created.
    pub created_at: Timestamp,
    /// When the object was last changed.
    pub updated_at: Timestamp,
}

impl Meta {
    pub(crate) const fn new(index: u64, at: Timestamp) -> Self {
        Self {
            version: index,
            spec_version: index,
            created_at: at,
            updated_at: at,
        }
    }

    pub(crate) const fn update(&mut self, index: u64, at: Timestamp) {
        self.version = index;
        self.updated_at = at;
    }

    /// Records a change of the specification.
    pub(crate) const fn update_spec(&mut self, index: u64, at: Timestamp) {
        self.update(index, at);
        self.spec_version = index;
    }
}
