//! The node lifecycle: starting, joining or resuming a swarm, reacting to the managers' decisions, leaving
//! and stopping.
//!
//! ```text
//!   Inactive ── init, join ──▶ Active ── leave, removal ──▶ Inactive, Removed
//!      └─ join ─▶ Pending ──────┘  ▲
//!   start ─▶ Failed, Locked ── resume                any of them ── shutdown, drop, panic ──▶ Closed
//! ```
//!
//! Each arrow is a [`Transition`]. Transitions run one at a time and always to completion.

mod active;
mod address;
mod advertise;
mod calls;
mod catalog;
mod certificate;
mod data_dir;
mod diagnosis;
mod duplicate;
mod enter_epoch;
mod findings;
mod follow;
#[cfg(feature = "manager")]
mod force_new_cluster;
#[cfg(feature = "unstable")]
mod gateway;
mod host_check;
#[cfg(feature = "manager")]
mod init;
#[cfg(feature = "unstable")]
mod inspection;
mod join;
mod last_known;
mod leave;
mod life;
mod lifecycle;
mod membership;
mod order;
mod other_epochs;
#[cfg(feature = "unstable")]
mod own_tasks;
mod peers;
#[cfg(feature = "unstable")]
mod queries;
#[cfg(feature = "manager")]
mod recovery_check;
mod rejoin;
mod replaced_logs;
mod replicated_state;
#[cfg(feature = "manager")]
mod restore;
mod resume;
#[cfg(feature = "unstable")]
mod runnable;
#[cfg(feature = "unstable")]
mod stats;
#[cfg(feature = "unstable")]
mod status;
mod store;
mod store_writes;
mod transition;
#[cfg(feature = "unstable")]
mod unlock;

use std::fmt;
use std::sync::Arc;

use futures_util::future::OptionFuture;
use swarm_io::{Alarm, Lock, Spawner, Subscriber};
use swarm_state::{Change, RequestError, RequestErrorKind};
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;

pub use self::data_dir::StartError;
#[cfg(feature = "manager")]
pub use self::restore::RestoreMode;
pub(crate) use self::{
    active::ActiveNode,
    membership::Membership,
    order::Subject,
    rejoin::Invitation,
    store::{StoreReader, StoreView},
};
use self::{
    findings::LatestFindings,
    life::Owner,
    lifecycle::Lifecycle,
    order::CallOrder,
    transition::{MembershipState, Transition},
};
#[cfg(feature = "unstable")]
pub use self::{
    gateway::GatewayEndpoint,
    own_tasks::OwnTask,
    stats::{GossipStats, ManagerStats, NodeStats},
    status::{LocalState, LocalStatus, NetworkPeer},
};
use crate::{config::NodeConfig, errors, launch::Launch, state_file::Shown, worker::Standby};

/// A low-level node handle that exposes the internals and takes Docker's requests. Clones
/// refer to the same node, which stops when the last one is dropped.
///
/// Its calls log in the caller's span. Run them in [`NodeConfig::span`] to attribute their events to the node.
#[derive(Clone)]
pub struct RawNode {
    inner: Arc<Inner>,
    /// `None` in the handles of the node's own tasks, which must not keep it running.
    _owner: Option<Arc<Owner>>,
}

struct Inner {
    config: NodeConfig,
    tasks: Spawner,
    alarm: Alarm,
    lifecycle: Arc<Lifecycle>,
    membership: Arc<MembershipState>,
    /// See [`Launch::interruption`].
    interruption: Lock<CancellationToken>,
    /// This includes the calls for attachments, because they outlive the worker that is replaced when the node's
    /// role or address changes.
    calls: CallOrder,
    store_writes: store_writes::WriteQueue,
    /// `None` while it is unknown what the program has seen of the store.
    store_shown: Lock<Option<Shown>>,
    /// Changes to the replicated state. Kept here so that subscriptions survive a restart of the manager.
    changes: broadcast::Sender<Change>,
    health_changes: crate::worker::HealthChanges,
    /// Runs while the membership is `Locked` or `Failed`.
    standby: Lock<Option<Standby>>,
    #[cfg(feature = "unstable")]
    gateway: gateway::GatewayChoice,
    findings: LatestFindings,
}

/// Every handle of the stable API contains a node, so this leaves out its internal state.
impl fmt::Debug for RawNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RawNode")
            .field("data_dir", &self.config().data_dir)
            .finish_non_exhaustive()
    }
}

impl RawNode {
    /// The settings with which the node was started.
    #[must_use]
    pub fn config(&self) -> &NodeConfig {
        &self.inner.config
    }

    /// Returns a handle that does not keep the node running.
    pub(crate) fn unowned(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            _owner: None,
        }
    }

    fn launch(&self) -> Launch {
        Launch {
            config: self.inner.config.clone(),
            changes: self.inner.changes.clone(),
            health_changes: self.inner.health_changes.clone(),
            alarm: Alarm::default(),
            tasks: self.inner.tasks.clone(),
            interruption: self.inner.interruption.lock().clone(),
        }
    }

    /// Cuts short a slow join or promotion that is under way.
    fn interrupt_launch(&self) {
        std::mem::take(&mut *self.inner.interruption.lock()).cancel();
    }

    pub(crate) fn membership(&self) -> Membership {
        self.inner.membership.get()
    }

    pub(crate) fn watch_membership(&self) -> Subscriber<Membership> {
        self.inner.membership.subscribe()
    }

    /// Waits until the membership, the role or the reason for having none may have changed after this call.
    fn standing_changed(&self) -> impl Future<Output = ()> + use<> {
        let mut membership = self.watch_membership();
        let mut calls = self.inner.calls.watch_entries();
        let active = OptionFuture::from(self.active().map(|node| node.changed()));
        async move {
            tokio::select! {
                () = membership.changed() => {}
                () = calls.changed() => {}
                Some(()) = active => {}
            }
        }
    }

    pub(crate) fn active(&self) -> Option<Arc<ActiveNode>> {
        self.require_active().ok()
    }

    pub(crate) fn require_kernel(&self) -> Result<(), RequestError> {
        if self.config().is_test_node {
            let text = "this call needs the kernel's network, which a node from \
                `Node::test_builder` leaves alone; use `Node::builder` in a network namespace";
            return Err(RequestError::new(
                RequestErrorKind::FailedPrecondition,
                text,
            ));
        }
        Ok(())
    }

    fn require_active(&self) -> Result<Arc<ActiveNode>, RequestError> {
        let membership = self.membership();
        if let Membership::Active(node) = membership {
            return Ok(node);
        }

        // The caller may have stopped waiting for an `init` or `join` that is about to succeed.
        if matches!(membership, Membership::Inactive) && self.is_entering_swarm() {
            return Err(errors::still_joining());
        }
        Err(membership.why_not_active())
    }
}
