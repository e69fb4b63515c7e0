//! The leader's logic, as a state machine without I/O. It decides which nodes are down, what to
//! propose, when released addresses can be reused, and what to send to each worker.
//!
//! ```text
//!   sessions, gossip ── handle_input(now, Input) ──▶ ┌────────┐ ── poll_output ───▶ Output: propose, remove a manager, …
//!                                                    │ Leader │
//!   State, applied by the driver ── &State ────────▶ └────────┘ ── poll_session ──▶ SessionOutput: an assignment, a heartbeat
//! ```
//!
//! The driver owns the cluster state and lends it to the leader. It commits the leader's proposals,
//! carries session messages, and must answer each [`Output`] before it receives the next one. It calls:
//!
//! 1. [`Leader::lead`] when this manager was elected and has applied everything that earlier
//!    leaders have committed. Again after a proposal that failed.
//! 2. [`Leader::poll_output`] after each change of the state and at [`Leader::poll_timeout`], until
//!    it returns `None`.
//! 3. For each session whose node is registered, [`Leader::poll_session`] within
//!    [`CHANGE_DEBOUNCE`] after a change of the state and at [`Leader::next_heartbeat`].
//!
//! The other end of a session is in [`worker`](crate::worker).

mod address_book;
mod admission;
mod failed_joins;
mod failed_nodes;
mod session;
mod skipped_steps;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use crate::assignment::SharedParts;
use crate::spec::NodeRole;
use crate::worker::AbsentMembers;
use crate::{
    Command, NodeId, Operation, PlanStep, ReplyValue, State, TaskId, Timestamp, reconcile,
};
pub use address_book::{AddressBook, AddressHints};
use admission::Holder;
pub use admission::{Admission, Claim, Move};
use failed_nodes::Contact;
use session::Session;
pub use session::{AssignmentUpdate, CHANGE_DEBOUNCE, SessionId, SessionOutput};
use skipped_steps::SkippedSteps;

/// The state machine that the leading manager runs. See the [module documentation](self).
#[derive(Debug)]
pub struct Leader {
    /// The node of this manager.
    node: NodeId,
    /// The Raft term in which this manager is the leader.
    term: u64,
    /// When this term began.
    elected_at: Instant,
    /// When this term began, or when this process last resumed from a pause. A node's silence is
    /// measured from here at the earliest.
    since: Instant,
    /// The last time that a ready node opened its first session with this leader.
    last_arrival: Instant,
    /// The last session of each node.
    sessions: BTreeMap<NodeId, Session>,
    last_session: u64,
    contacts: BTreeMap<NodeId, Contact>,
    /// When each node was last reported as [`Input::Awaited`].
    awaited: BTreeMap<NodeId, Instant>,
    /// The last sign of life from each node that is joining.
    joining: BTreeMap<NodeId, Instant>,
    shared_parts: SharedParts,
    holders: BTreeMap<NodeId, Holder>,
    /// The highest release sequence that each node has acknowledged.
    release_acks: BTreeMap<NodeId, u64>,
    /// What [`Liveness`](crate::worker::Liveness) has reported since the last check of the nodes.
    absent_members: Option<AbsentMembers>,
    /// Lost connections that have yet to be reported to gossip.
    lost_connections: VecDeque<NodeId>,
    /// The Raft group's voters and learners.
    raft_members: BTreeSet<NodeId>,
    /// The manager that we last tried to remove, and the earliest time for the next attempt.
    last_removal: Option<(NodeId, Instant)>,
    skipped_steps: SkippedSteps,
    awaits_answer: bool,
    /// The time of the last call.
    last_call: Instant,
    next_check: Instant,
    next_ack: Instant,
    next_growth: Instant,
    next_plan: Instant,
}

