//! Decides which nodes are down, based on their sessions and on what [`Liveness`](crate::worker::Liveness) reports.
//!
//! ```text
//!   ready ──(its host is silent)──▶ suspected: replacements start ──(still silent)──▶ down: its tasks are given up
//!     ▲──────(it reports: the replacements are cancelled)──┘
//! ```

use std::time::{Duration, Instant};

use super::Leader;
use crate::object::{Node, NodeStatus, Task};
use crate::spec::{Dispatcher, NodeState};
use crate::worker::{AbsentMembers, MAX_ROUND_TRIP, PeerState, queueing_time, session_timeout};
use crate::{NodeId, NodeStatusUpdate, Operation, State};

/// What the leader has lately seen of a node's host.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contact {
    /// Whether the node's session, its gossip and its kernel are all silent.
    is_silent: bool,
    /// When that last changed.
    since: Instant,
    /// When the node first reported back after its last silence.
    returned: Option<Instant>,
    /// The longest round-trip time since the node's session last worked.
    round_trip: Duration,
}

impl Leader {
    /// The time without a message after which the driver closes a node's session.
    pub fn session_timeout(&self, node: NodeId, state: &State) -> Duration {
        let round_trip = self.contacts.get(&node).map(|contact| contact.round_trip);
        session_timeout(state.nodes().len(), round_trip.unwrap_or_default())
    }

    /// Returns the ready nodes that have left or failed, and queues lost connections to be reported to
    /// gossip.
    pub(super) fn check_nodes(
        &mut self,
        now: Instant,
        state: &State,
        members: &AbsentMembers,
    ) -> Vec<NodeStatusUpdate> {
        self.contacts
            .retain(|id, _| state.node(*id).is_some_and(Node::may_be_running));
        let ready = state.nodes().values().filter(|node| node.may_be_running());

        let mut failed = Vec::new();
        for node in ready.map(|node| node.id) {
            let contact = self.update_contact(now, state, node, members);
            if node == self.node {
                continue;
            }

            // A lost connection suggests that the daemon or its host has died. Given this hint, gossip
            // can confirm the failure sooner than with its regular probes. Once is enough, because a node that
            // refutes the suspicion has settled the question.
            let is_absent = members.state(node) != PeerState::Up;
            if let Some(session) = self.sessions.get_mut(&node)
                && !session.is_connected
                && !session.is_restarting
                && !session.is_loss_reported
                && !is_absent
            {
                session.is_loss_reported = true;
                self.lost_connections.push_back(node);
            }

            let has_left = members.state(node) == PeerState::Left
                && self
                    .sessions
                    .get(&node)
                    .is_none_or(|session| !session.is_connected);
            let message = if has_left {
                "the node has left"
            } else if !self.has_failed(now, state, node, contact) {
                continue;
            } else if self.sessions.contains_key(&node) {
                "heartbeat failure"
            } else {
                NodeStatus::SILENT_SINCE_ELECTION
            };
            failed.push(NodeStatusUpdate {
                id: node,
                state: NodeState::Down,
                message: message.to_owned(),
                has_left,
            });
        }

        failed
    }

    /// Returns the operation that marks a silent node as suspected, or clears one that has returned.
    pub(super) fn next_suspicion(&self, now: Instant, state: &State) -> Option<Operation> {
        // If most nodes fall silent together, our own link is the likelier cause.
        let silent = self.contacts.values().filter(|contact| contact.is_silent);
        let is_isolated = silent.count() * 2 > self.contacts.len();

        self.contacts.iter().find_map(|(&node, contact)| {
            let is_due = if state.node(node)?.status.is_suspected {
                contact.returned.is_some_and(|at| now >= at + RETURN_GRACE)
            } else {
                contact.is_silent && !is_isolated
            };
            is_due.then_some(Operation::SetNodeSuspected {
                node,
                is_suspected: contact.is_silent,
            })
        })
    }

