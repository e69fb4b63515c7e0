//! Decides from the cluster state what a peer may do, since its certificate can be out of date.

use swarm_io::is_new_failure;
use swarm_state::{NodeId, object::Renewal, spec::NodeRole};

use super::raft_member::ManagerCore;
use crate::{
    clock,
    rpc::messages::Hello,
    security::{CertRole, PeerIdentity},
};

pub(super) fn is_raft_member(manager: &ManagerCore, peer: &PeerIdentity) -> bool {
    is_promotion_unknown(manager, peer) || is_allowed(manager, Some(peer.node_id), &Hello::Raft)
}

/// Whether the peer's manager certificate is newer than any that our state has recorded, so that it cannot
/// know of its promotion. We have to accept such a peer: it may be the leader by now, and only its messages
/// can bring us up to date.
fn is_promotion_unknown(manager: &ManagerCore, peer: &PeerIdentity) -> bool {
    peer.role == CertRole::Manager
        && last_renewal(manager, peer.node_id).is_some_and(|last| peer.generation > last.issued)
}

/// Checks the peer against the cluster state, because it may have been removed or demoted since its
/// certificate was issued or the connection was opened.
///
/// A removed node may still open a session or ask for a certificate, since that is how it learns of its removal.
/// A demoted manager stays in the Raft group until another manager is the leader, and then finds out from the
/// reply to its next Raft message.
pub(super) fn is_allowed(manager: &ManagerCore, peer: Option<NodeId>, hello: &Hello) -> bool {
    let Some(node) = peer else { return true };
    let Standing {
        removed,
        demoted,
        in_raft_group,
    } = Standing::of(node, manager);

    let allowed = match hello {
        Hello::Session
        | Hello::RelayedSession
        | Hello::RenewCertificate(_)
        | Hello::Greet
        | Hello::Return
        | Hello::Withdraw
        | Hello::IssueCertificate(_)
        | Hello::Duplicate => true,
        // A member's own vote may be needed to commit its removal.
        Hello::Raft => in_raft_group || (!removed && !demoted),
        Hello::Control | Hello::Logs | Hello::SessionOf { .. } => !removed && !demoted,
        Hello::RootCa | Hello::Locate => !removed,
    };
    if !allowed && is_new_failure((manager.node, node), removed) {
        tracing::info!(
            %node,
            removed,
            demoted,
            "rejected a connection: the node has been removed or demoted"
        );
    }
    allowed
}

/// The facts in the cluster state that determine what a node may do.
pub(super) struct Standing {
    removed: bool,
    /// Whether the node's desired role is `worker`.
    pub(super) demoted: bool,
    pub(super) in_raft_group: bool,
}

impl Standing {
    pub(super) fn of(id: NodeId, manager: &ManagerCore) -> Self {
        let mut standing = manager.read(|state| {
            let node = state.node(id);
            Self {
                removed: state.was_removed(id),
                demoted: node.is_some_and(|node| node.spec.role == NodeRole::Worker),
                in_raft_group: node.is_some_and(|node| node.manager.is_some()),
            }
        });

        // A new member is in the group before the state lists it as a manager.
        if !standing.in_raft_group {
            standing.in_raft_group = manager.members().iter().any(|member| member.node == id);
        }
        standing
    }

    /// The role for the node's next certificate. A demoted manager keeps the manager role until it has left
    /// the Raft group, because the other members would reject a worker's certificate, and the last manager
    /// has no one to hand over to.
    pub(super) const fn role(&self) -> CertRole {
        if self.demoted && !self.in_raft_group {
            CertRole::Worker
        } else {
            CertRole::Manager
        }
    }
}

/// Whether the certificate is or has been out of date, and the node has presented a later one.
pub(super) fn is_superseded(manager: &ManagerCore, peer: &PeerIdentity) -> bool {
    let last = last_renewal(manager, peer.node_id).unwrap_or_default();
    if peer.is_valid_at(clock::system_now()) {
        last.revokes(peer.generation, clock::timestamp(peer.not_after))
    } else {
        peer.generation < last.presented
    }
}

/// Returns `None` if the node is unknown.
pub(super) fn last_renewal(manager: &ManagerCore, node: NodeId) -> Option<Renewal> {
    manager.read(|state| Some(state.node(node)?.renewal))
}
