//! The calls that look after a cluster once it runs.

use std::time::Duration;

use super::{Error, Node, Ticket};
use crate::{
    clock,
    model::{Id, Peer, Role, Workload},
};

/// The cluster-wide calls of a [`Node`]: peers, workloads, tickets and recovery. The documentation of
/// [`Node`] explains their preconditions.
///
/// The handle is cheap to clone and can move into a task. It does not keep the node running.
///
/// ```no_run
/// # async fn example(node: swarm_node::Node, peer: swarm_node::Id) -> Result<(), swarm_node::Error> {
/// node.cluster().set_label(peer, "zone", "east").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Cluster {
    pub(super) node: Node,
}

impl Node {
    /// Returns the handle for peers, workloads, tickets and recovery. Available in every state.
    #[must_use]
    pub fn cluster(&self) -> Cluster {
        let node = Self {
            raw: self.raw.unowned(),
            addresses: self.addresses,
        };
        Cluster { node }
    }
}

/// The nodes of the cluster.
impl Cluster {
    /// Returns all nodes, including this one, as the leader last described them to this node.
    ///
    /// - **Needs:** a cluster, but no leader.
    ///
    /// # Errors
    /// Fails only if the precondition above is not met.
    pub fn peers(&self) -> Result<Vec<Peer>, Error> {
        self.node.raw.peers().map_err(Error::from_request)
    }

    /// Promotes or demotes a node without interrupting its workloads. The change takes effect within seconds
    /// or, if the node is down, when it comes back.
    ///
    /// - **Repeating:** safe.
    /// - **Cancelling:** runs to completion, ahead of this node's next change.
    /// - **Needs:** a manager and a leader.
    ///
    /// # Errors
    /// `NotFound`; `FailedPrecondition` if the remaining managers would have no quorum.
    pub async fn set_role(&self, peer: Id, role: Role) -> Result<(), Error> {
        let result = self
            .node
            .raw
            .call("set_role", self.node.raw.set_role(peer, role))
            .await;
        result.map_err(Error::from_request)
    }

    /// Removes a worker for good, whether it is up or down. Its certificate is revoked, the cluster's
    /// keys are rotated, and the addresses of its attachments become free.
    ///
    /// The node becomes [`Removed`](crate::State::Removed) as soon as it reaches a leader. An intruder could
    /// erase that state, so [rotate the tickets](Self::rotate_tickets) first if you distrust the host.
    ///
    /// - **Repeating:** succeeds if there is no such node.
    /// - **Cancelling:** runs to completion, ahead of this node's next change.
    /// - **Needs:** a manager and a leader.
    ///
    /// # Errors
    /// `FailedPrecondition` for a manager: [make it a worker](Self::set_role) first.
    pub async fn remove_peer(&self, peer: Id) -> Result<(), Error> {
        let result = self
            .node
            .raw
            .call("remove_peer", self.node.raw.remove_peer(peer))
            .await;
        result.map_err(Error::from_request)
    }
}

/// Workloads and labels.
impl Cluster {
    /// Returns the workloads of all nodes in the networks that accept attachments, ordered by network and name.
    /// [`Node::events`] reports their changes.
    ///
    /// - **Repeating** and **cancelling:** safe, because it changes nothing.
    /// - **Needs:** a leader.
    ///
    /// # Errors
    /// Only those that are listed for [`Node`].
    pub async fn workloads(&self) -> Result<Vec<Workload>, Error> {
        let catalog = self
            .node
            .raw
            .call("workloads", self.node.raw.catalog())
            .await
            .map_err(Error::from_request)?;
        let mut workloads = catalog.workloads;

        if let Some(node) = self.node.raw.active() {
            node.worker.refresh_readiness(&mut workloads);
        }
        Ok(workloads)
    }

    /// Does what [`Node::detach`] would do on a peer that is down, and frees the attachment's addresses and names
    /// for another host. The peer remains a member, and keeps its other attachments.
    ///
    /// **Fence the host first**, because one that is merely cut off still runs the workload. If it returns with
    /// the workload, its node detaches it, unless the addresses and names are still free.
    ///
    /// - **Repeating:** succeeds if the peer has no such attachment.
    /// - **Cancelling:** runs to completion, ahead of this node's next change.
    /// - **Needs:** a manager and a leader.
    ///
    /// # Errors
    /// `FailedPrecondition` until the managers have declared the peer down; `NotFound` if there is no such
    /// network; `PermissionDenied` if it does not accept attachments.
    pub async fn release(&self, peer: Id, owner: &str, network: &str) -> Result<(), Error> {
        let released = self
            .node
            .raw
            .release(peer, owner.to_owned(), network.to_owned());
        self.node
            .raw
            .call("release", released)
            .await
            .map_err(Error::from_request)
    }