/// An event or answer that the driver passes to the leader.
#[derive(Debug)]
pub enum Input {
    /// Answers [`Output::ListAbsentMembers`].
    AbsentMembers(AbsentMembers),
    /// The Raft group's voters and learners. The driver passes this before each
    /// [`Input::AbsentMembers`].
    RaftMembers(BTreeSet<NodeId>),
    /// Answers [`Output::Propose`]: the result of the applied operation.
    Applied(ReplyValue),
    /// Answers [`Output::RemoveManager`], whether or not the removal succeeded.
    RemovalFinished,
    /// The daemon of a node that has not returned since a recovery is running, and so are its tasks.
    Awaited(NodeId),
    /// A member of the Raft group answers the leader, which is all that a joining manager does for a while.
    RaftContact(NodeId),
    /// A message has arrived in a session.
    Message(SessionId),
    /// That message contains task statuses.
    TasksReported(SessionId),
    /// The node's daemon is about to restart, leaving its tasks running.
    Restarting(SessionId),
    /// The node no longer uses any address that was released up to this release sequence.
    Released {
        /// Its session.
        session: SessionId,
        /// From [`Assignment::release_seq`](crate::Assignment::release_seq).
        release_seq: u64,
    },
    /// The connection of a session is closed.
    Closed(SessionId),
}

/// Work for the driver.
#[derive(Clone, Debug, Eq, PartialEq)]
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all outputs are proposals"
)]
pub enum Output {
    /// Commit this operation, then answer with [`Input::Applied`]. If it fails, call
    /// [`Leader::lead`] as after an election.
    Propose(Operation),
    /// Answer with [`Input::AbsentMembers`], from the [`Liveness`](crate::worker::Liveness) of this node.
    ListAbsentMembers,
    /// Remove this node from the Raft group and propose [`Operation::UnsetManager`], then answer
    /// with [`Input::RemovalFinished`].
    RemoveManager(NodeId),
    /// Tell the gossip layer that this node has lost its session, which it treats like a refused
    /// connection. Needs no answer.
    ReportLostConnection(NodeId),
}

impl Leader {
    /// Creates the state machine for the manager `node`, without any sessions.
    pub fn new(node: NodeId, now: Instant) -> Self {
        Self {
            node,
            term: 0,
            elected_at: now,
            since: now,
            last_arrival: now,
            sessions: BTreeMap::new(),
            last_session: 0,
            contacts: BTreeMap::new(),
            awaited: BTreeMap::new(),
            joining: BTreeMap::new(),
            shared_parts: SharedParts::default(),
            holders: BTreeMap::new(),
            release_acks: BTreeMap::new(),
            absent_members: None,
            lost_connections: VecDeque::new(),
            raft_members: BTreeSet::new(),
            last_removal: None,
            skipped_steps: SkippedSteps::default(),
            awaits_answer: false,
            last_call: now,
            next_check: now,
            next_ack: now,
            next_growth: now,
            next_plan: now,
        }
    }

    /// Starts leading in the Raft term `term`, discarding unanswered outputs. The state must already
    /// contain everything that previous leaders committed.
    pub fn lead(&mut self, now: Instant, term: u64) {
        if term != self.term {
            self.term = term;
            self.elected_at = now;
            // A session that closed in an earlier term says nothing about its node, which may have been
            // connected to another leader since.
            self.sessions.retain(|_, session| session.is_connected);
            self.contacts.clear();
            self.since = now;
        }

        self.absent_members = None;
        self.lost_connections.clear();
        self.raft_members.clear();
        self.last_removal = None;
        self.skipped_steps = SkippedSteps::default();
        self.awaits_answer = false;

        self.next_check = now + POLL_INTERVAL;
        self.next_ack = now;
        self.next_plan = now;
    }

