//! Decides who may open which kind of connection on the manager port.
//!
//! A certificate proves who a peer is, and the listener has checked its role and dates. Only the cluster state
//! says whether that node still belongs to the swarm, and in which role. The server asks here before it acts on
//! a greeting, or reads anything beyond it.

use swarm_state::{NodeId, object::Renewal, spec::NodeRole};

use super::raft_member::ManagerCore;
use crate::{
    clock,
    rpc::messages::{Denial, Hello, IssueRequest},
    security::{CertRole, PeerIdentity},
};

/// Decides about a new connection.
pub(super) async fn admit(
    manager: &ManagerCore,
    peer: Option<&PeerIdentity>,
    hello: &Hello,
) -> Result<(), Denial> {
    catch_up_if_unknown(manager, || {
        // The dates alone are not enough, because a wrong clock can make them valid again.
        if peer.is_some_and(|peer| is_superseded(manager, peer)) {
            return Err(Denial::Superseded);
        }
        check(manager, peer, hello)
    })
    .await
}

/// Decides from the current state. Connections that stay open ask again whenever that changes.
pub(super) fn check(
    manager: &ManagerCore,
    peer: Option<&PeerIdentity>,
    hello: &Hello,
) -> Result<(), Denial> {
    let peer = peer.ok_or(Denial::UnprovenId);
    let standing = peer.map(|peer| Standing::of(peer.node_id, manager));

    match hello {
        // A token is checked with the request, and yields a new id.
        Hello::RootCa
        | Hello::Locate
        | Hello::IssueCertificate(IssueRequest {
            returning: None, ..
        }) => Ok(()),

        // After a recovery, these two come from nodes that are newer than the state.
        Hello::IssueCertificate(IssueRequest {
            returning: Some(id),
            ..
        }) => {
            if peer?.node_id != *id {
                return Err(Denial::UnprovenId);
            }
            standing?.require_not_removed()
        }
        Hello::Greet => standing?.require_not_removed(),

        Hello::RenewCertificate(_)
        | Hello::Session
        | Hello::RelayedSession
        | Hello::Return
        | Hello::Duplicate
        | Hello::Withdraw => standing?.require_member(),

        Hello::Control | Hello::Logs => standing?.require_manager(),
        Hello::SessionOf { node } => {
            standing?.require_manager()?;
            Standing::of(*node, manager).require_member()
        }

        // A member's own vote may be needed to commit its removal.
        Hello::Raft if standing?.in_raft_group || is_promotion_unknown(manager, peer?) => Ok(()),
        Hello::Raft => standing?.require_manager(),
    }
}

/// A node that has just joined through another manager may not be in our state yet.
async fn catch_up_if_unknown(
    manager: &ManagerCore,
    check: impl Fn() -> Result<(), Denial>,
) -> Result<(), Denial> {
    let verdict = check();
    if verdict != Err(Denial::UnknownNode) {
        return verdict;
    }

    if !manager.has_leader() || manager.read_barrier().await.is_err() {
        return Err(Denial::NoLeader);
    }
    check()
}

/// Whether the peer's manager certificate is newer than any that our state has recorded, so that it cannot
/// know of its promotion. We have to accept such a peer: it may be the leader by now, and only its messages
/// can bring us up to date.
fn is_promotion_unknown(manager: &ManagerCore, peer: &PeerIdentity) -> bool {
    manager.read(|state| {
        let node = state.node(peer.node_id);
        !state.was_removed(peer.node_id)
            && node.is_none_or(|node| peer.generation > node.renewal.issued)
    })
}

/// The facts in the cluster state that determine what a node may do.
#[derive(Clone, Copy)]
pub(super) struct Standing {
    known: bool,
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
                known: node.is_some(),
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
        if !self.known || (self.demoted && !self.in_raft_group) {
            CertRole::Worker
        } else {
            CertRole::Manager
        }
    }

    const fn require_not_removed(self) -> Result<(), Denial> {
        if self.removed {
            return Err(Denial::Removed);
        }
        Ok(())
    }

    fn require_member(self) -> Result<(), Denial> {
        self.require_not_removed()?;
        if !self.known {
            return Err(Denial::UnknownNode);
        }
        Ok(())
    }

    fn require_manager(self) -> Result<(), Denial> {
        self.require_member()?;
        if self.demoted {
            return Err(Denial::NotManager);
        }
        Ok(())
    }
}

/// Whether the certificate is or has been out of date, and the node has presented a later one.
fn is_superseded(manager: &ManagerCore, peer: &PeerIdentity) -> bool {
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
