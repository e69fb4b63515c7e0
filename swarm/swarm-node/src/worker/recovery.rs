//! Takes over the network and workloads of the previous daemon.

use std::sync::Arc;

use swarm_state::{Assignment, NodeId};

use super::{
    attachments::{self, AdoptError, Records, Supervisor},
    config::WorkerConfig,
    network::{ConnectError, NodeNetwork, saved_endpoints},
    tasks,
};
use crate::errors::{cannot, cause};

/// A paused data plane that has been told about everything the previous daemon left running.
pub(super) struct Recovered {
    pub(super) network: Arc<NodeNetwork>,
    pub(super) attachments: Supervisor,
    /// `None` if the node has no runtime.
    pub(super) tasks: Option<tasks::Adopted>,
}

/// Why a worker did not start. The workloads and their networks are unchanged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartWorkerError {
    #[error(transparent)]
    DataPlane(#[from] overlay_dataplane::StartError),
    #[error(transparent)]
    Attachments(#[from] AdoptError),
    #[error(transparent)]
    Tasks(#[from] tasks::AdoptError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
}

impl From<StartWorkerError> for swarm_state::RequestError {
    fn from(error: StartWorkerError) -> Self {
        use overlay_dataplane::StartError::{StateDir, System};

        let error =
            if let StartWorkerError::DataPlane(StateDir { error: io, .. } | System { error: io }) =
                &error
            {
                cause(&error, Some(io.kind()))
            } else {
                error.into()
            };
        cannot("start the node's network")(error)
    }
}

/// Starts the data plane with the `saved` assignment.
pub(super) async fn recover(
    config: &WorkerConfig,
    node: NodeId,
    saved: Option<&Arc<Assignment>>,
) -> Result<Recovered, StartWorkerError> {
    let data_dir = &config.node.data_dir;

    // Find all workloads before starting the data plane, because it disconnects any that it isn't told about.
    let attachments = attachments::find(&Records::new(data_dir), saved.cloned()).await?;
    let tasks = tasks::Adopted::find(&config.node, saved.cloned()).await?;

    let network = NodeNetwork::start(config, node).await?;
    if let Some(saved) = saved {
        let saved = Arc::clone(saved);
        network
            .change_workload(move |network| network.set_assignment(&saved))
            .await;
    }

    let connected = async {
        if let Some(tasks) = &tasks {
            tasks.connect(&network).await?;
        }
        attachments::connect(&attachments, &network).await
    };
    if let Err(error) = connected.await {
        // Wait for this data plane to stop, or the next attempt could not start its own.
        network.data_plane.stop().await;
        return Err(error.into());
    }

    // Once the endpoints are restored, the DNS server answers queries. Without an assignment it would say that
    // their names don't exist, so keep them waiting instead.
    if saved.is_some() {
        saved_endpoints::restore(data_dir, &network).await;
    }

    Ok(Recovered {
        network,
        attachments,
        tasks,
    })
}
