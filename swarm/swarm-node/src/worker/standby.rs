//! Keeps the network running while the worker cannot start, because the node is locked or its manager has failed.
//!
//! The node's tasks and attachments are still running and receiving traffic, so DNS and encrypted networks
//! are served from the last saved state. That state stays frozen until a worker starts.

use std::{fmt, sync::Arc};

use swarm_state::Assignment;

use super::{config::WorkerConfig, network::NodeNetwork, recovery::recover, saved};

/// A data plane without a worker. It must be stopped before a worker starts.
#[derive(Clone)]
pub(crate) struct Standby {
    pub(super) network: Arc<NodeNetwork>,
    #[cfg_attr(not(feature = "unstable"), expect(dead_code, reason = "for draining"))]
    pub(super) assignment: Arc<Assignment>,
}

impl Standby {
    /// Returns `None` if there is no saved assignment for this address, or if the data plane fails to start.
    pub(crate) async fn start(config: &WorkerConfig) -> Option<Self> {
        let assignment = Arc::new(saved::load_any(&config.node.data_dir).await.ok()??);
        if !assignment.is_for(config.addresses.control.advertised) {
            return None;
        }

        let recovered = recover(config, assignment.node, Some(&assignment))
            .await
            .inspect_err(|error| tracing::warn!(%error, "DNS and encrypted networks do not work"))
            .ok()?;
        Some(Self {
            network: recovered.network,
            assignment,
        })
    }

    /// Stops the data plane, handing its sockets over to the next one.
    pub(crate) async fn stop(self) {
        self.network.data_plane.stop().await;
    }
}

impl fmt::Debug for Standby {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Standby").finish_non_exhaustive()
    }
}
