//! The node's membership, which only a [`Transition`] can change.

use std::sync::Arc;

use swarm_diagnosis::findings::Finding;
use swarm_io::{Publisher, Subscriber, TaskFailure};
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::membership::Membership;
use crate::security::DataKey;

/// The membership, and the values that end with it. Anyone may read them.
#[derive(Debug)]
pub(super) struct MembershipState {
    membership: Publisher<Membership>,
    /// The data key, cached so that an autolocked manager can restart in-process without being unlocked again.
    data_key: Publisher<Option<DataKey>>,
    /// Set while this host is known to be a clone of another node.
    clone_finding: Publisher<Option<Finding>>,
    /// Held during a transition.
    mutex: Arc<Mutex<()>>,
    is_changing: Publisher<bool>,
}

/// The right to change the membership. No other transition begins until it is dropped.
#[derive(Debug)]
pub(super) struct Transition {
    state: Arc<MembershipState>,
    _guard: OwnedMutexGuard<()>,
}

impl MembershipState {
    pub(super) fn new() -> Self {
        Self {
            membership: Publisher::new(Membership::Inactive),
            data_key: Publisher::default(),
            clone_finding: Publisher::default(),
            mutex: Arc::default(),
            is_changing: Publisher::new(false),
        }
    }

    pub(super) fn get(&self) -> Membership {
        self.membership.get()
    }

    pub(super) fn subscribe(&self) -> Subscriber<Membership> {
        self.membership.subscribe()
    }

    pub(super) fn data_key(&self) -> Option<DataKey> {
        self.data_key.get()
    }

    pub(super) fn clone_finding(&self) -> Option<Finding> {
        self.clone_finding.get()
    }

    /// Waits until no other transition is running, even on a node that is stopping. Everything but the
    /// shutdown itself uses `RawNode::begin_transition`.
    pub(super) async fn lock(self: &Arc<Self>) -> Transition {
        let guard = Arc::clone(&self.mutex).lock_owned().await;
        self.is_changing.set(true);
        Transition {
            state: Arc::clone(self),
            _guard: guard,
        }
    }

    /// Waits until no transition is running. Unlike [`lock`](Self::lock), this holds up nobody.
    pub(super) async fn settled(&self) {
        self.is_changing
            .wait_until(|is_changing| !is_changing)
            .await;
    }

    /// Marks the node as stopped for good, once its tasks have been stopped or aborted.
    ///
    /// This is the only change that needs no [`Transition`]. It is made by a destructor, which cannot wait for
    /// one, and which also runs when the runtime shuts down in the middle of a transition.
    pub(super) fn close(&self, failure: Option<TaskFailure>) {
        self.replace(Membership::Closed(failure));
    }

    fn replace(&self, membership: Membership) {
        match &membership {
            Membership::Active(node) => {
                let data_key = node.manager.as_ref().map(|manager| manager.data_key());
                self.data_key.set(data_key);
            }
            // Both belong to the swarm that the node has left, and must not carry over to the next one.
            Membership::Inactive | Membership::Removed | Membership::Closed(_) => {
                self.data_key.set(None);
                self.clone_finding.set(None);
            }
            Membership::Pending(_)
            | Membership::Rejected(_)
            | Membership::Locked
            | Membership::Failed(_) => {}
        }

        let previous = self.membership.set(membership);
        if let Membership::Pending(joining) = previous {
            joining.abort();
        }
    }
}

impl Transition {
    pub(super) fn set_membership(&self, membership: Membership) {
        self.state.replace(membership);
    }

    /// Keeps the data key that the operator has unlocked, so that the manager can start with it.
    #[cfg(feature = "unstable")]
    pub(super) fn note_unlocked(&self, data_key: DataKey) {
        self.state.data_key.set(Some(data_key));
    }

    /// Records the result of checking whether this host is a clone, and returns the previous one.
    pub(super) fn note_clone_check(&self, finding: Option<Finding>) -> Option<Finding> {
        self.state.clone_finding.set(finding)
    }
}

impl Drop for Transition {
    fn drop(&mut self) {
        self.state.is_changing.set(false);
    }
}
