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
pub use node::{Hold, HostNetworks, ManagerStatus, Node, NodeStatus, Renewal};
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
    /// The state's time when the object was created, for ordering and timers.
    pub created_at: Timestamp,
    /// The state's time when the object was last changed.
    pub updated_at: Timestamp,
    /// The leader's clock at `created_at`, if it differed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    created_date: Option<Timestamp>,
    /// The leader's clock at `updated_at`, if it differed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    updated_date: Option<Timestamp>,
}

impl Meta {
    pub(crate) fn new(index: u64, at: Timestamp, clock: Option<Timestamp>) -> Self {
        let date = clock.filter(|date| *date != at);
        Self {
            version: index,
            spec_version: index,
            created_at: at,
            updated_at: at,
            created_date: date,
            updated_date: date,
        }
    }

    /// When the object was created, by the leader's clock.
    pub fn created_date(&self) -> Timestamp {
        self.created_date.unwrap_or(self.created_at)
    }

    /// When the object was last changed, by the leader's clock.
    pub fn updated_date(&self) -> Timestamp {
        self.updated_date.unwrap_or(self.updated_at)
    }

    /// Converts another time in the object's life into a date, going by the nearer of the two known ones.
    pub fn date_of(&self, time: Timestamp) -> Timestamp {
        if time.since(self.created_at) < self.updated_at.since(time) {
            time.minus(self.created_at.since(self.created_date()))
        } else {
            time.minus(self.updated_at.since(self.updated_date()))
        }
    }

    pub(crate) fn update(&mut self, index: u64, at: Timestamp, clock: Option<Timestamp>) {
        self.version = index;
        self.updated_at = at;
        self.updated_date = clock.filter(|date| *date != at);
    }

    /// Records a change of the specification.
    pub(crate) fn update_spec(&mut self, index: u64, at: Timestamp, clock: Option<Timestamp>) {
        self.update(index, at, clock);
        self.spec_version = index;
    }
}
