//! Lists, invites, labels, promotes and removes nodes.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use swarm_state::{
    Assignment, ClusterId, NodeId, Operation, RequestError, RequestErrorKind, State, TaskId,
    object::{Cluster, JoinTokens, Node},
    spec::{NodeRole, SwarmSpec},
};
use tokio::time::timeout;

use super::{RawNode, Subject};
use crate::{
    epoch::Epochs,
    errors::{internal, invalid_argument, not_a_manager, unavailable},
    model::{Id, Peer, Role},
    security::JoinToken,
};

/// Every node receives the labels of all others, so their size per node is limited.
const MAX_LABEL_BYTES: usize = 4096;
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl RawNode {
    /// The token with which other nodes join in this role.
    ///
    /// # Errors
    /// This node is not a manager.
    pub fn join_token(&self, role: NodeRole) -> Result<String, RequestError> {
        let Some(tokens) = self.read(|state| Some(state.cluster()?.tokens.clone()))? else {
            return Err(unavailable("this manager has no state yet; try again"));
        };

        Ok(match role {
            NodeRole::Worker => tokens.worker,
            NodeRole::Manager => tokens.manager,
        })
    }

    /// Returns the parts of a ticket. This manager's address comes first, as it is known to be up.
    pub(crate) async fn invitation(
        &self,
        role: NodeRole,
    ) -> Result<(ClusterId, JoinToken, Vec<SocketAddr>, Arc<Epochs>), RequestError> {
        self.require_manager_role().await?;
        let node = self.require_active()?;
        let token = self.join_token(role)?.parse().map_err(internal)?;

        let own = node.addresses.manager_addr();
        let mut managers = node.manager_addresses();
        managers.retain(|addr| *addr != own);
        managers.insert(0, own);

        Ok((node.cluster_id, token, managers, node.credentials().epochs))
    }

    pub(crate) fn peers(&self) -> Result<Vec<Peer>, RequestError> {
        match self.require_active()?.assignment() {
            Some(assignment) => Ok(Peer::all_in(&assignment)),
            None => Err(unavailable("this node has not heard from a leader yet")),
        }
    }

    pub(crate) async fn set_role(&self, peer: Id, role: Role) -> Result<(), RequestError> {
        let id = NodeId::new(peer.0);
        self.reject_worker()?;

        self.in_turn(Subject::Peer(id), async move |node| {
            let mut peer = node.latest_peer(id).await?;
            if peer.spec.role == role.to_spec() {
                return Ok(());
            }

            peer.spec.role = role.to_spec();
            let update = Operation::UpdateNode {
                id,
                version: peer.meta.version,
                spec: peer.spec,
            };
            node.propose(update).await?;

            // If we demoted ourselves, a subsequent `leave` can only wait for that once it is in our assignment.
            node.wait_for_assignment(|assignment| {
                assignment.node != id || assignment.desired_role == role.to_spec()
            })
            .await;
            Ok(())
        })
        .await
    }

    pub(crate) async fn remove_peer(&self, peer: Id) -> Result<(), RequestError> {
        let id = NodeId::new(peer.0);
        self.reject_worker()?;

        self.in_turn(Subject::Peer(id), async move |node| {
            node.read_barrier().await?;

            // Removal is idempotent, so a node that is already gone is not an error.
            match node
                .propose(Operation::RemoveNode { id, force: true })
                .await
            {
                Err(error) if error.kind != RequestErrorKind::NotFound => return Err(error),
                Ok(_) | Err(_) => {}
            }

            // Make sure that `peers`, which reads the assignment, no longer lists the node.
            node.wait_for_assignment(|assignment| {
                assignment.nodes.iter().all(|node| node.id != id)
            })
            .await;
            Ok(())
        })
        .await
    }

    /// Sets a label, or removes it if `value` is `None`.
    pub(crate) async fn set_label(
        &self,
        peer: Id,
        key: String,
        value: Option<String>,
    ) -> Result<(), RequestError> {
        let id = NodeId::new(peer.0);
        self.reject_worker()?;

        self.in_turn(Subject::Peer(id), async move |node| {
            let mut peer = node.latest_peer(id).await?;
            let labels = &mut peer.spec.labels;
            let former = match &value {
                Some(value) => labels.insert(key.clone(), value.clone()),
                None => labels.remove(&key),
            };
            if former == value {
                return Ok(());
            }

            let bytes: usize = labels.iter().map(|(key, value)| key.len() + value.len()).sum();
            if value.is_some() && (key.is_empty() || bytes > MAX_LABEL_BYTES) {
                return Err(invalid_argument(format!(
                    "a label needs a key, and the labels of a node may have {MAX_LABEL_BYTES} bytes in total"
                )));
            }

            let update = Operation::UpdateNode { id, version: peer.meta.version, spec: peer.spec };
            node.propose(update).await?;

            node.wait_for_assignment(|assignment| {
                assignment.nodes.iter().all(|peer| peer.id != id || peer.labels.get(&key) == value.as_ref())
            })
            .await;
            Ok(())
        })
        .await
    }

    pub(crate) async fn replace_authority(&self) -> Result<(), RequestError> {
        // An intruder knows the tokens too, and could use them to get a certificate from the new authority.
        self.rotate_tokens(|spec| {
            spec.ca_config.force_rotate = spec.ca_config.force_rotate.wrapping_add(1);
        })
        .await?;

        self.on_worker(|_| self.unowned().wait_for_new_authority())
            .await?
    }

    async fn wait_for_new_authority(self) -> Result<(), RequestError> {
        // If the manager has restarted meanwhile, it may not have replayed the request yet. That has been
        // committed, so an election is no reason to tell the caller to try again.
        while let Err(error) = self.read_barrier().await {
            if error.kind != RequestErrorKind::Unavailable {
                return Err(error);
            }
            let _ = timeout(RETRY_INTERVAL, self.store_changed()).await;
        }

        let mut log = self.manager()?.watch_raft();
        while self.read(|state| state.cluster().is_some_and(Cluster::is_rotating_root))? {
            log.try_changed().await.map_err(|_| not_a_manager())?;
        }
        Ok(())
    }

    /// Replaces the join tokens, and applies `edit` to the cluster's settings in the same log entry.
    pub(crate) async fn rotate_tokens(&self, edit: fn(&mut SwarmSpec)) -> Result<(), RequestError> {
        self.reject_worker()?;

        self.in_turn(Subject::Cluster, async move |node| {
            node.read_barrier().await?;
            let Some(mut cluster) = node.read(|state| state.cluster().cloned())? else {
                return Err(unavailable("this manager has no state yet; try again"));
            };
            edit(&mut cluster.spec);

            let root = &cluster.root_ca.certificate;
            let update = Operation::UpdateCluster {
                version: cluster.meta.version,
                tokens: Some(JoinTokens {
                    worker: JoinToken::generate(root).to_string(),
                    manager: JoinToken::generate(root).to_string(),
                }),
                spec: Box::new(cluster.spec),
            };
            node.propose(update).await.map(drop)
        })
        .await
    }

    /// Releases an owner's addresses in the name of a node that cannot ask for it.
    pub(crate) async fn release(
        &self,
        peer: Id,
        owner: String,
        network: String,
    ) -> Result<(), RequestError> {
        let id = NodeId::new(peer.0);
        self.reject_worker()?;

        self.in_turn(Subject::Peer(id), async move |node| {
            node.read_barrier().await?;
            let detach = node.read(|state| grants_to_release(state, id, &owner, &network))??;
            if !detach.is_empty() {
                let update = Operation::UpdateAttachments {
                    node: id,
                    detach,
                    attach: Vec::new(),
                };
                node.propose(update).await?;
            }
            Ok(())
        })
        .await
    }

    async fn latest_peer(&self, id: NodeId) -> Result<Node, RequestError> {
        self.read_barrier().await?;
        self.read(|state| state.node(id).cloned())?.ok_or_else(|| {
            RequestError::new(RequestErrorKind::NotFound, format!("node {id} not found"))
        })
    }

    /// Waits for a change to reach this node's assignment, which follows the state by a moment. A timeout
    /// is not an error, because the change has been made either way.
    async fn wait_for_assignment(&self, has_change: impl Fn(&Assignment) -> bool) {
        let Some(mut assignments) = self.active().map(|node| node.assignments()) else {
            return;
        };
        let changed =
            assignments.try_wait_until(|assignment| assignment.as_deref().is_none_or(&has_change));
        let _ = timeout(ASSIGNMENT_TIMEOUT, changed).await;
    }

    /// Fails early on a worker. Queueing first could time out with "try again", which would never help.
    ///
    /// This must not wait for a promotion, or a call that is cancelled meanwhile would not run to completion.
    fn reject_worker(&self) -> Result<(), RequestError> {
        if !self.is_being_promoted() && self.require_active()?.manager.is_none() {
            return Err(not_a_manager());
        }
        Ok(())
    }

    pub(crate) async fn require_manager_role(&self) -> Result<(), RequestError> {
        self.wait_for_role(NodeRole::Manager).await;
        match self.require_active()?.manager {
            Some(_) => Ok(()),
            None => Err(not_a_manager()),
        }
    }
}

/// Includes reservations, because a node keeps the address of a workload that has stopped.
fn grants_to_release(
    state: &State,
    node: NodeId,
    owner: &str,
    network: &str,
) -> Result<Vec<TaskId>, RequestError> {
    let network = state.attachable_network(network)?.id;
    let grants: Vec<TaskId> = state
        .attachments()
        .values()
        .chain(state.reservations().values())
        .filter(|grant| {
            grant.node_id == node && grant.owner == owner && grant.interface.network_id == network
        })
        .map(|grant| grant.id)
        .collect();

    if !grants.is_empty()
        && let Some(node) = state.node(node)
        && node.may_be_running()
    {
        let name = node.display_name();
        let text = format!("node {name} is not down; detach {owner} there, or wait until it is");
        return Err(RequestError::new(
            RequestErrorKind::FailedPrecondition,
            text,
        ));
    }
    Ok(grants)
}
