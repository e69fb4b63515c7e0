//! Deletes old tasks: those beyond the history limit, and those of removed services and nodes.

use std::time::Duration;

use super::builder::PlanBuilder;
use super::service_tasks::ServiceWithTasks;
use crate::object::{Node, Service, Task, TaskSlot, TaskState};
use crate::spec::NodeState;
use crate::{PlanStep, ServiceId, State, TaskId, Timestamp};

pub(super) fn plan(plan: &mut PlanBuilder<'_>, service_tasks: &ServiceWithTasks<'_>) {
    plan_earlier_runs(plan, service_tasks);

    let state = plan.state;
    let service = service_tasks.service;
    let limit = history_limit(state, service);
    for (task_slot, tasks) in &service_tasks.task_slots {
        let node_is_gone = matches!(task_slot, TaskSlot::Node(node) if state.node(*node).is_none());
        let mut surplus = limit.map_or(0, |limit| tasks.len().saturating_sub(limit));
        let needed = needed_history(service, tasks);

        // A slot lists its oldest tasks first, so those are the ones that the history limit removes.
        for task in tasks.iter().filter(|task| !task.should_run()) {
            // A job's progress is derived from its completed tasks, so those have to stay.
            let is_job_result =
                service.spec.mode.is_job() && task.status.state == TaskState::Complete;
            let is_needed = is_job_result || needed.contains(&Some(task.id));

            if was_never_assigned(task) && task.desired_state == TaskState::Shutdown {
                // The task never reached a node, so there is no report to wait for.
                plan.push(shut_down_unassigned(task));
            } else if task.desired_state == TaskState::Remove || node_is_gone {
                remove(plan, task);
            } else if surplus > 0 && task.has_ended() && !is_needed {
                surplus -= 1;
                remove(plan, task);
            }
        }
    }
}

/// How many tasks to keep per slot, or `None` to keep all.
fn history_limit(state: &State, service: &Service) -> Option<usize> {
    let limit = state.history_limit()?;
    let Some(max_attempts) = service.spec.task_template.restart_policy().max_attempts() else {
        return Some(limit);
    };

    // Restarts are counted in the history, so it has to hold all of them, the first run, and the
    // task that `start-first` keeps.
    let max_attempts = usize::try_from(max_attempts).unwrap_or(usize::MAX);
    Some(limit.max(max_attempts.saturating_add(2)))
}

/// The tasks of a slot that other reconcilers need, whatever the history limit is.
fn needed_history(service: &Service, tasks: &[&Task]) -> [Option<TaskId>; 2] {
    // Without its last task, a slot that has given up would look empty and be started again.
    let last = tasks.last().map(|task| task.id);
    if !service.is_updating() {
        return [last, None];
    }

    // The first task of an update shows how long the slot was monitored, and whether it has failed.
    let first_updated = tasks
        .iter()
        .find(|task| task.spec_version == service.spec_version);
    [last, first_updated.map(|task| task.id)]
}

/// Stops tasks of earlier runs of a job, and deletes those beyond the history limit.
fn plan_earlier_runs(plan: &mut PlanBuilder<'_>, service_tasks: &ServiceWithTasks<'_>) {
    for (task_slot, tasks) in &service_tasks.earlier_runs {
        let count = tasks.len() + service_tasks.tasks_in(*task_slot).len();
        let surplus = plan
            .state
            .history_limit()
            .map_or(0, |limit| count.saturating_sub(limit));

        for (position, task) in tasks.iter().enumerate() {
            if !task.has_ended() && task.desired_state < TaskState::Remove {
                plan.set_desired(task, TaskState::Remove);
            } else if position < surplus || task.desired_state == TaskState::Remove {
                remove(plan, task);
            }
        }
    }
}

/// Deletes the tasks of a removed service.
pub(super) fn plan_without_service(plan: &mut PlanBuilder<'_>, service: ServiceId) {
    for task in plan.state.tasks_of(service) {
        if task.desired_state < TaskState::Remove {
            plan.set_desired(task, TaskState::Remove);
        }
        remove(plan, task);
    }
}

/// Orphans the tasks of nodes that have been down for a day, which releases their addresses.
///
/// Tasks with a fixed address are exempt. A node that is down may only be partitioned, and the
/// replacement task would take over the address immediately. No timeout can rule that out, so the
/// address stays taken until the node reports that the task has stopped, or is removed.
pub(super) fn plan_orphans(plan: &mut PlanBuilder<'_>) {
    let state = plan.state;
    for node in state.nodes().values() {
        if !is_down(node) || plan.now < orphaned_at(state, node) {
            continue;
        }

        for task in state.tasks_on(node.id) {
            if task.has_ended() || task.should_run() {
                continue;
            }

            // A removed label may come back with the next `stack deploy`, and a new one may cover an
            // address that was allocated dynamically.
            if task.has_fixed_address || task.has_address_in(&state.fixed_task_ranges()) {
                continue;
            }

            plan.push(PlanStep::SetStatus {
                task: task.id,
                state: Some(TaskState::Orphaned),
                message: "node has been down for too long".to_owned(),
                err: String::new(),
            });
        }
    }
}

pub(super) fn deadlines(state: &State, deadlines: &mut Vec<Timestamp>) {
    let down = state.nodes().values().filter(|node| is_down(node));
    deadlines.extend(down.map(|node| orphaned_at(state, node)));
}

fn is_down(node: &Node) -> bool {
    node.status.state == NodeState::Down
}

pub(super) fn orphaned_at(state: &State, node: &Node) -> Timestamp {
    state.expiry(node.status.since, ORPHAN_DELAY)
}

fn was_never_assigned(task: &Task) -> bool {
    task.status.state < TaskState::Assigned
}

fn shut_down_unassigned(task: &Task) -> PlanStep {
    PlanStep::SetStatus {
        task: task.id,
        state: Some(TaskState::Shutdown),
        message: "shut down before it was assigned to a node".to_owned(),
        err: String::new(),
    }
}

/// Deletes a task unless it may still be running, in which case it keeps its addresses until its node
/// reports that it has stopped.
fn remove(plan: &mut PlanBuilder<'_>, task: &Task) {
    if task.has_ended() || was_never_assigned(task) {
        plan.push(PlanStep::Remove { task: task.id });
    }
}

/// How long a node must be down before its tasks are orphaned. The same as in Docker.
const ORPHAN_DELAY: Duration = Duration::from_secs(24 * 3600);
