//! What the decisions for all owners depend on.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use super::deadlines::RECONNECT_TIME;
use super::messages::{AttachmentOutput, DataPlaneState};
use crate::object::AttachmentGrant;
use crate::worker::grants::Grants;
use crate::{Assignment, RequestError, RequestErrorKind, TaskId};

#[derive(Debug)]
pub(super) struct Context<S> {
    pub(super) assignment: Option<Arc<Assignment>>,
    /// False if this host may be a clone, so that the idle grants of the assignment are not its to use.
    pub(super) owns_assignment: bool,
    /// What the next daemon will start with.
    pub(super) saved_assignment: Option<Arc<Assignment>>,
    /// `None` while there is a session with a leader.
    pub(super) session_lost_at: Option<Instant>,
    pub(super) data_plane: DataPlaneState,
    pub(super) grants: Grants,
    /// The node's grants in the assignment, by the owner that they name. Spares name none.
    pub(super) held: BTreeMap<String, BTreeSet<TaskId>>,
    /// The owner of each grant that is in use. A grant stays in use until nothing of its attachment is left.
    pub(super) users: BTreeMap<TaskId, String>,
    /// The managers' latest rejection of each request that is in use.
    pub(super) refusals: BTreeMap<TaskId, RequestError>,
    pub(super) outputs: VecDeque<AttachmentOutput<S>>,
}

impl<S> Context<S> {
    pub(super) const fn new(now: Instant, grants: Grants) -> Self {
        Self {
            assignment: None,
            owns_assignment: false,
            saved_assignment: None,
            session_lost_at: Some(now),
            data_plane: DataPlaneState::Paused(None),
            grants,
            held: BTreeMap::new(),
            users: BTreeMap::new(),
            refusals: BTreeMap::new(),
            outputs: VecDeque::new(),
        }
    }

    pub(super) fn grant(&self, id: TaskId) -> Option<&AttachmentGrant> {
        Some(self.assignment.as_ref()?.attachment(id)?)
    }

    /// Notes that one of the node's grants has come, gone or changed.
    pub(super) fn index(
        &mut self,
        before: Option<&AttachmentGrant>,
        after: Option<&AttachmentGrant>,
    ) {
        if let Some(grant) = before
            && let Some(ids) = self.held.get_mut(&grant.owner)
        {
            ids.remove(&grant.id);
            if ids.is_empty() {
                self.held.remove(&grant.owner);
            }
        }
        if let Some(grant) = after {
            self.held
                .entry(grant.owner.clone())
                .or_default()
                .insert(grant.id);
        }
    }

    pub(super) fn own_assignment(&self) -> Option<&Assignment> {
        if !self.owns_assignment {
            return None;
        }
        self.assignment.as_deref()
    }

    /// When the leader counts as lost, unless a new session begins first.
    pub(super) fn leader_lost_at(&self) -> Option<Instant> {
        Some(self.session_lost_at? + RECONNECT_TIME)
    }

    pub(super) fn has_leader(&self, now: Instant) -> bool {
        self.leader_lost_at().is_none_or(|lost| now < lost)
    }

    /// The error for a call that has waited too long for the data plane. `None` if that is running.
    pub(super) fn why_paused(&self) -> Option<RequestError> {
        let DataPlaneState::Paused(reason) = &self.data_plane else {
            return None;
        };
        let text = "this node has not taken over its networks yet; try again";
        Some(reason.clone().unwrap_or_else(|| unavailable(text)))
    }

    pub(super) fn emit(&mut self, output: AttachmentOutput<S>) {
        self.outputs.push_back(output);
    }
}

pub(super) fn unavailable(text: impl Into<String>) -> RequestError {
    RequestError::new(RequestErrorKind::Unavailable, text)
}
