//! What a service manager such as systemd needs from a node.

use super::{RawNode, lock};
use crate::worker::tasks::{Shutdown, stop_unsupervised};

impl RawNode {
    /// Prepares for the host to power off or reboot; call [`shutdown`](Self::shutdown) next.
    ///
    /// Tasks and attachments leave the load balancers of all nodes, and then each task receives its stop
    /// signal and the rest of its grace period, which starts with this call. This needs no quorum, and works
    /// on a locked manager. The node stays in its swarm, and accepts tasks again after its next start.
    pub async fn evacuate(&self) {
        let shutdown = Shutdown::begin();

        // As a transition, because a change of role would replace the worker halfway through.
        let evacuated = self.transition(async move |node| {
            let standby = lock(&node.inner.standby).clone();
            if let Some(active) = node.active() {
                active.worker.evacuate(shutdown).await;
            } else if let Some(standby) = standby {
                standby.drain().await;
            }
            stop_unsupervised(&node.inner.config, shutdown).await;
            Ok(())
        });

        if let Err(error) = evacuated.await {
            tracing::warn!(%error, "cannot stop the tasks before the host shuts down");
        }
    }

    /// Returns once the async runtime, the gossip thread and the data plane have each done a piece of work.
    /// It hangs if one of them does, so it can feed a watchdog. It does not wait for other nodes, because
    /// restarting this one would not bring them back.
    pub async fn prove_progress(&self) {
        let node = self.unowned();
        let check = async move {
            if let Some(active) = node.active() {
                active.worker.network().prove_progress().await;
            }

            // Collecting the findings takes locks all over the node, and so runs into a deadlock there.
            drop(node.findings());
        };
        self.inner.tasks.spawn("progress check", check).await;
    }
}
