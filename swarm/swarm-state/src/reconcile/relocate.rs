//! Moves tasks off a node without downtime. With `start-first`, a task that has to leave a working node
//! keeps running until its successor is up elsewhere.
//!
//! ```text
//!   drained, or constraints not met ─▶ create the successor ─▶ it runs ─────────────▶ stop the task
//!                                                            └─ no node, fails, too slow ─▲
//! ```

use std::time::Duration;

use super::builder::PlanBuilder;
use super::dirty::is_dirty;
use super::service_tasks::ServiceWithTasks;
use crate::constraint::meets_constraints;
use crate::object::{Node, Service, Task, TaskSlot, TaskState};
use crate::spec::{Availability, NodeState, UpdateOrder};
use crate::{State, Timestamp};

pub(super) fn plan(plan: &mut PlanBuilder<'_>, service_tasks: &ServiceWithTasks<'_>) {
    let service = service_tasks.service;
    for (task_slot, tasks) in &service_tasks.task_slots {
        match leaving_task(plan.state, service, tasks) {
            Some(task) => hand_over(plan, service, *task_slot, tasks, task),
            None => stop_duplicates(plan, service, tasks),
        }
    }
}

pub(super) fn deadlines(service_tasks: &ServiceWithTasks<'_>, deadlines: &mut Vec<Timestamp>) {
    for tasks in service_tasks.task_slots.values() {
        let successors = tasks.iter().filter(|task| task.should_run()).skip(1);
        deadlines.extend(successors.map(|task| successor_deadline(task)));
    }
}

/// The task of a slot that this module replaces. A slot has room for one successor, so only its
/// oldest task can wait for one.
pub(super) fn leaving_task<'a>(
    state: &State,
    service: &Service,
    tasks: &[&'a Task],
) -> Option<&'a Task> {
    // The tasks of a global service cannot move, and a job has no clients that would notice a gap.
    if service.move_order() != UpdateOrder::StartFirst || service.spec.replicas().is_none() {
        return None;
    }

    let task = *tasks.iter().find(|task| task.should_run())?;
    let node = state.node(task.node_id?)?;
    let still_serves = task.is_serving() && node.status.state != NodeState::Down;
    (still_serves && !task.runs_once() && must_move(state, service, task)).then_some(task)
}

fn hand_over(
    plan: &mut PlanBuilder<'_>,
    service: &Service,
    task_slot: TaskSlot,
    tasks: &[&Task],
    leaving: &Task,
) {
    let successor = tasks
        .iter()
        .find(|task| task.should_run() && task.id != leaving.id);
    let Some(successor) = successor else {
        plan.create_successor(service, task_slot, TaskState::Running, Some(leaving.id));
        return;
    };

    // The successor's node has become unsuitable too, so this plan replaces the successor first.
    if must_move(plan.state, service, successor) {
        return;
    }

    // The node has to be vacated even if the successor doesn't come up. It may in fact be waiting for
    // something that the old task holds, such as the last address or a lock.
    let has_no_node = successor.is_unassigned() && !successor.status.err.is_empty();
    let has_failed = successor.has_ended() || successor.is_overdue();
    let is_late = plan.now >= successor_deadline(successor);
    let has_taken_over = successor.is_serving() && !plan.state.is_suspected(successor);
    if has_taken_over || has_no_node || has_failed || is_late {
        plan.set_desired(leaving, TaskState::Shutdown);
    }
}

/// Cancels the successor of a task that may stay after all, because its node is back or active again.
fn stop_duplicates(plan: &mut PlanBuilder<'_>, service: &Service, tasks: &[&Task]) {
    let state = plan.state;
    let live = tasks.iter().filter(|task| task.is_live());
    if live.clone().count() < 2 {
        return;
    }

    let current = live
        .filter(|task| !must_move(state, service, task) && !is_dirty(state, service, task))
        .skip_while(|task| state.is_suspected(task));

    // In the history, a cancelled task would count as the slot's last run and as a restart attempt.
    for task in current.skip(1) {
        plan.set_desired(task, TaskState::Remove);
    }
}

fn successor_deadline(successor: &Task) -> Timestamp {
    successor.meta.created_at.plus(SUCCESSOR_TIMEOUT)
}

/// Time for the successor to get its image, and to become healthy.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Whether the task's node has been removed, is down or drained, or no longer meets the constraints. A
/// replicated task is judged by the constraints that it was created with, because applying new ones is
/// the update's job.
pub(super) fn must_move(state: &State, service: &Service, task: &Task) -> bool {
    let Some(id) = task.node_id else { return false };
    let Some(node) = state.node(id) else {
        return true;
    };

    // A job that runs once could not be finished anywhere else, so a drain lets it finish here, as in Docker.
    if service.spec.mode.is_job() && task.runs_once() && task.was_started() {
        return node.status.state == NodeState::Down || node.description.is_shutting_down;
    }

    node.evicts_tasks() || is_unwanted_on(node, service, task)
}

/// Whether the task would have to move even if its node were up.
pub(super) fn is_unwanted_on(node: &Node, service: &Service, task: &Task) -> bool {
    let is_current = task.spec_version == service.spec_version;
    let constraints = if is_current || service.spec.mode.is_global() {
        service.spec.task_template.constraints()
    } else {
        task.spec.constraints()
    };
    node.spec.availability == Availability::Drain
        || node.description.is_shutting_down
        || !meets_constraints(node, constraints)
}
