//! The manager operations that an active node uses.

use std::{error::Error, time::Duration};

use overlay_raft::{MemberId, Status};
use swarm_diagnosis::findings::Finding;
use swarm_state::{election::ELECTION_TIME, spec::NodeState};
use tokio::time::{sleep, timeout};

use super::{LeaderReply, Manager, autolock, renew_own_certificate};
use crate::{
    config::NodeConfig,
    manager::raft_health,
    rpc::control::{ControlReply, ControlRequest},
    security::{DataKey, NodeIdentity, NodeKey},
    worker::Worker,
};

impl Manager {
    /// Does the manager's share of the node's background work.
    pub(crate) async fn serve(&self, config: &NodeConfig, worker: &Worker) {
        tokio::join!(
            self.connect_gossip(worker),
            autolock::maintain(config, worker, self)
        );
    }

    /// Waits until this manager's copy of the state lists its own node as ready.
    pub(crate) async fn wait_until_registered(&self) {
        self.wait_while(|| !self.is_registered()).await;
    }

    fn is_registered(&self) -> bool {
        self.read(|state| {
            let own = state.node(self.node);
            own.is_some_and(|node| node.status.state == NodeState::Ready)
        })
    }

    /// If this manager is the leader, lets another one take over and waits for a session with it. The worker
    /// can then announce its restart to the new leader, which would otherwise not wait for this node to come
    /// back.
    pub(crate) async fn hand_over_leadership(&self, worker: &Worker) {
        if !self.is_leader() {
            return;
        }
        let Some(successor) = self.reachable_successor() else {
            return;
        };

        // Subscribe before the transfer, so that a quick reconnect is not missed.
        let mut sessions = worker.watch_sessions();
        self.transfer_leadership(successor).await;
        let _ = timeout(HANDOVER_TIMEOUT, sessions.changed()).await;
    }

    /// Tries to make `successor` the leader. If that fails, the others elect one once this manager has stopped.
    pub(super) async fn transfer_leadership(&self, successor: MemberId) {
        if let Err(error) = self.raft.transfer_leadership(successor).await {
            tracing::debug!(%successor, %error, "cannot transfer the leadership");
        }
    }

    /// Leaves the Raft group. The leader hands over its leadership first.
    pub(crate) async fn leave_group(&self) {
        // The last voter has no group to leave.
        let Some(successor) = self.any_successor() else {
            return;
        };

        if self.is_leader() {
            self.transfer_leadership(successor).await;
            let mut status = self.watch_raft();
            let _ = status
                .try_wait_until(|status| status.leader.is_some_and(|leader| leader != status.id))
                .await;
        }

        loop {
            let request = ControlRequest::LeaveRaft { node: self.node };
            if let LeaderReply::Reply(ControlReply::Done) = self.ask_leader(&request).await {
                return;
            }
            sleep(LEAVE_RETRY_INTERVAL).await;
        }
    }

    /// Returns the number of managers that count towards the quorum.
    pub(crate) fn voters(&self) -> usize {
        self.status().voters.len()
    }

    pub(crate) fn data_key(&self) -> DataKey {
        self.data_key.clone()
    }

    /// Issues a certificate for this node without asking the leader.
    pub(crate) fn renew_own_identity(&self) -> Result<NodeIdentity, Box<dyn Error + Send + Sync>> {
        Ok(renew_own_certificate(&self.core, &NodeKey::generate()?)?)
    }

    pub(crate) fn add_findings(&self, config: &NodeConfig, findings: &mut Vec<Finding>) {
        // Raft's view of a hung disk is more precise than the generic disk check, so it takes precedence.
        if let Some(finding) = raft_health::examine(&self.raft.health(), &config.data_dir) {
            findings.retain(|known| known.cause != finding.cause);
            findings.push(finding);
        }

        // Both the worker and the manager may have detected the same clone.
        for clone in self.duplicates.findings() {
            if !findings.contains(&clone) {
                findings.push(clone);
            }
        }
    }

    /// How long the last write to the Raft log took.
    pub(crate) fn write_time(&self) -> Duration {
        self.raft.health().write_time
    }

    /// The findings of the whole swarm, which only the leader logs.
    pub(crate) fn findings_to_log(&self) -> Option<Vec<Finding>> {
        self.is_leader().then(|| self.swarm_findings())
    }

    /// Another voter that is known to be reachable.
    pub(super) fn reachable_successor(&self) -> Option<MemberId> {
        let status = self.status();
        other_voters(&status).find(|voter| status.reachable.get(voter) == Some(&true))
    }

    /// Another voter; if possible, one that is not known to be unreachable.
    fn any_successor(&self) -> Option<MemberId> {
        let status = self.status();
        other_voters(&status)
            .find(|voter| status.reachable.get(voter) != Some(&false))
            .or_else(|| other_voters(&status).next())
    }

    /// Passes the worker's gossip agent to the manager once it runs.
    async fn connect_gossip(&self, worker: &Worker) {
        let gossip = worker.wait_for_gossip().await;
        self.set_gossip(gossip, worker.watch_absent_members());
    }
}

fn other_voters(status: &Status) -> impl Iterator<Item = MemberId> {
    status
        .voters
        .iter()
        .copied()
        .filter(|voter| *voter != status.id)
}

const HANDOVER_TIMEOUT: Duration = ELECTION_TIME;
const LEAVE_RETRY_INTERVAL: Duration = Duration::from_millis(200);
