//! The startup context shared by `init`, `join`, restarts and role changes.

use swarm_io::{Alarm, blocking};
use swarm_state::{Change, RequestError, object::HostNetworks, spec::Availability};
use tokio::sync::broadcast;

use crate::{
    config::NodeConfig,
    errors::{host_error, invalid_argument},
    worker::{HealthChanges, WorkerConfig, network::host_routes},
};

/// One attempt to start a worker and, if needed, a manager.
#[derive(Debug)]
pub(crate) struct Launch {
    pub(crate) config: NodeConfig,
    #[cfg_attr(
        not(feature = "manager"),
        expect(dead_code, reason = "only managers have the state")
    )]
    pub(crate) changes: broadcast::Sender<Change>,
    pub(crate) health_changes: HealthChanges,
    /// Each attempt has its own alarm, so that tasks exiting during its teardown don't fail the whole node.
    pub(crate) alarm: Alarm,
}

/// Why a stored membership cannot be resumed.
pub(crate) enum ResumeError {
    #[cfg_attr(
        not(feature = "manager"),
        expect(dead_code, reason = "only managers are locked")
    )]
    Locked,
    Rejected(RequestError),
}

impl From<RequestError> for ResumeError {
    fn from(error: RequestError) -> Self {
        Self::Rejected(error)
    }
}

/// Returns the networks in use on a new node's host, including its future gateway bridge.
pub(crate) async fn read_networks(config: WorkerConfig) -> Result<HostNetworks, RequestError> {
    let read = blocking(move || {
        let gateway = host_routes::select_gateway(&config);
        host_routes::read(&config, gateway)
    });
    read.await.map_err(host_error)
}

pub(crate) fn parse_availability(text: &str) -> Result<Availability, RequestError> {
    if text.is_empty() {
        return Ok(Availability::Active);
    }
    text.parse()
        .map_err(|_| invalid_argument(format!("invalid Availability: {text:?}")))
}
