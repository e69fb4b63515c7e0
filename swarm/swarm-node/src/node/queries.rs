//! Queries of a [`Node`] beside the replicated state.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use overlay_gossip::tokio::Agent;
use swarm_state::{
    AssignedNetwork, Assignment, Change, NetworkId, NodeId, RequestError, State, TaskId,
    spec::NodeDescription,
};
use tokio::sync::{broadcast, mpsc};

use super::{
    Membership, Node,
    status::{LocalState, LocalStatus, ManagerHealth, NetworkPeer},
};
use crate::{
    config::NodeConfig,
    dataplane::DataPlaneFailure,
    manager::MemberContext,
    rpc::{LogOptions, TaskLine},
};

impl Node {
    /// The settings with which the node was started.
    #[must_use]
    pub fn config(&self) -> &NodeConfig {
        &self.inner.config
    }

    /// Host name, platform and resources, as in `docker node inspect`.
    #[must_use]
    pub fn description(&self) -> NodeDescription {
        self.inner.config.description()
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
            Membership::Inactive => inactive,
            Membership::Pending(_) => LocalStatus {
                state: LocalState::Pending,
                ..inactive
            },
            Membership::Locked => LocalStatus {
                state: LocalState::Locked,
                ..inactive
            },
            Membership::Failed(error) => LocalStatus {
                state: LocalState::Error,
                error,
                ..inactive
            },
            Membership::Active(node) => LocalStatus {
                state: LocalState::Active,
                error: node
                    .manager
                    .as_ref()
                    .and_then(|manager| manager.failure())
                    .unwrap_or_default(),
                node_id: Some(node.node_id),
                cluster_id: Some(node.cluster_id),
                addr: Some(node.addr),
                is_manager: node.manager.is_some(),
                managers: node
                    .worker
                    .cluster
                    .assignment()
                    .map(|it| it.managers.clone())
                    .unwrap_or_default(),
            },
        }
    }

    /// The managers; empty if this node is not one.
    #[must_use]
    pub fn managers(&self) -> BTreeMap<NodeId, ManagerHealth> {
        let Membership::Active(node) = self.membership() else {
            return BTreeMap::new();
        };
        let Some(manager) = &node.manager else {
            return BTreeMap::new();
        };
        let members = node
            .worker
            .cluster
            .gossip()
            .map(|agent| agent.members())
            .unwrap_or_default();
        let up = members.iter().filter(|member| member.state.is_up());
        let up: BTreeSet<&str> = up.map(|member| member.name.as_str()).collect();
        let status = manager.raft.status().borrow().clone();
        let is_leader = status.leader == Some(status.id);
        let health = status.members.iter().filter_map(|(id, context)| {
            let node = MemberContext::from_bytes(context)?.node;
            let leader = status.leader == Some(*id);
            // Only the leader knows from Raft who is reachable; the others know it from the gossip.
            let reachable = if is_leader {
                status.reachable.get(id) == Some(&true)
            } else {
                up.contains(node.as_str())
            };
            Some((
                node,
                ManagerHealth {
                    leader,
                    reachable: reachable || leader || *id == status.id,
                },
            ))
        });
        health.collect()
    }

    /// The nodes that take part in a network; empty if this node does not.
    #[must_use]
    pub fn network_peers(&self, network: NetworkId) -> Vec<NetworkPeer> {
        let Some((agent, assignment)) = self.cluster() else {
            return Vec::new();
        };
        if !assignment
            .networks
            .iter()
            .any(|assigned| assigned.id == network)
        {
            return Vec::new();
        }
        let Ok(id) = overlay_gossip::NetworkId::new(network.as_str()) else {
            return Vec::new();
        };
        let peers = agent.peers(&id).into_iter().filter_map(|name| {
            let peer = assignment
                .nodes
                .iter()
                .find(|peer| peer.id.as_str() == name.as_str())?;
            let addr = peer.data_path_addr.or(peer.addr)?;
            Some(NetworkPeer {
                name: name.as_str().chars().take(12).collect(),
                addr,
            })
        });
        peers.collect()
    }

    fn cluster(&self) -> Option<(Agent, Arc<Assignment>)> {
        let Membership::Active(node) = self.membership() else {
            return None;
        };
        Some((
            node.worker.cluster.gossip()?,
            node.worker.cluster.assignment()?,
        ))
    }

    /// The networks that this node takes part in. Workers know them too.
    #[must_use]
    pub fn networks(&self) -> Vec<AssignedNetwork> {
        let Membership::Active(node) = self.membership() else {
            return Vec::new();
        };
        node.worker
            .cluster
            .assignment()
            .map(|it| it.networks.clone())
            .unwrap_or_default()
    }

    /// Counters by name since the node became active: connections and datagrams by outcome.
    #[must_use]
    pub fn counters(&self) -> BTreeMap<String, u64> {
        let Membership::Active(node) = self.membership() else {
            return BTreeMap::new();
        };
        let mut counters = Vec::new();
        if let Some(manager) = &node.manager {
            let port = manager.listener_stats();
            counters.extend([
                ("manager_accepted", port.accepted),
                ("manager_bad_handshake", port.bad_handshake),
                ("manager_timed_out", port.timed_out),
                ("manager_bad_hello", port.bad_hello),
                ("manager_unauthorised", port.unauthorised),
                ("manager_over_limit", port.over_limit),
            ]);
        }
        if let Some(agent) = node.worker.cluster.gossip() {
            let gossip = agent.stats();
            counters.extend([
                ("gossip_datagrams_in", gossip.datagrams_in),
                ("gossip_undecryptable", gossip.undecryptable),
                ("gossip_malformed", gossip.malformed),
                ("gossip_streams_in", gossip.streams_in),
                ("gossip_streams_refused", gossip.streams_refused),
                ("gossip_records_refused", gossip.records_refused),
            ]);
        }
        let counters = counters
            .into_iter()
            .map(|(name, count)| (name.to_owned(), count));
        counters.chain(node.worker.data_plane.counters()).collect()
    }

    /// Differences between the desired networking state and the kernel that could not be removed;
    /// empty on a healthy node.
    #[must_use]
    pub fn data_plane_failures(&self) -> Vec<DataPlaneFailure> {
        let Membership::Active(node) = self.membership() else {
            return Vec::new();
        };
        node.worker.data_plane.reports().borrow().failures.clone()
    }

    /// The output of tasks on any node.
    ///
    /// # Errors
    /// This node is not a manager.
    pub async fn logs(
        &self,
        tasks: Vec<TaskId>,
        options: LogOptions,
    ) -> Result<mpsc::Receiver<TaskLine>, RequestError> {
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
        let mut changes = self.changes();
        while !self.read(&mut condition)? {
            // An error means that changes were missed. The next look at the state includes them.
            let _ = changes.recv().await;
        }
        Ok(())
    }

    /// Subscribes to changes of the replicated state, on a manager.
    #[must_use]
    pub fn changes(&self) -> broadcast::Receiver<Change> {
        self.inner.changes.subscribe()
    }
}
