//! Runs the [`Standby`] network while the node belongs to a swarm, but has no worker.

use super::{Membership, RawNode, lock};
use crate::{state_file::StateFile, worker::Standby};

impl RawNode {
    /// Starts the standby network if the node is locked or cannot start. A clone gets none, because it
    /// would use the addresses of the original.
    pub(super) async fn start_standby(&self) {
        let is_needed = matches!(
            self.membership(),
            Membership::Locked | Membership::Failed(_)
        );
        let config = &self.inner.config;

        if is_needed
            && lock(&self.inner.standby).is_none()
            && self.clone_finding().is_none()
            && let Ok(Some(state)) = StateFile::load(&config.data_dir).await
        {
            let standby = Standby::start(&state.worker_config(config)).await;
            *lock(&self.inner.standby) = standby;
        }
    }

    pub(super) async fn stop_standby(&self) {
        if let Some(standby) = self.take_standby() {
            standby.stop().await;
        }
    }

    pub(super) fn take_standby(&self) -> Option<Standby> {
        lock(&self.inner.standby).take()
    }
}