    /// Sets one of a peer's [labels](crate::Peer::labels), which every node can read.
    ///
    /// - **Repeating:** safe.
    /// - **Cancelling:** runs to completion, ahead of this node's next change.
    /// - **Needs:** a manager and a leader.
    ///
    /// # Errors
    /// `NotFound`; `InvalidArgument` if the key is empty, or the peer's keys and values would exceed 4,096 bytes.
    pub async fn set_label(&self, peer: Id, key: &str, value: &str) -> Result<(), Error> {
        let changed = self
            .node
            .raw
            .set_label(peer, key.to_owned(), Some(value.to_owned()));
        self.node
            .raw
            .call("set_label", changed)
            .await
            .map_err(Error::from_request)
    }

    /// Removes one of a peer's labels.
    ///
    /// - **Repeating:** succeeds if there is no such label.
    /// - **Cancelling:** runs to completion, ahead of this node's next change.
    /// - **Needs:** a manager and a leader.
    ///
    /// # Errors
    /// `NotFound` if there is no such peer.
    pub async fn remove_label(&self, peer: Id, key: &str) -> Result<(), Error> {
        let changed = self.node.raw.set_label(peer, key.to_owned(), None);
        self.node
            .raw
            .call("remove_label", changed)
            .await
            .map_err(Error::from_request)
    }
}

/// Tickets. Members are not affected when theirs becomes invalid, and can keep passing it to [`Node::join`].
impl Cluster {
    /// Returns a ticket that lets any number of nodes join in the given role, until the tickets are
    /// [rotated](Self::rotate_tickets). There are also [expiring](Self::expiring_ticket) ones.
    ///
    /// - **Repeating** and **cancelling:** safe, because it changes nothing.
    /// - **Needs:** a manager, but no leader.
    ///
    /// # Errors
    /// Fails only if the precondition above is not met.
    pub async fn ticket(&self, role: Role) -> Result<Ticket, Error> {
        let invitation = self
            .node
            .raw
            .call("ticket", self.node.raw.invitation(role.to_spec()))
            .await;
        let (cluster, token, managers, epochs) = invitation.map_err(Error::from_request)?;
        Ok(Ticket {
            token,
            managers,
            issued_for: Some((role, cluster)),
            epoch: epochs.own(),
            other_epochs: epochs.refused_epochs(),
        })
    }

    /// Like [`ticket`](Self::ticket), but the managers reject the ticket once `lifetime` has passed on their
    /// clocks. Its holder cannot extend it.
    ///
    /// - **Repeating** and **cancelling:** safe, because it changes nothing.
    /// - **Needs:** a manager, but no leader.
    ///
    /// # Errors
    /// As [`ticket`](Self::ticket).
    pub async fn expiring_ticket(&self, role: Role, lifetime: Duration) -> Result<Ticket, Error> {
        let mut ticket = self.ticket(role).await?;
        let now = self.node.raw.read(|state| state.time_at(clock::now()));
        let now = now.map_err(Error::from_request)?;
        ticket.token = ticket.token.expiring_at(now.plus(lifetime).as_millis());
        Ok(ticket)
    }

    /// Replaces the cluster's certificate authority, and returns once every node has a certificate from the new
    /// one and the old one is retired. Call it after removing a host that was ever a manager and that you
    /// distrust, because it may have kept the authority's key.
    ///
    /// All tickets that were issued before the call returns become invalid, and the keys of gossip and of
    /// encrypted networks are rotated afterwards. Workloads keep running.
    ///
    /// **The call has no timeout.** It waits for peers that are down, which would otherwise be locked out, until
    /// they return or are [removed](Self::remove_peer). [`Node::cluster_findings`] names them.
    ///
    /// - **Repeating:** starts again, with another new authority.
    /// - **Cancelling:** only ends the wait. The managers complete the replacement, even across elections.
    /// - **Needs:** a manager and a leader.
    ///
    /// # Errors
    /// Fails only if the precondition above is not met.
    pub async fn replace_certificate_authority(&self) -> Result<(), Error> {
        let raw = &self.node.raw;
        raw.call("replace_certificate_authority", raw.replace_authority())
            .await
            .map_err(Error::from_request)
    }

    /// Invalidates all tickets that have been issued so far, for both roles. For a moment, a manager that
    /// lags behind may still hand out the old ones.
    ///
    /// - **Repeating:** also invalidates the tickets that were issued in between.
    /// - **Cancelling:** runs to completion, ahead of this node's next change.
    /// - **Needs:** a manager and a leader.
    ///
    /// # Errors
    /// Fails only if the precondition above is not met.
    pub async fn rotate_tickets(&self) -> Result<(), Error> {
        self.node
            .raw
            .call("rotate_tickets", self.node.raw.rotate_tokens(|_| ()))
            .await
            .map_err(Error::from_request)
    }
}
