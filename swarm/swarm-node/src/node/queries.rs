//! [`RawNode`] queries for local status, networks, logs and change notifications.

use std::{collections::BTreeMap, sync::Arc};

use swarm_state::{
    AssignedNetwork, Assignment, Change, NetworkId, NodeId, RequestError, State, TaskId,
    spec::NodeDescription,
};
use tokio::sync::broadcast;

use super::{
    Membership, RawNode,
    active::ActiveNode,
    status::{LocalState, LocalStatus, NetworkPeer},
};
use crate::{
    manager::temporary_states::ManagerHealth,
    rpc::{LogOptions, TaskLogs},
    runtime::{EngineStatus, NameDefaults, RuntimeError},
    worker::{
        attachments,
        tasks::health::{HealthChange, TaskHealth},
    },
};

impl RawNode {
    /// Returns the health of each manager, or an empty map on a worker.
    #[must_use]
    pub fn managers(&self) -> BTreeMap<NodeId, ManagerHealth> {
        match self.manager_and_worker() {
            Ok((manager, worker)) => manager.managers(&worker),
            Err(_) => BTreeMap::new(),
        }
    }

    /// Whether this node has an open session with the leader.
    #[cfg(feature = "unstable")]
    #[must_use]
    pub fn has_session(&self) -> bool {
        self.active()
            .is_some_and(|node| node.worker.leader().has_session())
    }

    /// Host name, platform and resources, as in `docker node inspect`.
    #[must_use]
    pub fn description(&self) -> NodeDescription {
        self.inner.config.description()
    }

    /// The container engine of this node's runtime; `None` if it has none.
    #[must_use]
    pub fn engine(&self) -> Option<EngineStatus> {
        self.inner.config.runtime.as_ref()?.engine()
    }

    /// Returns the name resolution settings for containers that don't specify their own.
    ///
    /// # Errors
    /// The container engine is not working.
    pub async fn name_defaults(&self) -> Result<NameDefaults, RuntimeError> {
        self.inner.config.name_defaults().await
    }

    /// Subscribes to health changes of this node's tasks.
    #[must_use]
    pub fn health_changes(&self) -> broadcast::Receiver<HealthChange> {
        self.inner.health_changes.subscribe()
    }

    /// The health of a task that runs on this node or has recently ended; `None` if it has no health
    /// check.
    #[must_use]
    pub fn task_health(&self, task: TaskId) -> Option<TaskHealth> {
        self.active()?.worker.task_health(task)
    }

    /// Whether the node is in a swarm, and its identity there.
    #[must_use]
    pub fn local_status(&self) -> LocalStatus {
        let inactive = LocalStatus {
            state: LocalState::Inactive,
            error: String::new(),
            node_id: None,
            cluster_id: None,
            addr: None,
            is_manager: false,
            managers: Vec::new(),
        };

        match self.membership() {
            Membership::Inactive | Membership::Removed if !self.is_entering_swarm() => inactive,
            Membership::Inactive | Membership::Removed | Membership::Pending(_) => LocalStatus {
                state: LocalState::Pending,
                ..inactive
            },
            Membership::Locked => LocalStatus {
                state: LocalState::Locked,
                ..inactive
            },
            closed @ Membership::Closed(_) => LocalStatus {
                state: LocalState::Error,
                error: closed.why_not_active().message,
                ..inactive
            },
            Membership::Rejected(error) | Membership::Failed(error) => LocalStatus {
                state: LocalState::Error,
                error: error.message,
                ..inactive
            },
            Membership::Active(node) => active_status(&node),
        }
    }

    /// The nodes that take part in a network; empty if this node does not.
    #[must_use]
    pub fn network_peers(&self, network: NetworkId) -> Vec<NetworkPeer> {
        self.active()
            .and_then(|node| peers_of(&node, network))
            .unwrap_or_default()
    }

    /// Returns the networks that this node takes part in. Works on workers too.
    #[must_use]
    pub fn networks(&self) -> Vec<AssignedNetwork> {
        let Some(assignment) = self.assignment() else {
            return Vec::new();
        };

        // Hide networks in which we only hold reservations, unless a workload was started on one without a leader.
        let attachments = self
            .active()
            .map(|node| attachments::statuses(&node.worker.attachments()))
            .unwrap_or_default();
        assignment
            .networks
            .iter()
            .filter(|network| {
                let has_attachment = attachments
                    .iter()
                    .any(|attachment| attachment.network_id == network.id);
                has_attachment || !assignment.has_only_reservations_in(network.id)
            })
            .map(|network| AssignedNetwork::clone(network))
            .collect()
    }

    /// Returns the latest assignment from the managers, with this node's tasks, networks and secrets. `None`
    /// outside a swarm.
    #[must_use]
    pub fn assignment(&self) -> Option<Arc<Assignment>> {
        self.active()?.worker.assignment()
    }

    /// Streams the output of tasks on any node. Tasks on nodes that don't respond are reported as a gap.
    ///
    /// # Errors
    /// This node is not a manager.
    pub async fn logs(
        &self,
        tasks: Vec<TaskId>,
        options: LogOptions,
    ) -> Result<TaskLogs, RequestError> {
        Ok(self.manager()?.logs(tasks, options))
    }

    /// Waits until a condition on the replicated state holds, on a manager.
    ///
    /// # Errors
    /// This node is not a manager, or ceases to be one.
    pub async fn wait_until(
        &self,
        mut condition: impl FnMut(&State) -> bool,
    ) -> Result<(), RequestError> {
        loop {
            let changed = self.store_changed();
            if self.read(&mut condition)? {
                return Ok(());
            }
            changed.await;
        }
    }

    /// Subscribes to changes of the replicated state, on a manager. The channel stays open, but silent,
    /// when the node ceases to be one; [`wait_until`](Self::wait_until) reports that.
    #[must_use]
    pub fn changes(&self) -> broadcast::Receiver<Change> {
        self.inner.changes.subscribe()
    }
}

fn active_status(node: &ActiveNode) -> LocalStatus {
    let failure = node.manager.as_ref().and_then(|manager| manager.failure());
    let assignment = node.worker.assignment();
    let managers = assignment.map(|assignment| assignment.managers.clone());

    LocalStatus {
        state: LocalState::Active,
        error: failure.unwrap_or_default(),
        node_id: Some(node.node_id),
        cluster_id: Some(node.cluster_id),
        addr: Some(node.addresses.control.advertised),
        is_manager: node.manager.is_some(),
        managers: managers.unwrap_or_default(),
    }
}

/// `None` if the node does not take part in the network.
fn peers_of(node: &ActiveNode, network: NetworkId) -> Option<Vec<NetworkPeer>> {
    let gossip = node.worker.gossip()?;
    let assignment = node.worker.assignment()?;
    if !assignment
        .networks
        .iter()
        .any(|assigned| assigned.id == network)
    {
        return None;
    }

    // Gossip tells us who takes part, but addresses are only taken from the managers.
    let network = overlay_gossip::NetworkId::new(network.as_str()).ok()?;
    let mut peers = Vec::new();
    for name in gossip.peers(&network) {
        let known = assignment
            .nodes
            .iter()
            .find(|peer| peer.id.as_str() == name.as_str());
        if let Some(peer) = known
            && let Some(addr) = peer.data_path_addr.or(peer.addr)
        {
            let name = name.as_str().chars().take(12).collect();
            peers.push(NetworkPeer { name, addr });
        }
    }
    Some(peers)
}
