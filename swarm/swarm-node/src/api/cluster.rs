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

/// Recovery.
#[cfg(feature = "manager")]
impl Cluster<'_> {
    /// Returns everything that was committed before the call, including the store. **The backup is not
    /// encrypted**, and contains the keys that control the cluster.
    ///
    /// - **Repeating** and **cancelling:** safe, because it changes nothing.
    /// - **Needs:** a manager and a leader.
    ///
    /// # Errors
    /// `Host` if the data directory cannot be read.
    pub async fn backup(self) -> Result<Vec<u8>, Error> {
        let raw = &self.node.raw;
        raw.require_manager_role()
            .await
            .map_err(Error::from_request)?;
        raw.call("backup", raw.backup())
            .await
            .map_err(Error::from_request)
    }

    /// Brings a cluster back from a [`backup`](Self::backup), on any host. Call it instead of [`Node::init`].
    ///
    /// This node takes the id of the manager that made the backup, and becomes the only manager. The other nodes
    /// follow it by themselves and keep their workloads. Everything since the backup is undone, including
    /// removals and ticket rotations, and nodes that joined after it have to leave and join again.
    ///
    /// - **Repeating:** fails, so that a running cluster is never rolled back.
    /// - **Cancelling:** runs to completion, ahead of any later `init`, `join` or `leave`.
    /// - **Needs:** nothing.
    ///
    /// # Errors
    /// `InOtherCluster` if the node is in any cluster; `Removed`; `InvalidArgument` if the backup is damaged or
    /// from an incompatible version, or the builder's addresses do not fit this host.
    pub async fn restore(self, backup: Vec<u8>) -> Result<(), Error> {
        let Node { raw, addresses } = self.node;
        let restored =
            raw.restore_unless_removed(backup, addresses.to_init_request(), addresses.manager_port);
        raw.call("restore", restored)
            .await
            .map(drop)
            .map_err(Error::from_entry)
    }

    /// Makes this manager the only one, after a majority of the managers has been lost for good. Workloads keep
    /// running, and the other managers become workers if they return.
    ///
    /// Changes that had not reached this manager are lost, even acknowledged ones. Leave the decision to an
    /// operator, because a network partition looks just like lost managers.
    ///
    /// - **Repeating:** also demotes the managers that were added in between.
    /// - **Cancelling:** runs to completion, ahead of any later `init`, `join` or `leave`.
    /// - **Needs:** a manager, even one that has failed to start, but no leader.
    ///
    /// # Errors
    /// `Host` if this manager's log is damaged; [`restore`](Self::restore) a backup then.
    pub async fn force_new_cluster(self) -> Result<(), Error> {
        let forced = self
            .node
            .raw
            .recover_quorum(self.node.addresses.to_init_request());
        self.node
            .raw
            .call("force_new_cluster", forced)
            .await
            .map(drop)
            .map_err(Error::from_request)
    }
}
