//! Reacts to external events on an active node: the managers remove it or change its role, the host's address
//! changes, a recovery supersedes its epoch, it turns out to be a clone, or a background task panics.

use std::{net::IpAddr, sync::Arc, time::Duration};

use swarm_diagnosis::wording::wording;
use swarm_io::{TaskFailure, files, is_new_failure};
use swarm_state::RequestError;
use tokio::time::sleep;

use super::{
    Membership, RawNode, Transition, active::ActiveNode, address, duplicate, replaced_logs,
};
use crate::{
    epoch::Successor,
    launch::Launch,
    manager,
    state_file::{delete_membership, forget_removal, raft_dir, record_removal},
};

/// An event that requires a transition.
enum Occasion {
    Removed,
    NewRole,
    Superseded(Successor),
    NewAddress,
    CloneOf(IpAddr),
    Failure(TaskFailure),
}

impl RawNode {
    /// Makes `node` the current membership and watches it until it stops.
    pub(super) fn activate(&self, transition: &Transition, node: ActiveNode) {
        let node = Arc::new(node);
        tracing::info!(
            node = %node.node_id,
            cluster = %node.cluster_id,
            manager = node.manager.is_some(),
            "node is active"
        );

        let follow = self.unowned().follow(Arc::clone(&node));
        self.inner.tasks.spawn("membership", follow);
        transition.set_membership(Membership::Active(node));
    }

    async fn follow(self, node: Arc<ActiveNode>) {
        let config = &self.inner.config;

        // A removed node keeps a record of its removal, which a failed attempt to enter a swarm must not
        // delete. So we delete it only now that the node is active.
        if let Err(error) = forget_removal(&config.data_dir).await {
            tracing::warn!(%error, "cannot forget the node's earlier removal");
        }

        let mut role_pause = Duration::ZERO;
        loop {
            let new_role = async {
                sleep(role_pause).await;
                manager::wait_for_new_role(&node.worker, node.manager.as_deref()).await;
            };
            let superseded = async {
                sleep(role_pause).await;
                node.superseded().await
            };
            let occasion = tokio::select! {
                () = node.stopped() => return,
                () = node.removed() => Occasion::Removed,
                () = new_role => Occasion::NewRole,
                successor = superseded => Occasion::Superseded(successor),
                () = address::wait_for_new_address(&node.state) => Occasion::NewAddress,
                original = duplicate::wait_for_original(config, &node) => Occasion::CloneOf(original),
                failure = node.alarm.raised() => Occasion::Failure(failure),
            };

            // Another transition may have stopped the node while we were waiting for the lock.
            let Ok(transition) = self.begin_transition().await else {
                return;
            };
            if node.has_stopped() {
                return;
            }

            self.react(&transition, &node, occasion).await;

            // The node keeps running after a failed role change, so pause before the next attempt.
            role_pause = ROLE_RETRY_INTERVAL;
        }
    }

    async fn react(&self, transition: &Transition, node: &ActiveNode, occasion: Occasion) {
        let data_dir = &self.inner.config.data_dir;

        match occasion {
            // If a crash interrupts a join, the managers eventually remove the node. No operator has decided
            // that, so we record no removal and the host is free to join again.
            Occasion::Removed if node.worker.is_new_node && node.assignment().is_none() => {
                node.remove().await;
                delete_membership(data_dir).await;
                transition.set_membership(Membership::Inactive);
            }
            Occasion::Removed => {
                transition.set_membership(Membership::Removed);
                node.remove().await;
                record_removal(data_dir).await;
            }
            Occasion::NewRole => match change_role(&self.launch(), node).await {
                Ok(changed) => self.activate(transition, changed),
                Err(error) => {
                    let error = wording().message(&error);
                    if is_new_failure(node.node_id, &error) {
                        tracing::warn!(node = %node.node_id, error, "cannot change the node's role");
                    }
                    node.role_change_failed(error);

                    // If the node has stopped, the new role was persisted but failed to start.
                    if node.has_stopped() {
                        self.resume_or_retry(transition).await;
                    }
                }
            },
            Occasion::Superseded(successor) => {
                let identity = node.credentials().identity;
                if let Err(error) = self
                    .enter_epoch(transition, node, successor, identity)
                    .await
                    && is_new_failure(node.node_id, &error)
                {
                    tracing::warn!(%error, "cannot follow the recovered managers");
                }
            }
            Occasion::NewAddress => {
                node.stop().await;
                self.resume_or_retry(transition).await;
            }
            Occasion::CloneOf(original) => {
                // Stop without leaving gossip or the Raft group, since we would be leaving in the original's name.
                duplicate::save_verdict(data_dir, original).await;
                node.stop().await;
                self.remove_leftovers().await;
                self.resume_or_retry(transition).await;
            }
            Occasion::Failure(failure) => {
                // A node that runs without one of its parts would look healthy, so shut it down.
                self.inner.alarm.raise(failure);
                self.inner.lifecycle.request_stop();
            }
        }
    }
}

/// Delay before retrying a failed role change.
const ROLE_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Stops the node and starts it in the other role. Its tasks keep running.
async fn change_role(launch: &Launch, node: &ActiveNode) -> Result<ActiveNode, RequestError> {
    // The role change deletes this manager's log. If its machine was rolled back to a time when it was the only
    // voter, it may since have acknowledged writes that no other log has, so keep a copy.
    if node
        .manager
        .as_ref()
        .is_some_and(|manager| manager.has_lost_log() && manager.voters() == 1)
    {
        let epoch = node.state.epoch.chain.epoch;
        replaced_logs::set_aside(&launch.config.data_dir, node.state.clone(), epoch).await?;
    }

    let (credentials, state, manager) =
        manager::prepare_new_role(launch, &node.worker, node.manager.as_deref()).await?;

    // A demoted manager must not keep its log, which contains the swarm's secrets. Stop Raft before deleting it.
    node.stop().await;
    if manager.is_none() {
        files::discard(&raft_dir(&launch.config.data_dir)).await;
    }
    ActiveNode::start(launch, credentials, &state, manager).await
}
