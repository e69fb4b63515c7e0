//! What goes into an [`AttachmentSupervisor`](super::AttachmentSupervisor), and what comes out.

use std::sync::Arc;

use super::attached::Attached;
use crate::object::AttachmentReport;
use crate::worker::grants::VoidGrants;
use crate::{AttachRequest, NetworkId, RequestError, TaskId};

/// Identifies a call until it is answered.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct CallId(pub(super) u64);

/// What a caller wants for one owner.
#[derive(Clone, Debug)]
pub enum Wish<S> {
    /// Create the owner's attachment in a network, or change or replace it.
    Attach {
        /// With an unused id.
        request: Box<AttachRequest>,
        /// They become final in [`AttachmentAction::Admit`].
        settings: S,
        /// The readiness of a new interface.
        is_ready: bool,
    },
    /// Change the readiness of the attachment in the network with this name or id.
    SetReady(String, bool),
    /// Remove the attachment in the network with this name or id. If its record cannot be erased, nothing changes.
    Detach(String),
    /// Remove an attachment that cannot go on, unless it has been replaced.
    Discard(Arc<Attached<S>>),
}

/// One step for one owner. The driver reports its end, and gets no other step for that owner until then.
#[derive(Clone, Debug)]
pub enum AttachmentAction<S> {
    /// Check new settings against the host and complete them. Nothing has been allocated yet.
    Admit {
        /// As they were wished.
        settings: S,
        /// The owner's attachment in the same network.
        present: Option<Arc<Attached<S>>>,
    },
    /// Write the record from which the next daemon adopts the attachment.
    Save(Arc<Attached<S>>),
    /// Delete that record. This only fails if the next daemon could still adopt the attachment.
    Erase(Arc<Attached<S>>),
    /// Describe the attachment to the data plane, and wait for the kernel.
    Connect(Arc<Attached<S>>),
    /// Withdraw the attachment's endpoints, and wait until its interface is gone. This cannot fail.
    Disconnect(Arc<Attached<S>>),
}

/// What the driver has to do, in this order.
#[derive(Clone, Debug)]
pub enum AttachmentOutput<S> {
    /// Carry out a step for this owner.
    Act(String, AttachmentAction<S>),
    /// This version is in effect: publish its endpoints with its readiness, until it is disconnected.
    Publish(Arc<Attached<S>>),
    /// Wait until this node's DNS answers reflect the attachment's readiness. The wait is moot once the call has
    /// been answered.
    Settle {
        /// The call that waits.
        call: CallId,
        /// What it has attached or changed.
        attached: Arc<Attached<S>>,
        /// Whether to wait as well until the workload and the others of its network can reach each other.
        introduces: bool,
    },
    /// Answer a call, with the attachment if it has left one.
    Answer(CallId, Result<Option<Arc<Attached<S>>>, RequestError>),
    /// Write the void grants to disk.
    SaveVoidGrants(VoidGrants),
    /// Send a request to the leader.
    Ask(GrantRequest),
    /// The managers have rejected a running attachment, which no caller is waiting to hear.
    Rejected {
        /// The attachment.
        attached: Arc<Attached<S>>,
        /// Their reason.
        error: RequestError,
        /// Whether it is removed, because its addresses or names have gone to another workload.
        is_displaced: bool,
    },
}

/// A request to the leader, which becomes one Raft entry.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum GrantRequest {
    /// Release some grants, and then make others.
    Update {
        /// The grants to release.
        detach: Vec<TaskId>,
        /// The grants to make or activate.
        attach: Vec<AttachRequest>,
    },
    /// Hold addresses for later workloads.
    Reserve {
        /// The grants of stopped workloads.
        dormant: Vec<TaskId>,
        /// The network of each new spare. The driver picks their ids.
        spares: Vec<NetworkId>,
    },
    /// Record these reports.
    Report(Vec<(TaskId, AttachmentReport)>),
}

/// Whether the data plane changes the kernel.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum DataPlaneState {
    /// Not yet. It comes with the reason if that is known to last.
    Paused(Option<RequestError>),
    /// It has completed its first pass.
    Running,
}
