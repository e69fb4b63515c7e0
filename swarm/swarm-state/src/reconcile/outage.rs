//! Keeps the tasks of a node that is down, because it may only have lost its network for a moment.
//!
//! Traffic has already moved away, so waiting costs nothing, whereas a shutdown cannot be undone.
//!
//! ```text
//!   node down ─▶ wait, if it must not run twice ─▶ create the successor ─▶ it runs ─▶ give up the task
//!                  └───────────── the node returns: the task stays ─────────┘
//! ```
//!
//! A pinned task needs no special case, since its successor never finds a node.
//!
//! One of several stateless replicas gets its successor as soon as its node is suspected, but is never given
//! up before the node is down. All other tasks sit out every outage that they would survive in Docker.

use std::time::Duration;

use super::builder::PlanBuilder;
use super::dirty::is_dirty;
use super::reap::orphaned_at;
use super::relocate::{is_unwanted_on, must_move};
use super::service_tasks::ServiceWithTasks;
use crate::object::{Node, NodeStatus, Service, Task, TaskSlot, TaskState};
use crate::spec::{Dispatcher, NodeState};
use crate::{State, Timestamp};

/// A task that stays although its node is down or suspected.
pub(super) struct KeptTask<'a> {
    pub(super) task: &'a Task,
    node: &'a Node,
}

impl<'a> KeptTask<'a> {
    /// Finds the kept task among those of a slot, which can only be the oldest one that should run.
    pub(super) fn find(
        state: &'a State,
        service: &Service,
        tasks: &[&'a Task],
        now: Timestamp,
    ) -> Option<Self> {
        let mut remaining = tasks.iter().skip_while(|task| !task.should_run());
        let task = *remaining.next()?;
        let node = state.node(task.node_id?)?;

        // A node that was told to start a task may have done so since its last report.
        let is_exclusive = is_exclusive(service, task);
        let may_run = matches!(task.status.state, TaskState::Starting | TaskState::Running)
            || (is_exclusive && task.desired_state == TaskState::Running && is_on_node(task));
        let may_return = if node.status.is_suspected {
            !is_exclusive
        } else {
            state.is_absent(task) && !node.status.has_left && now < orphaned_at(state, node)
        };
        if !may_run || !may_return || is_unwanted_on(node, service, task) {
            return None;
        }

        // A successor that is outdated has to make room for the update, which may be what unpins the service.
        let is_outdated = is_dirty(state, service, task);
        for later in remaining {
            let has_taken_over = later.status.state == TaskState::Complete
                || (later.is_serving() && !must_move(state, service, later));
            let is_in_update =
                later.should_run() && (is_outdated || is_dirty(state, service, later));
            if has_taken_over || is_in_update {
                return None;
            }
        }

        // An outdated task never gets a successor from us, because both versions would run if its node returned.
        let is_worth_waiting = is_exclusive || !task.spec.constraints().is_empty();
        if is_outdated && (!is_worth_waiting || now >= grace_end(state, node, task)) {
            return None;
        }
        Some(Self { task, node })
    }

    /// Creates the first successor when it is due. Further attempts are up to the restart policy.
    pub(super) fn plan_successor(
        &self,
        plan: &mut PlanBuilder<'_>,
        service: &Service,
        task_slot: TaskSlot,
        tasks: &[&Task],
    ) {
        let Self { task, node } = *self;
        let is_irreplaceable = service.spec.mode.is_global() || task.runs_once();
        let is_waiting =
            is_exclusive(service, task) && plan.now < grace_end(plan.state, node, task);
        if is_irreplaceable || is_waiting || is_dirty(plan.state, service, task) {
            return;
        }

        let mut later = tasks.iter().skip_while(|other| other.id != task.id).skip(1);
        let has_successor = later.any(|other| {
            let is_of_this_outage = other.meta.created_at >= node.status.since;
            let is_last_attempt = is_of_this_outage
                && other.has_ended_by_itself()
                && other.spec_version == service.spec_version;
            other.should_run() || is_last_attempt
        });
        if !has_successor {
            plan.create_successor(service, task_slot, TaskState::Running, Some(task.id));
        }
    }
}

/// Whether the next task of the slot has to wait, because this one is on a node that is down and Docker would
/// still wait for it to stop.
pub(super) fn blocks_successor(
    state: &State,
    service: &Service,
    task: &Task,
    now: Timestamp,
) -> bool {
    silent_node(state, task).is_some_and(|node| {
        let has_said_goodbye = node.status.has_left || node.description.is_shutting_down;
        !has_said_goodbye && is_exclusive(service, task) && now < heartbeat_deadline(state, node)
    })
}

/// Whether the task was kept in vain, because its node has just come back without it.
pub(super) fn was_lost(state: &State, task: &Task) -> bool {
    let node = task.node_id.and_then(|node| state.node(node));
    let (Some(node), Some(ended_at)) = (node, task.ended_at) else {
        return false;
    };

    let returned_at = node.status.since;
    task.was_failed_by_node()
        && task.meta.created_at < returned_at
        && ended_at.since(returned_at) < REPORT_TIMEOUT
}

pub(super) fn deadlines(
    state: &State,
    service_tasks: &ServiceWithTasks<'_>,
    deadlines: &mut Vec<Timestamp>,
) {
    for task in state.tasks_of(service_tasks.service.id) {
        if let Some(node) = silent_node(state, task) {
            deadlines.extend([
                heartbeat_deadline(state, node),
                grace_end(state, node, task),
                orphaned_at(state, node),
            ]);
        }
    }
}

/// The latest time at which Docker would start the replacement of a task on this node.
pub(super) fn grace_end(state: &State, node: &Node, task: &Task) -> Timestamp {
    let restart_delay = task.spec.restart_policy().delay().duration();
    heartbeat_deadline(state, node).plus(restart_delay)
}

/// The latest time at which Docker would declare the node down.
fn heartbeat_deadline(state: &State, node: &Node) -> Timestamp {
    // With a raised period, the leader has already waited as long as Docker before it declared the node down.
    let timeout = |period: Duration| period.saturating_mul(Dispatcher::MISSED_PERIODS);
    let period = state.heartbeat_period();
    let usual = timeout(period.min(Dispatcher::DEFAULT_PERIOD.duration()));
    let deadline = node.status.since.plus(usual);

    // Docker is slower to elect a leader, which then doubles the timeout for nodes that have yet to register.
    if node.status.message == NodeStatus::SILENT_SINCE_ELECTION {
        return deadline.plus(DOCKER_ELECTION_TIMEOUT).plus(timeout(period));
    }
    deadline
}

/// Whether a second copy of the task would do harm that stopping it cannot undo. Only a service with several
/// replicas is known to tolerate one more, and only if they keep no data.
fn is_exclusive(service: &Service, task: &Task) -> bool {
    let has_peers = service.spec.replicas().is_some_and(|replicas| replicas > 1);
    !has_peers || task.holds_data() || task.runs_once()
}

/// The node that is down and may still run the task.
fn silent_node<'s>(state: &'s State, task: &Task) -> Option<&'s Node> {
    let node = state.node(task.node_id?)?;
    (node.status.state == NodeState::Down && is_on_node(task)).then_some(node)
}

/// Whether the task has been assigned to its node and has not ended there.
pub(super) fn is_on_node(task: &Task) -> bool {
    task.status.state >= TaskState::Assigned && !task.has_ended()
}

/// How long Docker's managers miss their leader before they elect another one.
const DOCKER_ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a rebooted node may take to report its lost tasks. Its engine can start much later than it does.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_secs(60);
