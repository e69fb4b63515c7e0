//! The startup context shared by `init`, `join`, restarts and role changes.

use swarm_io::{Alarm, blocking};
use swarm_state::{Change, RequestError, object::HostNetworks, spec::Availability};
use tokio::sync::broadcast;

use super::{
    RawNode,
    errors::{internal, invalid_argument},
};
use crate::{
    config::NodeConfig,
    worker::{HealthChanges, WorkerConfig, network::host_routes},
};

/// One attempt to start a worker and, if needed, a manager.
#[derive(Debug)]
pub(super) struct Launch {
    pub(super) config: NodeConfig,
    pub(super) changes: broadcast::Sender<Change>,
    pub(super) health_changes: HealthChanges,
    /// Each attempt has its own alarm, so that tasks exiting during its teardown don't fail the whole node.
    pub(super) alarm: Alarm,
}

/// Why a stored membership cannot be resumed.
pub(super) enum ResumeError {
    Locked,
    Rejected(RequestError),
}

impl From<RequestError> for ResumeError {
    fn from(error: RequestError) -> Self {
        Self::Rejected(error)
    }
}

impl RawNode {
    pub(super) fn launch(&self) -> Launch {
        Launch {
            config: self.inner.config.clone(),
            changes: self.inner.changes.clone(),
            health_changes: self.inner.health_changes.clone(),
            alarm: Alarm::default(),
        }
    }
}

/// Returns the networks in use on a new node's host, including its future gateway bridge.
pub(super) async fn read_networks(config: WorkerConfig) -> Result<HostNetworks, RequestError> {
    let read = blocking(move || {
        let gateway = host_routes::select_gateway(&config);
        host_routes::read(&config, gateway)
    });
    read.await.map_err(internal)
}

pub(super) fn parse_availability(text: &str) -> Result<Availability, RequestError> {
    if text.is_empty() {
        return Ok(Availability::Active);
    }
    text.parse()
        .map_err(|_| invalid_argument(format!("invalid Availability: {text:?}")))
}
