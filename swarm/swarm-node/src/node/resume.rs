//! Resumes the membership that is stored in the data directory.

use std::time::Duration;

use swarm_diagnosis::wording::wording;
use swarm_state::{InstalledVersion, RequestError, RequestErrorKind, Version};
use tokio::time::{sleep, timeout};

use super::{Membership, RawNode, Transition, active::ActiveNode, advertise};
use crate::{
    clock,
    launch::ResumeError,
    manager,
    security::DataKey,
    state_file::{StateFile, load_identity, was_removed},
    worker::Standby,
};

impl RawNode {
    /// Resumes the stored membership, retrying in the background on failure. The cause is often transient,
    /// such as the previous daemon still holding the port.
    pub(super) async fn resume_or_retry(&self, transition: &Transition) {
        // A `Failed` membership already has a retry loop, so don't start a second one.
        let is_retrying = matches!(self.membership(), Membership::Failed(_));
        if !self.resume(transition).await && !is_retrying {
            self.inner.tasks.spawn("resume", self.unowned().retry());
        }
    }

    async fn retry(self) {
        loop {
            sleep(RETRY_INTERVAL).await;
            let Ok(transition) = self.begin_transition().await else {
                return;
            };

            // The node may have left the swarm meanwhile.
            if !matches!(self.membership(), Membership::Failed(_)) || self.resume(&transition).await
            {
                return;
            }
        }
    }

    /// Resumes the stored membership, if there is one. Returns false if that failed.
    pub(super) async fn resume(&self, transition: &Transition) -> bool {
        match self.start_stored(transition).await {
            Ok(Some(node)) => self.activate(transition, node),
            Ok(None) if was_removed(&self.inner.config.data_dir).await => {
                transition.set_membership(Membership::Removed);
            }
            Ok(None) => transition.set_membership(Membership::Inactive),
            Err(ResumeError::Locked) => {
                tracing::warn!("{}", wording().started_locked());
                transition.set_membership(Membership::Locked);
                self.start_standby().await;
            }
            Err(ResumeError::Rejected(error)) => {
                // The attempt is repeated every second, so each reason is logged only once.
                if !self.has_failed_with(&error.message) {
                    tracing::error!(
                        reason = wording().message(&error),
                        "cannot resume the node's membership; trying again every second"
                    );
                }
                transition.set_membership(Membership::Failed(error));
                self.start_standby().await;
                return false;
            }
        }
        true
    }

    /// Waits until a resumed node has set up the host's network. Until the gateway bridge exists, a container
    /// engine considers its subnet free. What the kernel rejects is retried, and reported as a finding.
    pub(super) async fn wait_for_data_plane(&self, limit: Duration) -> Result<(), RequestError> {
        let synced = async {
            while let Some(node) = self.active() {
                node.worker.data_plane().sync().await;
                if !node.has_stopped() {
                    break;
                }

                // Another transition is replacing the worker.
                self.wait_for_transition().await?;
            }
            Ok(())
        };

        timeout(limit, synced).await.map_err(|_| {
            let text = "the node is running, but has not set up the host's network yet; see its log for the reason";
            RequestError::new(RequestErrorKind::OutcomeUnknown, text)
        })?
    }

    /// Whether the previous attempt to start failed for the same reason.
    pub(super) fn has_failed_with(&self, reason: &str) -> bool {
        matches!(self.membership(), Membership::Failed(known) if known.message == reason)
    }

    /// Starts the node from its data directory. Returns `None` if it is not in a swarm.
    async fn start_stored(
        &self,
        transition: &Transition,
    ) -> Result<Option<ActiveNode>, ResumeError> {
        let launch = self.launch();
        let data_dir = &launch.config.data_dir;
        let Some(mut state) = StateFile::load(data_dir).await? else {
            return Ok(None);
        };

        // Record an upgrade before writing anything that the previous version could misread.
        if state.installed.version != Version::current() {
            state.installed = InstalledVersion::current(clock::now());
            state.save(data_dir).await?;
        }

        if let Ok(Some(moved)) = advertise::replace_lost(&state).await {
            tracing::warn!(
                former = %state.addresses.control.local,
                present = %moved.addresses.control.local,
                "the host's address has changed; switching to the new one"
            );
            moved.save(data_dir).await?;
            state = moved;
            state.has_moved_running = self.active().is_some();
        }

        // Only managers have a data key. In a locked swarm it also encrypts their private key.
        let data_key = match state.raft_id {
            Some(_) => self.data_key().await?,
            None => None,
        };
        let identity = load_identity(data_dir, &state, data_key.clone()).await?;
        let credentials = state.credentials(&launch.config, identity).await?;
        self.refuse_duplicate(transition, &state, &credentials)
            .await?;

        let manager = manager::resume(&launch, &credentials, &mut state, data_key).await?;

        // The standby network and the worker manage the same kernel state, so only one may run at a time.
        self.stop_standby().await;
        let node = ActiveNode::start(&launch, credentials, &state, manager).await?;
        Ok(Some(node))
    }

    /// Returns the key that encrypts the manager's files, or `None` if the key or the log is corrupt.
    pub(super) async fn data_key(&self) -> Result<Option<DataKey>, ResumeError> {
        // The cached key lets a manager that was unlocked once restart in-process without asking again.
        if let Some(key) = self.inner.membership.data_key() {
            return Ok(Some(key));
        }

        manager::open_data_key(&self.inner.config.data_dir).await
    }

    /// Starts the standby network if the node is locked or cannot start. A clone gets none, because it
    /// would use the addresses of the original.
    pub(super) async fn start_standby(&self) {
        let is_needed = matches!(
            self.membership(),
            Membership::Locked | Membership::Failed(_)
        );
        let config = &self.inner.config;

        if is_needed
            && self.inner.standby.lock().is_none()
            && self.clone_finding().is_none()
            && let Ok(Some(state)) = StateFile::load(&config.data_dir).await
        {
            let standby = Standby::start(&state.worker_config(config)).await;
            *self.inner.standby.lock() = standby;
        }
    }

    pub(super) async fn stop_standby(&self) {
        if let Some(standby) = self.take_standby() {
            standby.stop().await;
        }
    }

    pub(super) fn take_standby(&self) -> Option<Standby> {
        self.inner.standby.lock().take()
    }
}

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