    fn update_contact(
        &mut self,
        now: Instant,
        state: &State,
        node: NodeId,
        members: &AbsentMembers,
    ) -> Contact {
        // By raising the heartbeat period, the user asks us to tolerate longer outages, so gossip alone
        // is then not enough to take a node's tasks away.
        let trusts_gossip = state.heartbeat_period() <= Dispatcher::DEFAULT_PERIOD.duration();
        let is_overdue =
            self.silence(now, node) > CRASH_GRACE && !self.is_awaited(now, state, node);
        let mut contact = Contact {
            is_silent: trusts_gossip && is_overdue && members.state(node) == PeerState::Silent,
            since: now,
            returned: None,
            round_trip: members.round_trip(node).unwrap_or_default(),
        };

        if let Some(former) = self.contacts.get(&node) {
            if former.is_silent == contact.is_silent {
                contact.since = former.since;
                contact.returned = former.returned;
            }

            // When the link recovers, the timeout must not shrink below the time that has already passed.
            if is_overdue {
                contact.round_trip = contact.round_trip.max(former.round_trip);
            }
        }

        if contact.returned.is_none() && self.has_reported_back(now, state, node) {
            contact.returned = Some(now);
        }

        self.contacts.insert(node, contact);
        contact
    }

    /// Whether a node has just sent a message, and has said what became of its tasks. It is not enough that
    /// it no longer counts as silent, because no node does right after an election or a pause of this process.
    fn has_reported_back(&self, now: Instant, state: &State, node: NodeId) -> bool {
        let Some(session) = self.sessions.get(&node) else {
            return false;
        };

        let owes_report = session.report_deadline.is_some_and(|at| now < at)
            && state.tasks_on(node).any(Task::is_serving);
        now <= session.last_message + CRASH_GRACE && !owes_report
    }

    fn is_awaited(&self, now: Instant, state: &State, node: NodeId) -> bool {
        self.awaited
            .get(&node)
            .is_some_and(|seen| now < *seen + RESTART_TIMEOUT)
            && state
                .node(node)
                .is_some_and(|node| node.status.is_returning)
    }

    fn has_failed(&self, now: Instant, state: &State, node: NodeId, contact: Contact) -> bool {
        if self.is_awaited(now, state, node) {
            return false;
        }

        let silence = self.silence(now, node);
        let period = state.heartbeat_period();

        // After an election or a power cut, all nodes connect at once. While the leader is still
        // admitting them, a missing one may only be waiting for its turn.
        let queueing = queueing_time(state.nodes().len());
        let may_be_waiting =
            !self.sessions.contains_key(&node) && now < self.last_arrival + MIN_SILENCE + queueing;
        let timeout =
            self.timeout(node, period, queueing) + contact.round_trip * RECONNECT_ROUND_TRIPS;

        // A link that has just become slow looks like a dead host until the first answer has crossed it.
        let has_crashed = contact.is_silent && now >= contact.since + MAX_ROUND_TRIP + queueing;

        has_crashed || (silence > timeout && !may_be_waiting)
    }

    /// How long a node may stay quiet before it is declared down, even if its host still responds.
    fn timeout(&self, node: NodeId, period: Duration, queueing: Duration) -> Duration {
        // A node without a session in this term may have announced its restart to a previous leader, so it is given the
        // longer timeout too.
        let may_restart = self
            .sessions
            .get(&node)
            .is_none_or(|session| session.is_restarting);
        let shortest = if may_restart {
            RESTART_TIMEOUT
        } else {
            MIN_SILENCE
        };
        period
            .saturating_mul(Dispatcher::MISSED_PERIODS)
            .max(shortest + queueing)
    }

    /// The time since a node's last message, or since this manager became the leader if that is more recent.
    fn silence(&self, now: Instant, node: NodeId) -> Duration {
        let session = self.sessions.get(&node);
        let last_message =
            session.map_or(self.since, |session| session.last_message.max(self.since));
        now.saturating_duration_since(last_message)
    }
}

/// A node whose host seems dead is not suspected until it has also missed a heartbeat.
const CRASH_GRACE: Duration = Duration::from_millis(1500);
/// A node stays suspected for this long after its return, so that the replacements are still there if it
/// reports that a reboot has ended its tasks.
const RETURN_GRACE: Duration = Duration::from_secs(2);
/// A new session takes four round trips. Before that, the node may have to notice that it has lost the
/// old one, ask a follower for the leader, and repeat an attempt.
const RECONNECT_ROUND_TRIPS: u32 = 20;
/// How long an announced daemon restart may take. The node keeps its tasks in the meantime, unless its
/// host stops responding.
const RESTART_TIMEOUT: Duration = Duration::from_secs(15);
/// The lower bound for a node's timeout. The node needs this long to notice a dead session and open a
/// new one.
const MIN_SILENCE: Duration = Duration::from_secs(5);
