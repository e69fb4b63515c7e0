//! Moves a running node into another epoch, as a worker. Its workloads keep running.

use std::sync::Arc;

use swarm_io::files;
use swarm_state::RequestError;

use super::{RawNode, Transition, active::ActiveNode, replaced_logs};
use crate::{epoch::Successor, security::NodeIdentity, state_file::raft_dir};

impl RawNode {
    /// `identity` is the certificate to continue with.
    pub(super) async fn enter_epoch(
        &self,
        transition: &Transition,
        node: &ActiveNode,
        successor: Successor,
        identity: Arc<NodeIdentity>,
    ) -> Result<(), RequestError> {
        let epoch = successor.statement.epoch();
        tracing::warn!(%epoch, manager = %successor.manager, "following the managers of another epoch");
        replaced_logs::set_aside(&self.config().data_dir, node.state.clone(), epoch).await?;

        node.stop().await;
        let started = self
            .start_in_epoch(transition, node, successor, identity)
            .await;
        if started.is_err() {
            self.resume_or_retry(transition).await;
        }
        started
    }

    async fn start_in_epoch(
        &self,
        transition: &Transition,
        stopped: &ActiveNode,
        successor: Successor,
        identity: Arc<NodeIdentity>,
    ) -> Result<(), RequestError> {
        let config = self.config();
        let status = successor.statement.status;

        let mut state = stopped.state.clone();
        state.raft_id = None;
        state.managers = vec![successor.manager];
        state.epoch.enter(status.chain, successor.statement.origin);

        let saved = state.save_with_identity(&config.data_dir, &identity).await;
        if stopped.manager.is_some() {
            saved?;
            files::discard(&raft_dir(&config.data_dir)).await;
        } else if let Err(error) = saved {
            // A full disk must not keep a worker from following the new managers.
            tracing::warn!(%error, "cannot save the node's epoch");
        }

        let credentials = state
            .credentials(config, Arc::unwrap_or_clone(identity))
            .await?;

        // Managers that were promoted after the backup are unknown to the new epoch, and would never hear of
        // it. This node knows them, so it greets them.
        for manager in stopped.manager_addresses() {
            credentials.epochs.greet_later(manager);
        }

        self.activate(
            transition,
            ActiveNode::start(&self.launch(), credentials, &state, None).await?,
        );
        Ok(())
    }
}
