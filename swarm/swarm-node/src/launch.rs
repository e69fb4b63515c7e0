//! The startup context shared by `init`, `join`, restarts and role changes.

use std::time::Duration;

use swarm_io::{Alarm, Spawner, blocking};
use swarm_state::{Change, RequestError, object::HostNetworks, spec::Availability};
use tokio::{sync::broadcast, time::sleep};
use tokio_util::sync::CancellationToken;

use crate::{
    config::NodeConfig,
    errors::{cannot, invalid_argument, unavailable},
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
    /// Cancelled when the node is asked to stop or to leave, which has to wait for this attempt.
    pub(crate) interruption: CancellationToken,
    /// For work that outlasts the attempt.
    pub(crate) tasks: Spawner,
}

impl Launch {
    /// Waits for a transfer, which may take any time unless the node has to stop or to leave.
    pub(crate) async fn unless_interrupted(
        &self,
        transfer: impl Future<Output = Result<(), RequestError>>,
    ) -> Result<(), RequestError> {
        let interrupted = async {
            self.interruption.cancelled().await;
            sleep(INTERRUPTION_GRACE).await;
        };
        tokio::select! {
            result = transfer => result,
            () = interrupted => Err(unavailable("the node was asked to stop or to leave before it had the managers' state")),
        }
    }
}

/// On an ordinary link, a join or a promotion still completes within this time.
const INTERRUPTION_GRACE: Duration = Duration::from_secs(10);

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
        let gateway = host_routes::select_gateway(&config)?;
        host_routes::read(&config, gateway)
    });
    read.await.map_err(cannot("read the host's routes"))
}

pub(crate) fn parse_availability(text: &str) -> Result<Availability, RequestError> {
    if text.is_empty() {
        return Ok(Availability::Active);
    }
    text.parse()
        .map_err(|_| invalid_argument(format!("invalid Availability: {text:?}")))
}
