//! Starts waiting tasks once their restart delay has passed and the slot's old task has stopped.

use std::time::Duration;

use super::builder::PlanBuilder;
use super::pull_first::predecessor;
use super::service_tasks::ServiceWithTasks;
use crate::object::{Service, Task, TaskState};
use crate::spec::{NodeState, shutdown_delay};
use crate::{State, Timestamp};

pub(super) fn plan(plan: &mut PlanBuilder<'_>, service_tasks: &ServiceWithTasks<'_>) {
    for tasks in service_tasks.task_slots.values() {
        for task in tasks.iter().filter(|task| is_waiting(task)) {
            if plan.now < task.not_before || predecessor(plan.state, task).is_some() {
                continue;
            }

            // Two tasks of a slot should not overlap, but an old task that won't stop must not block
            // the slot forever.
            let waits_for_old_task = tasks.iter().any(|old| is_stopping(plan.state, old));
            if !waits_for_old_task || plan.now >= start_deadline(service_tasks.service, task) {
                plan.set_desired(task, TaskState::Running);
            }
        }
    }
}

pub(super) fn deadlines(service_tasks: &ServiceWithTasks<'_>, deadlines: &mut Vec<Timestamp>) {
    for task in service_tasks.tasks().filter(|task| is_waiting(task)) {
        deadlines.extend([task.not_before, start_deadline(service_tasks.service, task)]);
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
fn start_deadline(service: &Service, task: &Task) -> Timestamp {
    // The old task is only told to stop after the pull, which can take long, so count from then.
    let prepared_at = if task.status.state == TaskState::Ready {
        task.meta.updated_at
    } else {
        task.meta.created_at
    };
    prepared_at
        .max(task.not_before)
        .plus(shutdown_delay(&service.spec.labels))
        .plus(STOP_TIMEOUT)
}

/// How long a task waits for its slot's old task to stop. The same as in Docker.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
