//! The public handle to a node.

use std::path::Path;

use swarm_diagnosis::findings::Finding;

use super::{
    Error, Events, LeaveOptions, Status, Ticket,
    membership::{self, Addresses},
    store::{Leadership, Store},
};
use crate::{
    model::{Network, NetworkOptions, Service, ServiceOptions},
    node::RawNode,
};

/// A handle to the cluster member running on this host. Clones refer to the same node.
///
/// **Dropping the last handle stops the node** in the background, like [`shutdown`](Self::shutdown).
///
/// Each method documents whether it is safe to repeat, what happens if its future is dropped, and which of
/// these preconditions it needs:
///
/// | it needs | otherwise it fails with |
/// |---|---|
/// | a cluster | `NotInCluster`; `Unavailable` while the node is joining; `NodeFailed` |
/// | a manager | the same, or `NotManager` on a worker |
/// | a leader | the same as for a cluster, or `Unavailable` after 10 to 20 s without one |
///
/// A call that "runs to completion" continues in the background once it has been polled, unless the node
/// stops first. After the node has stopped, every fallible method returns `Closed`.
///
/// A call that changes the cluster fails with `OutcomeUnknown` if it cannot tell whether the change was made.
#[derive(Clone, Debug)]
pub struct Node {
    pub(super) raw: RawNode,
    pub(super) addresses: Addresses,
}

/// Lifecycle.
impl Node {
    /// Creates a cluster with this node as its first manager. When this returns, the node is up and the host
    /// has its gateway bridge. Anything that the kernel has rejected is retried, and becomes a [finding](Self::findings).
    ///
    /// - **Repeating:** succeeds if the node is already in a cluster, even after a restart.
    /// - **Cancelling:** runs to completion, ahead of any later `join` or `leave`.
    /// - **Needs:** nothing.
    ///
    /// # Errors
    /// - `InvalidArgument` if the host has several addresses and you have not
    ///   [chosen one](crate::Builder::advertise).
    /// - `AlreadyExists` if the node is in a cluster with different addresses or options. Only a manager can
    ///   compare the options.
    /// - `InOtherCluster` if the node is joining a cluster.
    /// - `Removed` if the node was [removed](crate::State::Removed) from a cluster.
    /// - `Host` if this host fails [`check_kernel`](crate::check_kernel), or if its firewall drops packets of
    ///   `docker_gwbridge` by a rule that would miss our devices. Nothing has been changed then.
    #[cfg(feature = "manager")]
    pub async fn init(&self, options: super::ClusterOptions) -> Result<(), Error> {
        membership::init(&self.raw, self.addresses, options).await
    }

    /// Joins a cluster, in the role for which the ticket was issued. When this returns, the node is up and the
    /// host has its gateway bridge.
    ///
    /// With a new ticket from the other side of a [recovery](crate::Cluster), a member moves over with its id and
    /// its workloads, and the call returns once it has a leader there. A manager sets its log aside first.
    ///
    /// - **Repeating:** succeeds if the node is already in that cluster, in any role, even if the
    ///   managers are unreachable. Without a leader, it tries the ticket's addresses next.
    ///   If it is still joining, the new ticket replaces the previous one.
    /// - **Cancelling:** runs to completion, ahead of any later `init` or `leave`.
    /// - **Needs:** a leader that is reachable through one of the ticket's managers.
    ///
    /// # Errors
    /// - `Unavailable` if no manager is reachable. After a timeout, the node keeps trying in the background.
    /// - `InvalidArgument` if the ticket is no longer valid.
    /// - `Removed` if the node was [removed](crate::State::Removed) from a cluster.
    /// - `Host` if this host fails [`check_kernel`](crate::check_kernel), or if its firewall drops packets of
    ///   `docker_gwbridge` by a rule that would miss our devices. Nothing has been changed then.
    /// - `InOtherCluster` if the node belongs to a different cluster.
    /// - `FailedPrecondition` if the node was admitted but could not start. [Remove](crate::Cluster::remove_peer) it
    ///   before you try again. Also if a recovered cluster cannot adopt one of the node's workloads.
    /// - `AlreadyExists` if the node is already a member and its addresses differ from the builder's.
    pub async fn join(&self, ticket: &Ticket) -> Result<(), Error> {
        membership::join(&self.raw, self.addresses, ticket).await
    }

    /// Leaves the cluster: detaches all workloads, and removes the node's networks and keys from the
    /// host. The others list the node as down until a manager [removes](crate::Cluster::remove_peer) it.
    ///
    /// - **Repeating:** succeeds if the node is not in a cluster. It also cancels a pending join, and lets a
    ///   [removed](crate::State::Removed) node join again.
    /// - **Cancelling:** runs to completion, ahead of any later `init` or `join`.
    /// - **Needs:** nothing.
    ///
    /// # Errors
    /// On a manager without [`force`](LeaveOptions::force): `FailedPrecondition`, or `NodeFailed` if it
    /// cannot run. `Host` if the node has left, but could not remove all of its network.
    pub async fn leave(&self, options: LeaveOptions) -> Result<(), Error> {
        membership::leave(&self.raw, options).await
    }

