//! The calls that look after a cluster once it runs.

use std::time::Duration;

use super::{Error, Node, Ticket};
use crate::{
    clock,
    model::{Id, Role, Workload},
};

/// The cluster-wide calls of a [`Node`]: workloads, labels, tickets and recovery. The documentation of
/// [`Node`] explains their preconditions.
///
/// ```no_run
/// # async fn example(node: swarm_node::Node, peer: swarm_node::Id) -> Result<(), swarm_node::Error> {
/// node.cluster().set_label(peer, "zone", "east").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Cluster<'a> {
    node: &'a Node,
}

impl Node {
    /// Returns the handle for workloads, labels, tickets and recovery. Available in every state.
    #[must_use]
    pub const fn cluster(&self) -> Cluster<'_> {
        Cluster { node: self }
    }
}

/// Workloads and peers.
impl Cluster<'_> {
    /// Returns the workloads of all nodes in the networks that accept attachments, ordered by network and name.
    /// [`Node::events`] reports their changes.
    ///
    /// - **Repeating** and **cancelling:** safe, because it changes nothing.
    /// - **Needs:** a leader.
    ///
    /// # Errors
    /// Only those that are listed for [`Node`].
    pub async fn workloads(self) -> Result<Vec<Workload>, Error> {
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
    pub async fn release(self, peer: Id, owner: &str, network: &str) -> Result<(), Error> {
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
    pub async fn set_label(self, peer: Id, key: &str, value: &str) -> Result<(), Error> {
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
    pub async fn remove_label(self, peer: Id, key: &str) -> Result<(), Error> {
        let changed = self.node.raw.set_label(peer, key.to_owned(), None);
        self.node
            .raw
            .call("remove_label", changed)
            .await
            .map_err(Error::from_request)
    }
}

/// Tickets. Members are not affected when theirs becomes invalid, and can keep passing it to [`Node::join`].
impl Cluster<'_> {
    /// Like [`Node::ticket`], but the managers reject the ticket once `lifetime` has passed on their clocks. Its
    /// holder cannot extend it.
    ///
    /// - **Repeating** and **cancelling:** safe, because it changes nothing.
    /// - **Needs:** a manager, but no leader.
    ///
    /// # Errors
    /// As [`Node::ticket`].
    pub async fn expiring_ticket(self, role: Role, lifetime: Duration) -> Result<Ticket, Error> {
        let mut ticket = self.node.ticket(role).await?;
        ticket.token = ticket
            .token
            .expiring_at(clock::now().plus(lifetime).as_millis());
        Ok(ticket)
    }

    /// Invalidates all tickets that have been issued so far, for both roles.
    ///
    /// - **Repeating:** also invalidates the tickets that were issued in between.
    /// - **Cancelling:** runs to completion, ahead of this node's next change.
    /// - **Needs:** a manager and a leader.
    ///
    /// # Errors
    /// Fails only if the precondition above is not met.
    pub async fn rotate_tickets(self) -> Result<(), Error> {
        self.node
            .raw
            .call("rotate_tickets", self.node.raw.rotate_tokens())
            .await
            .map_err(Error::from_request)
    }
}
