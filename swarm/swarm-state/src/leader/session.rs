//! The leader's side of the sessions with workers.

use std::time::{Duration, Instant};

use super::Leader;
use crate::assignment::{SentAssignment, SharedParts};
use crate::reconcile::REPORT_TIMEOUT;
use crate::spec::NodeState;
use crate::worker::{HEARTBEAT_INTERVAL, join_batch_interval};
use crate::{Assignment, AssignmentChanges, NodeId, State};

/// Identifies a session. Each node has at most one at a time.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct SessionId {
    node: NodeId,
    number: u64,
}

/// What the driver has to do for a session.
#[derive(Clone, Debug)]
pub enum SessionOutput {
    /// Send these messages, if any.
    Send {
        /// The assignment of the node, if it has changed.
        assignment: Option<AssignmentUpdate>,
        /// Whether a heartbeat is due.
        heartbeat: bool,
    },
    /// Tell the node that it was removed from the swarm, and close the session.
    Removed,
    /// Close the session. The node becomes ready again by opening a new one.
    Close,
}

/// A message about a node's assignment.
#[derive(Clone, Debug)]
pub enum AssignmentUpdate {
    /// The full assignment, which is sent at the start of a session.
    Complete(Box<Assignment>),
    /// What has changed since the last message of the session.
    Changes(Box<AssignmentChanges>),
}

impl AssignmentUpdate {
    /// Applies the update to the current assignment. Returns `None` if there are changes but nothing to
    /// apply them to, which a correct leader never causes.
    pub fn apply(self, current: Option<&Assignment>) -> Option<Assignment> {
        match self {
            Self::Complete(assignment) => Some(*assignment),
            Self::Changes(changes) => {
                let mut assignment = current?.clone();
                assignment.update(*changes);
                Some(assignment)
            }
        }
    }
}

#[derive(Debug)]
pub(super) struct Session {
    number: u64,
    pub(super) last_message: Instant,
    /// Until when we wait for the first task statuses. `None` once they have arrived.
    pub(super) report_deadline: Option<Instant>,
    pub(super) is_connected: bool,
    /// The node has announced a restart of its daemon.
    pub(super) is_restarting: bool,
    /// Gossip has been told that the connection was lost.
    pub(super) is_loss_reported: bool,
    next_heartbeat: Instant,
    /// Rate-limits changes to the node list. Each one sent pushes this back by an interval, and further
    /// ones wait while it is more than an interval ahead. That allows a burst of two, as a single join
    /// causes.
    nodes_quiet_at: Instant,
    sent: Option<SentAssignment>,
}

impl SessionId {
    /// The node of the session.
    pub const fn node(self) -> NodeId {
        self.node
    }
}

impl Session {
    pub(super) fn close(&mut self) {
        self.is_connected = false;
        self.sent = None;
    }

    /// Returns what has changed since the last message, or `None` if there is nothing to send.
    fn next_changes(
        &mut self,
        now: Instant,
        state: &State,
        shared: &mut SharedParts,
        is_heartbeat_due: bool,
    ) -> Option<AssignmentChanges> {
        let sent = self.sent.as_mut()?;

        // Addresses in quarantine change often and are not urgent, so they wait for the next heartbeat.
        let mut changes = sent.update(state, shared, is_heartbeat_due)?;

        // Every node has to update its rules for a newcomer, so consecutive joins are batched. Changed
        // workloads flush the batch, because they may be running on one of the new nodes.
        let interval = join_batch_interval(state.nodes().len());
        let needs_nodes = !changes.services.is_empty() || !changes.attachments.is_empty();
        if needs_nodes || now + interval >= self.nodes_quiet_at {
            changes.nodes = sent.update_nodes(state, shared);
        }
        if !needs_nodes && !changes.nodes.is_empty() {
            self.nodes_quiet_at = self.nodes_quiet_at.max(now) + interval;
        }

        (!changes.is_empty()).then_some(changes)
    }
}

impl Leader {
    /// Opens a session for a host that [`admit`](Self::admit) has accepted, replacing the node's
    /// previous one. Propose [`Operation::RegisterNode`](crate::Operation::RegisterNode) to mark the
    /// node as ready before the first [`poll_session`](Self::poll_session).
    pub fn open_session(&mut self, now: Instant, node: NodeId) -> SessionId {
        self.last_session += 1;
        let number = self.last_session;
        let session = Session {
            number,
            last_message: now,
            report_deadline: Some(now + REPORT_TIMEOUT),
            is_connected: true,
            is_restarting: false,
            is_loss_reported: false,
            next_heartbeat: now,
            nodes_quiet_at: now,
            sent: None,
        };
        self.sessions.insert(node, session);
        SessionId { node, number }
    }

    /// What to do for a session now.
    pub fn poll_session(&mut self, now: Instant, id: SessionId, state: &State) -> SessionOutput {
        let Some(node) = state.node(id.node) else {
            return SessionOutput::Removed;
        };
        let shared = &mut self.shared_parts;
        let session = self.sessions.get_mut(&id.node);
        let Some(session) =
            session.filter(|session| session.number == id.number && session.is_connected)
        else {
            return SessionOutput::Close;
        };

        // The node was declared down during this session. Only a new registration makes it ready.
        if node.status.state == NodeState::Down && session.sent.is_some() {
            return SessionOutput::Close;
        }

        let heartbeat = now >= session.next_heartbeat;
        if heartbeat {
            session.next_heartbeat = now + HEARTBEAT_INTERVAL;
        }

        let assignment = if session.sent.is_some() {
            session
                .next_changes(now, state, shared, heartbeat)
                .map(|changes| AssignmentUpdate::Changes(Box::new(changes)))
        } else {
            session.sent = SentAssignment::new(state, id.node, shared);
            session
                .sent
                .as_ref()
                .map(|sent| AssignmentUpdate::Complete(Box::new(sent.to_assignment())))
        };

        SessionOutput::Send {
            assignment,
            heartbeat,
        }
    }

    /// The time of the next heartbeat of a session; `None` if it is closed.
    pub fn next_heartbeat(&self, id: SessionId) -> Option<Instant> {
        let session = self.sessions.get(&id.node)?;
        if session.number != id.number || !session.is_connected {
            return None;
        }
        Some(session.next_heartbeat)
    }

    /// `None` if a later session of the node has replaced this one.
    pub(super) fn session_mut(&mut self, id: SessionId) -> Option<&mut Session> {
        self.sessions
            .get_mut(&id.node)
            .filter(|session| session.number == id.number)
    }
}

/// Changes of the state within this time are sent together.
pub const CHANGE_DEBOUNCE: Duration = Duration::from_millis(5);