    /// Stops the node and waits until its ports and data directory are released. The node remains a cluster
    /// member, and its workloads stay connected so that a node started from the same directory can take them
    /// over.
    ///
    /// - **Repeating:** safe.
    /// - **Cancelling:** the node still stops.
    /// - **Needs:** nothing.
    pub async fn shutdown(&self) {
        self.raw.shutdown().await;
    }

    /// Prepares for the host to power off or reboot; call [`shutdown`](Self::shutdown) next.
    ///
    /// Tasks and attachments leave the load balancers of all nodes, and then each task receives its stop signal
    /// and the rest of its grace period, which starts with this call. The node stays in its cluster, and accepts
    /// tasks again after its next start.
    ///
    /// - **Repeating:** safe.
    /// - **Cancelling:** runs to completion.
    /// - **Needs:** nothing.
    #[cfg(feature = "unstable")]
    pub async fn evacuate(&self) {
        self.raw.evacuate().await;
    }

    /// Waits until one of the node's background tasks panics, which a healthy node never does. The node then
    /// shuts down, after which [`status`](Self::status) has the reason.
    ///
    /// - **Repeating** and **cancelling:** safe, because it changes nothing.
    /// - **Needs:** nothing.
    pub async fn failed(&self) {
        self.raw.failed().await;
    }

    /// Returns once the async runtime, the gossip thread and the data plane have each done a piece of work.
    /// It hangs if one of them does, so it can feed a watchdog. It does not wait for other nodes, because
    /// restarting this one would not bring them back.
    ///
    /// - **Repeating** and **cancelling:** safe, because it changes nothing.
    /// - **Needs:** nothing.
    pub async fn prove_progress(&self) {
        self.raw.prove_progress().await;
    }

    /// Returns the name that peers see for this node.
    #[must_use]
    pub fn hostname(&self) -> &str {
        &self.raw.config().hostname
    }

    /// Returns the directory that was given to [`builder`](Self::builder).
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.raw.config().data_dir
    }

    /// Returns the node's membership state and identity. Available in every state.
    #[must_use]
    pub fn status(&self) -> Status {
        Status::of(self.raw.membership())
    }

    /// Returns the problems currently detected on this host and its tunnels, each with a suggested fix. The
    /// list is empty on a healthy node. Available in every state.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        self.raw.findings()
    }

    /// Returns whether the [fast path](crate::FastPath) is active or why not, and how many packets it has
    /// carried. `None` unless the node is active in a cluster.
    #[must_use]
    #[cfg(feature = "fast-path")]
    pub fn fast_path(&self) -> Option<crate::FastPathStatus> {
        Some(self.raw.active()?.worker.data_plane().fast_path())
    }

    /// Subscribes to changes to this node's state, and to peers, networks, services, workloads and findings. The
    /// stream starts with events that describe the current state, up to
    /// [`InitialStateComplete`](crate::Event::InitialStateComplete), and ends when the node stops. Available in
    /// every state.
    ///
    /// ```no_run
    /// # async fn example(node: swarm_node::Node) {
    /// use swarm_node::Event;
    ///
    /// let mut events = node.events();
    /// while let Some(event) = events.next().await {
    ///     if let Event::PeerDown(peer) | Event::PeerRemoved(peer) = event {
    ///         println!("move the workloads of {}", peer.hostname);
    ///     }
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn events(&self) -> Events {
        Events::of(&self.raw)
    }

    /// Returns the interface for Docker's semantics, such as services with tasks, which is exempt from semver.
    #[cfg(feature = "unstable")]
    #[must_use]
    pub const fn raw(&self) -> &RawNode {
        &self.raw
    }
}

/// Your program's own state.
impl Node {
    /// Returns a handle to the cluster's key-value store. Available in every state.
    #[must_use]
    pub fn store(&self) -> Store {
        Store::new(&self.raw)
    }

    /// Waits until this node is the leader of the managers. A worker waits too, since it may be promoted.
    ///
    /// By then, this node's copy of the store has everything that was written under earlier leaders.
    ///
    /// ```no_run
    /// # async fn schedule(_: &swarm_node::store::Leadership) {}
    /// # async fn example(node: swarm_node::Node) -> Result<(), swarm_node::Error> {
    /// loop {
    ///     let leadership = node.leadership().await?;
    ///     tokio::select! {
    ///         () = leadership.lost() => {}
    ///         () = schedule(&leadership) => {}
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// - **Repeating** and **cancelling:** safe, because it has no influence on elections.
    /// - **Needs:** a cluster, but it also waits while the node is joining or cannot run.
    ///
    /// # Errors
    /// Fails only if the precondition above is not met.
    pub async fn leadership(&self) -> Result<Leadership, Error> {
        Leadership::acquire(&self.raw).await
    }
}