    /// Handles an answer or a session event. Events from superseded sessions are ignored, except for
    /// [`Input::Released`], which remains true of the node.
    pub fn handle_input(&mut self, now: Instant, input: Input) {
        self.notice_pause(now);

        match input {
            Input::AbsentMembers(members) => {
                self.awaits_answer = false;
                self.absent_members = Some(members);
            }
            Input::RaftMembers(nodes) => self.raft_members = nodes,
            Input::Applied(value) => {
                self.awaits_answer = false;
                self.skipped_steps.applied(&value);
            }
            Input::RemovalFinished => self.awaits_answer = false,
            Input::Awaited(node) => {
                self.awaited.insert(node, now);
            }
            Input::RaftContact(node) => {
                self.joining.entry(node).and_modify(|seen| *seen = now);
            }
            Input::Message(id) => {
                if let Some(session) = self.session_mut(id) {
                    session.last_message = now;
                }
            }
            Input::TasksReported(id) => {
                if let Some(session) = self.session_mut(id) {
                    session.report_deadline = None;
                }
            }
            Input::Restarting(id) => {
                if let Some(session) = self.session_mut(id) {
                    session.is_restarting = true;
                }
            }
            Input::Released {
                session,
                release_seq,
            } => {
                let acked = self.release_acks.entry(session.node()).or_default();
                *acked = release_seq.max(*acked);
            }
            Input::Closed(id) => {
                if let Some(session) = self.session_mut(id) {
                    session.close();
                }
            }
        }
    }

    /// Returns the next job for the driver, or `None` if there is nothing to do until the state changes
    /// or [`poll_timeout`](Self::poll_timeout) is reached.
    ///
    /// `date` is the time by the leader's clock, and `ids` generates random ids for new tasks.
    pub fn poll_output(
        &mut self,
        now: Instant,
        date: Timestamp,
        state: &State,
        ids: &mut impl FnMut() -> TaskId,
    ) -> Option<Output> {
        self.notice_pause(now);
        if self.awaits_answer {
            return None;
        }

        let output = self.next_output(now, date, state, ids);
        self.awaits_answer = !matches!(output, None | Some(Output::ReportLostConnection(_)));
        output
    }

    /// When to call [`poll_output`](Self::poll_output) again if the state does not change. Returns
    /// `None` while an output is waiting for its answer.
    pub fn poll_timeout(&self) -> Option<Instant> {
        if self.awaits_answer {
            None
        } else {
            Some(self.next_plan)
        }
    }

    /// Detects that this process or its machine was paused. We could not receive messages during that
    /// time, so it must not be held against the nodes.
    fn notice_pause(&mut self, now: Instant) {
        if now.saturating_duration_since(self.last_call) > MAX_PAUSE {
            self.since = now;
        }
        self.last_call = now;
    }

    fn next_output(
        &mut self,
        now: Instant,
        date: Timestamp,
        state: &State,
        ids: &mut impl FnMut() -> TaskId,
    ) -> Option<Output> {
        // Failed nodes come first, so that no plan assigns tasks to them.
        if now >= self.next_check {
            self.next_check = now + POLL_INTERVAL;
            return Some(Output::ListAbsentMembers);
        }
        if let Some(members) = self.absent_members.take() {
            // Nodes that do not fit into this entry are found again by the next check.
            let mut nodes = self.check_nodes(now, state, &members);
            nodes.truncate(Command::batch_len(&nodes));
            if !nodes.is_empty() {
                return Some(Output::Propose(Operation::SetNodeStatus { nodes }));
            }
            if let Some(operation) = self.next_suspicion(now, state) {
                return Some(Output::Propose(operation));
            }
            if let Some(id) = self.failed_join(now, state) {
                return Some(Output::Propose(Operation::AbandonJoin { id }));
            }
        }
        if let Some(node) = self.lost_connections.pop_front() {
            return Some(Output::ReportLostConnection(node));
        }

        if let Some(node) = self.demoted_manager(now, state) {
            self.raft_members.remove(&node);
            self.last_removal = Some((node, now + POLL_INTERVAL));
            return Some(Output::RemoveManager(node));
        }

        if let Some(acks) = self.next_acks(now, state) {
            return Some(Output::Propose(Operation::AckAddresses { acks }));
        }

        if now >= self.next_growth {
            self.next_growth = now + GROWTH_INTERVAL;
            if let Some(growth) = state.next_growth() {
                return Some(Output::Propose(growth));
            }
        }

        if state.needs_tick(date) {
            return Some(Output::Propose(Operation::Tick {}));
        }

        // Steps that do not fit into one log entry are dropped, and come up again in the next plan.
        let tenure = now.saturating_duration_since(self.elected_at);
        let mut plan = reconcile::plan_with_tenure(state, date, tenure, ids);
        plan.truncate(plan_len(&plan));
        let steps = self.skipped_steps.hold_back(now, state, plan);
        if !steps.is_empty() {
            return Some(Output::Propose(Operation::Plan { steps }));
        }

        // There is nothing to do now, so sleep until the next deadline. The lower bound keeps a deadline that
        // has already passed from causing a busy loop.
        let pause =
            reconcile::next_deadline(state, date).map_or(POLL_INTERVAL, |next| next.since(date));
        self.next_plan = now + pause.clamp(Duration::from_millis(1), POLL_INTERVAL);
        None
    }

