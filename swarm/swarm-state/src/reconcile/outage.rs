//! Keeps the tasks of a node that is down, because it may only have lost its network for a moment.
//!
//! Traffic has already moved away, so waiting costs nothing, whereas a shutdown cannot be undone.
//!
//! ```text
//!   node down ─▶ wait, if the task has data ─▶ create the successor ─▶ it runs ─▶ give up the task
//!                  └─────────── the node returns: the task stays ───────┘
//! ```
//!
//! A pinned task needs no special case, since its successor never finds a node.
//!
//! A stateless replica gets its successor as soon as its node is suspected, but is never given up before the
//! node is down.

use std::time::Duration;

use super::builder::PlanBuilder;
use super::dirty::is_dirty;
use super::reap::orphaned_at;
use super::relocate::{is_unwanted_on, must_move};
use super::service_tasks::ServiceWithTasks;
use crate::object::{Node, Service, Task, TaskSlot, TaskState};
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

        let has_started = matches!(task.status.state, TaskState::Starting | TaskState::Running);
        let may_return = if node.status.is_suspected {
            // A second run of a job, or a second writer of a volume, could not be undone.
            service.spec.replicas().is_some() && !task.holds_data()
        } else {
            state.is_absent(task) && !node.status.has_left && now < orphaned_at(state, node)
        };
        if !has_started || !may_return || is_unwanted_on(node, service, task) {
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
        let is_tied_to_node = service.spec.mode.is_global()
            || !task.spec.constraints().is_empty()
            || task.holds_data();
        if is_outdated && (!is_tied_to_node || now >= grace_end(node, task)) {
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
        let is_waiting = task.holds_data() && plan.now < grace_end(node, task);
        if service.spec.mode.is_global() || is_waiting || is_dirty(plan.state, service, task) {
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
    for task in service_tasks.tasks().filter(|task| state.is_absent(task)) {
        if let Some(node) = task.node_id.and_then(|node| state.node(node)) {
            deadlines.extend([grace_end(node, task), orphaned_at(state, node)]);
        }
    }
}

/// The latest time at which Docker would start the replacement.
fn grace_end(node: &Node, task: &Task) -> Timestamp {
    let restart_delay = task.spec.restart_policy().delay().duration();
    node.status
        .since
        .plus(HEARTBEAT_TIMEOUT)
        .plus(restart_delay)
}

/// How long Docker takes to declare a node down.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a rebooted node may take to report its lost tasks. Its engine can start much later than it does.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_secs(60);