/// Networks and services. These methods see only those that accept attachments.
impl Node {
    /// Returns the network with this name, and creates it if it does not exist.
    ///
    /// - **Repeating:** returns the same network.
    /// - **Cancelling:** runs to completion, ahead of this node's next change.
    /// - **Needs:** a manager and a leader, unless the network exists. Without a leader, the node answers from
    ///   what it last knew, which on a worker covers the networks that it has ensured before or has workloads in.
    ///
    /// # Errors
    /// - `AlreadyExists` if an existing network lacks one of the options, since networks are immutable.
    /// - `InvalidArgument` if an option is invalid.
    /// - `PermissionDenied` if the existing network does not accept attachments.
    pub async fn ensure_network(&self, options: NetworkOptions) -> Result<Network, Error> {
        let result = self
            .raw
            .call("ensure_network", self.raw.ensure_network(options))
            .await;
        result.map_err(Error::from_request)
    }

    /// Returns the network with this name or id, or `None` if there is none.
    ///
    /// - **Repeating** and **cancelling:** safe, because it changes nothing.
    /// - **Needs:** a leader, unless this node is already in the network.
    ///
    /// # Errors
    /// `PermissionDenied` if the network does not accept attachments.
    pub async fn network(&self, name: &str) -> Result<Option<Network>, Error> {
        let result = self
            .raw
            .call("network", self.raw.find_network_to_attach(name))
            .await;
        result.map_err(Error::from_request)
    }

    /// Returns the cluster's networks, ordered by name.
    ///
    /// - **Repeating** and **cancelling:** safe, because it changes nothing.
    /// - **Needs:** a leader.
    ///
    /// # Errors
    /// Fails only if the precondition above is not met.
    pub async fn networks(&self) -> Result<Vec<Network>, Error> {
        let catalog = self.raw.call("networks", self.raw.catalog()).await;
        Ok(catalog.map_err(Error::from_request)?.networks)
    }

    /// Removes the network with this name or id.
    ///
    /// - **Repeating:** succeeds if there is no such network.
    /// - **Cancelling:** runs to completion, ahead of this node's next change.
    /// - **Needs:** a leader; and a manager, unless the network is gone.
    ///
    /// # Errors
    /// `FailedPrecondition` while a service or an attachment is in it; `PermissionDenied` if it does not
    /// accept attachments.
    pub async fn remove_network(&self, name: &str) -> Result<(), Error> {
        let result = self
            .raw
            .call("remove_network", self.raw.remove_network(name))
            .await;
        result.map_err(Error::from_request)
    }

    /// Returns the service with this name. It is created if it does not exist, and its ports are replaced
    /// if they differ. Its members are the attachments that [join](crate::AttachOptions::member_of) it.
    ///
    /// To change its networks, [remove](Self::remove_service) the service and create it again. Its members in the
    /// networks that remain then join it again by themselves.
    ///
    /// - **Repeating:** returns the same service.
    /// - **Cancelling:** runs to completion, ahead of this node's next change.
    /// - **Needs:** a manager and a leader, unless nothing has to change. Without a leader, the node answers as
    ///   for [`ensure_network`](Self::ensure_network), and may leave out the members.
    ///
    /// # Errors
    /// - `NotFound` if one of the networks does not exist.
    /// - `AlreadyExists` if the service exists with more, fewer or other networks.
    /// - `InvalidArgument` if an option is invalid, a network is named twice, or a port is taken.
    /// - `PermissionDenied` if a network or the service does not accept attachments.
    pub async fn ensure_service(&self, options: ServiceOptions) -> Result<Service, Error> {
        let result = self
            .raw
            .call("ensure_service", self.raw.ensure_service(options))
            .await;
        result.map_err(Error::from_request)
    }

    /// Returns the cluster's services with their members, ordered by name.
    ///
    /// - **Repeating** and **cancelling:** safe, because it changes nothing.
    /// - **Needs:** a leader.
    ///
    /// # Errors
    /// Fails only if the precondition above is not met.
    pub async fn services(&self) -> Result<Vec<Service>, Error> {
        let catalog = self.raw.call("services", self.raw.catalog()).await;
        Ok(catalog.map_err(Error::from_request)?.services)
    }

    /// Removes the service with this name or id. Its members stay attached to their network.
    ///
    /// - **Repeating:** succeeds if there is no such service.
    /// - **Cancelling:** runs to completion, ahead of this node's next change.
    /// - **Needs:** a leader; and a manager, unless the service is gone.
    ///
    /// # Errors
    /// `PermissionDenied` if it does not accept attachments.
    pub async fn remove_service(&self, name: &str) -> Result<(), Error> {
        let result = self
            .raw
            .call("remove_service", self.raw.remove_service(name))
            .await;
        result.map_err(Error::from_request)
    }
}

/// For a node that was started with settings that the builder does not offer.
#[cfg(feature = "unstable")]
impl From<RawNode> for Node {
    fn from(raw: RawNode) -> Self {
        Self {
            raw,
            addresses: Addresses::default(),
        }
    }
}