    /// The acknowledgements to commit now, if any.
    fn next_acks(&mut self, now: Instant, state: &State) -> Option<BTreeMap<NodeId, u64>> {
        if now < self.next_ack {
            return None;
        }

        let mut acks = state.acks_to_commit(&self.release_acks);
        while acks.len() > MAX_ACKS {
            acks.pop_last();
        }
        if acks.is_empty() {
            self.next_ack = now + POLL_INTERVAL;
            return None;
        }

        self.next_ack = now + MIN_ACK_INTERVAL;
        Some(acks)
    }

    /// Finds a demoted node that is still in the Raft group. This is never the leader itself, which has
    /// to transfer its leadership first.
    fn demoted_manager(&self, now: Instant, state: &State) -> Option<NodeId> {
        if self.last_removal.is_some_and(|(_, until)| now < until) {
            return None;
        }

        // A new member joins the Raft group before the state lists it as a manager, and can be demoted
        // or removed in between. So both lists have to be checked.
        let listed = state.nodes().values().filter(|node| node.manager.is_some());
        let members = self.raft_members.iter().copied();
        let demoted = members
            .chain(listed.map(|node| node.id))
            .filter(|id| *id != self.node)
            .filter(|id| {
                state
                    .node(*id)
                    .is_none_or(|node| node.spec.role != NodeRole::Manager)
            });

        // Try them in turn, because one of them may have to stay until another one is removed.
        let last = self.last_removal.map(|(last, _)| last);
        let after_last = demoted.clone().filter(|id| Some(*id) > last).min();
        after_last.or_else(|| demoted.min())
    }
}

/// Returns how many steps go into one log entry, without separating the stop of a task from the
/// creation of its replacement.
fn plan_len(plan: &[PlanStep]) -> usize {
    // Steps can carry long texts, such as the reason why a task cannot be scheduled.
    let len = Command::batch_len(plan).min(MAX_STEPS);
    let replacements = plan
        .iter()
        .skip(len)
        .take(MAX_STEPS)
        .take_while(|step| matches!(step, PlanStep::Create(_)))
        .count();
    len + replacements
}

/// Maximum number of steps per log entry (about 0.5 MiB).
const MAX_STEPS: usize = 2000;
/// Maximum number of acknowledgements per log entry (about 0.5 MiB). The others follow later.
const MAX_ACKS: usize = 10_000;

/// Interval in which the leader checks nodes, and the longest pause between two plans.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A longer time between two calls means that the process was paused: the driver calls at least
/// every [`POLL_INTERVAL`], or for the next message of a session.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// Interval in which the leader looks for crowded subnets.
const GROWTH_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum interval between two log entries with acknowledged releases.
const MIN_ACK_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_plans_need_several_entries() {
        let task = TaskId::from_random([1; 16]);
        let plan = vec![PlanStep::Remove { task }; 5000];
        assert_eq!(plan_len(&plan), MAX_STEPS);
        assert_eq!(plan_len(plan.split_at(10).0), 10);
    }
}
