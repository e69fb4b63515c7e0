//! Deletes old tasks: those beyond the history limit, and those of removed services and nodes.

use std::time::Duration;

use super::builder::PlanBuilder;
use super::service_tasks::ServiceWithTasks;
use super::update;
use crate::object::{Node, Task, TaskSlot, TaskState};
use crate::spec::NodeState;
use crate::{PlanStep, ServiceId, State, Timestamp};

pub(super) fn plan(plan: &mut PlanBuilder<'_>, service_tasks: &ServiceWithTasks<'_>) {
    plan_earlier_runs(plan, service_tasks);
    let (state, service) = (plan.state, service_tasks.service);
    let (is_job, is_updating) = (service.spec.mode.is_job(), update::is_in_progress(service));
    let attempts = service.spec.task_template.restart_policy().max_attempts();
    // The first run, its repetitions, and the task that `start-first` keeps.
    let attempts = attempts.map_or(0, |limit| {
        usize::try_from(limit)
            .unwrap_or(usize::MAX)
            .saturating_add(2)
    });
    let limit = state.history_limit().map(|limit| limit.max(attempts));
    for (task_slot, tasks) in &service_tasks.task_slots {
        let node_is_gone = matches!(task_slot, TaskSlot::Node(node) if state.node(*node).is_none());
        // It shows how long the update has monitored the slot, and whether it has failed there. The
        // last task shows that the slot is not to be started again.
        let first_updated = tasks
            .iter()
            .find(|task| is_updating && task.spec_version == service.spec_version);
        let kept = [first_updated, tasks.last()].map(|task| task.map(|task| task.id));
        let mut surplus = limit.map_or(0, |limit| tasks.len().saturating_sub(limit));
        for task in tasks.iter().filter(|task| !task.should_run()) {
            if was_never_assigned(task) && task.desired_state == TaskState::Shutdown {
                plan.push(shut_down_unassigned(task));
            } else if task.desired_state == TaskState::Remove || node_is_gone {
                remove(plan, task);
            } else if surplus > 0
                && task.has_ended()
                && !(is_job && task.status.state == TaskState::Complete)
                && !kept.contains(&Some(task.id))
            {
                surplus -= 1;
                remove(plan, task);
            }
        }
    }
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

/// Ends tasks on nodes that have been down for a day. Their addresses are released.
pub(super) fn plan_orphans(plan: &mut PlanBuilder<'_>) {
    let now = plan.now;
    for node in plan
        .state
        .nodes()
        .values()
        .filter(|node| is_down(node) && orphaned_at(node) <= now)
    {
        for task in plan
            .state
            .tasks_on(node.id)
            .filter(|task| !task.has_ended() && !task.should_run())
        {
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
    deadlines.extend(
        state
            .nodes()
            .values()
            .filter(|node| is_down(node))
            .map(orphaned_at),
    );
}

fn is_down(node: &Node) -> bool {
    node.status.state == NodeState::Down
}

fn orphaned_at(node: &Node) -> Timestamp {
    node.status.since.plus(ORPHAN_DELAY)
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

fn remove(plan: &mut PlanBuilder<'_>, task: &Task) {
    if task.has_ended() || was_never_assigned(task) {
        plan.push(PlanStep::Remove { task: task.id });
    }
}

/// The time after which the tasks of a node that is down are orphaned. 24 h, as Docker.
const ORPHAN_DELAY: Duration = Duration::from_secs(24 * 3600);
