//! Starts waiting tasks once their restart delay has passed and the slot's old task has stopped.

use std::time::Duration;

use super::builder::PlanBuilder;
use super::outage::blocks_successor;
use super::pull_first::predecessor;
use super::service_tasks::ServiceWithTasks;
use crate::object::{Task, TaskSlot, TaskState};
use crate::spec::{NodeState, shutdown_delay};
use crate::{State, Timestamp};

pub(super) fn plan(plan: &mut PlanBuilder<'_>, service_tasks: &ServiceWithTasks<'_>) {
    for (&slot, tasks) in &service_tasks.task_slots {
        for task in tasks.iter().filter(|task| is_waiting(task)) {
            if plan.now < task.not_before || predecessor(plan.state, task).is_some() {
                continue;
            }

            // Two tasks of a slot should not overlap, but an old task that won't stop must not block
            // the slot forever.
            let waits_for_old_task = service_tasks.of_all_runs(slot).any(|old| {
                is_stopping(plan.state, old)
                    || blocks_successor(plan.state, service_tasks.service, old, plan.now)
            });
            if !waits_for_old_task || plan.now >= start_deadline(service_tasks, slot, task) {
                plan.set_desired(task, TaskState::Running);
            }
        }
    }
}

pub(super) fn deadlines(service_tasks: &ServiceWithTasks<'_>, deadlines: &mut Vec<Timestamp>) {
    for (&slot, tasks) in &service_tasks.task_slots {
        for task in tasks.iter().filter(|task| is_waiting(task)) {
            deadlines.extend([task.not_before, start_deadline(service_tasks, slot, task)]);
        }
    }
}

fn is_waiting(task: &Task) -> bool {
    task.desired_state == TaskState::Ready && !task.has_ended()
}

/// Whether the task should stop and still runs on a node that is not down.
pub(super) fn is_stopping(state: &State, task: &Task) -> bool {
    let node = task.node_id.and_then(|node| state.node(node));
    !task.should_run()
        && !task.has_ended()
        && !task.is_exit_overdue()
        && node.is_some_and(|node| node.status.state != NodeState::Down)
}

/// The time at which a task starts although the old task has not stopped.
fn start_deadline(service_tasks: &ServiceWithTasks<'_>, slot: TaskSlot, task: &Task) -> Timestamp {
    // An update may have changed the grace period, and the old task has its own.
    let grace_period = service_tasks
        .of_all_runs(slot)
        .filter(|old| !old.should_run() && !old.has_ended())
        .filter_map(|old| old.spec.container_spec.as_ref())
        .map(|container| container.stop_grace_period().duration())
        .max();

    // The old task is only told to stop after the pull, which can take long, so count from then.
    let prepared_at = if task.status.state == TaskState::Ready {
        task.meta.updated_at
    } else {
        task.meta.created_at
    };
    prepared_at
        .max(task.not_before)
        .plus(shutdown_delay(&service_tasks.service.spec.labels))
        .plus(grace_period.unwrap_or_default())
        .plus(STOP_TIMEOUT)
}

/// How long a task waits for its slot's old task beyond that one's grace period. Docker waits this long in all.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(60);
