//! Lists, invites, promotes and removes nodes.

use std::{net::SocketAddr, time::Duration};

use swarm_state::{
    Assignment, ClusterId, NodeId, Operation, RequestError, RequestErrorKind, spec::NodeRole,
};
use tokio::time::timeout;

use super::RawNode;
use crate::{
    errors::{internal, not_a_manager, unavailable},
    model::{Id, Peer, Role},
    security::JoinToken,
};

const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(5);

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
    ) -> Result<(ClusterId, JoinToken, Vec<SocketAddr>), RequestError> {
        self.require_manager_role().await?;
        let node = self.require_active()?;
        let token = self.join_token(role)?.parse().map_err(internal)?;

        let own = node.addresses.manager_addr();
        let mut managers = node.manager_addresses();
        managers.retain(|addr| *addr != own);
        managers.insert(0, own);

        Ok((node.cluster_id, token, managers))
    }

    pub(crate) fn peers(&self) -> Result<Vec<Peer>, RequestError> {
        match self.require_active()?.assignment() {
            Some(assignment) => Ok(Peer::all_in(&assignment)),
            None => Err(unavailable("this node has not heard from a leader yet")),
        }
    }

    pub(crate) async fn set_role(&self, peer: Id, role: Role) -> Result<(), RequestError> {
        let id = NodeId::new(peer.0);
        self.require_manager_role().await?;

        self.change_in_turn(async move |node| {
            node.read_barrier().await?;
            let Some(mut peer) = node.read(|state| state.node(id).cloned())? else {
                let message = format!("node {id} not found");
                return Err(RequestError::new(RequestErrorKind::NotFound, message));
            };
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
        self.require_manager_role().await?;

        self.change_in_turn(async move |node| {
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

    /// Waits for a change to reach this node's assignment, which follows the state by a moment. A timeout
    /// is not an error, because the change has been made either way.
    async fn wait_for_assignment(&self, has_change: impl Fn(&Assignment) -> bool) {
        let Some(mut assignments) = self.active().map(|node| node.assignments()) else {
            return;
        };
        let changed =
            assignments.wait_for(|assignment| assignment.as_deref().is_none_or(&has_change));
        let _ = timeout(ASSIGNMENT_TIMEOUT, changed).await;
    }

    /// Fails early on a worker. Queueing first could time out with "try again", which would never help.
    async fn require_manager_role(&self) -> Result<(), RequestError> {
        self.wait_for_role(NodeRole::Manager).await;
        match self.require_active()?.manager {
            Some(_) => Ok(()),
            None => Err(not_a_manager()),
        }
    }
}
