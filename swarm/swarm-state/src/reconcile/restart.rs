//! Replaces tasks that have ended, and tasks on nodes that are down, drained or no longer suitable.

use std::time::Duration;

use super::builder::PlanBuilder;
use super::dirty::is_dirty;
use super::outage::{KeptTask, was_lost};
use super::relocate::{leaving_task, must_move};
use super::service_tasks::ServiceWithTasks;
use crate::object::{Node, Service, Task, TaskSlot, TaskState};
use crate::spec::RestartCondition;
use crate::{State, Timestamp};

pub(super) fn plan(plan: &mut PlanBuilder<'_>, service_tasks: &ServiceWithTasks<'_>) {
    let service = service_tasks.service;
    for (task_slot, tasks) in &service_tasks.task_slots {
        let kept = KeptTask::find(plan.state, service, tasks, plan.now);
        if let Some(kept) = &kept {
            kept.plan_successor(plan, service, *task_slot, tasks);
        }
        let kept = kept.map(|kept| kept.task.id);

        // A task that is waiting for its successor to come up is handled by `relocate`.
        let leaving = leaving_task(plan.state, service, tasks).map(|task| task.id);
        for task in tasks.iter().filter(|task| task.should_run()) {
            if [leaving, kept].contains(&Some(task.id)) {
                continue;
            }

            let must_move = must_move(plan.state, service, task);
            let is_due = is_due_for_restart(task, plan.now)
                || restarts_without_exit(service, tasks, task, plan.now);
            if !must_move && !is_due {
                continue;
            }
            plan.set_desired(task, TaskState::Shutdown);

            // A task of a global service cannot move. `global` creates the next one when the node
            // can run it, if the restart policy allows one.
            if let TaskSlot::Node(node) = task_slot {
                let is_schedulable = plan.state.node(*node).is_some_and(Node::is_schedulable);
                if must_move || !is_schedulable {
                    continue;
                }
            }

            if !has_substitute(plan.state, service, tasks, task) {
                create_replacement(plan, service, *task_slot, tasks, task, must_move);
            }
        }
    }
}

/// Creates the next task of a slot in place of `task`, unless the restart policy forbids that.
fn create_replacement(
    plan: &mut PlanBuilder<'_>,
    service: &Service,
    task_slot: TaskSlot,
    tasks: &[&Task],
    task: &Task,
    must_move: bool,
) {
    // During an update with `start-first`, the old task of the slot is still running.
    let runs_alongside = tasks
        .iter()
        .take_while(|earlier| earlier.id != task.id)
        .find(|old| old.is_live())
        .map(|old| old.id);

    // Once a node has been told to start such a task, only its report can show that the program has not run.
    // The slot is then filled like an empty one.
    if task.runs_once() && task.desired_state == TaskState::Running {
        return;
    }

    // Otherwise the restart policy only applies to tasks that exited on their own. A task that lost its
    // node is replaced, even if the node has already stopped it in order to shut down.
    let is_interrupted =
        !task.has_ended() || matches!(task.status.state, TaskState::Orphaned | TaskState::Shutdown);
    let was_lost = was_lost(plan.state, task);
    if (must_move && is_interrupted) || (was_lost && !service.spec.mode.is_global()) {
        plan.create_successor(service, task_slot, TaskState::Ready, runs_alongside);
    } else if should_restart(service, tasks, task, plan.now) {
        let delay = if must_move || was_lost {
            Duration::ZERO
        } else {
            task.spec.restart_policy().delay().duration()
        };
        plan.create_task(service, task_slot, plan.now.plus(delay), runs_alongside);
    }
}

/// Adds the times at which to replace tasks that failed before their own start delay had passed.
pub(super) fn deadlines(service_tasks: &ServiceWithTasks<'_>, deadlines: &mut Vec<Timestamp>) {
    let ended = service_tasks
        .tasks()
        .filter(|task| task.should_run() && task.has_ended());
    deadlines.extend(ended.map(|task| task.not_before));
}

/// Whether another task fills the slot: the successor of `task`, or its predecessor after a
/// rollback.
fn has_substitute(state: &State, service: &Service, tasks: &[&Task], task: &Task) -> bool {
    tasks.iter().any(|other| {
        other.id != task.id
            && other.is_live()
            && !must_move(state, service, other)
            && !is_dirty(state, service, other)
    })
}

/// Whether the task has ended and its own start delay is over. Otherwise a task that fails during
/// its preparation, for example because of an unknown image, would be replaced without any delay.
fn is_due_for_restart(task: &Task, now: Timestamp) -> bool {
    task.has_ended() && now >= task.not_before
}

/// Whether a dead task is replaced although its engine is silent, because no exit code would prevent that.
fn restarts_without_exit(service: &Service, tasks: &[&Task], task: &Task, now: Timestamp) -> bool {
    task.is_exit_overdue()
        && !service.spec.mode.is_job()
        && task.spec.restart_policy().condition() == RestartCondition::Any
        && should_restart(service, tasks, task, now)
}

/// Whether the restart policy of `previous`, the slot's last task, allows another attempt. Only
/// restarts within the policy's window are counted.
fn should_restart(service: &Service, tasks: &[&Task], previous: &Task, now: Timestamp) -> bool {
    if service.spec.mode.is_job() && previous.status.state == TaskState::Complete {
        return false;
    }

    // A second run may do harm, whatever has ended the first one.
    if previous.runs_once() {
        return previous.status.state == TaskState::Shutdown && !previous.was_started();
    }

    // Other policies are about the program, and do not apply when the engine, a drain or a reboot has stopped it.
    if was_interrupted(service, previous) {
        return true;
    }

    let policy = previous.spec.restart_policy();
    if policy.condition() == RestartCondition::OnFailure
        && previous.status.state == TaskState::Complete
    {
        return false;
    }
    let Some(limit) = policy.max_attempts() else {
        return true;
    };

    // An update resets the count. Each later task is a restart, unless the one before it was interrupted.
    let attempts = tasks
        .iter()
        .filter(|task| task.spec_version == previous.spec_version);
    let restarts = attempts
        .clone()
        .zip(attempts.skip(1))
        .filter(|(before, _)| !was_interrupted(service, before))
        .map(|(_, task)| task);
    let end = previous.ended_at.unwrap_or(now);
    let counted = restarts.filter(|task| {
        policy
            .window()
            .is_none_or(|window| end.since(task.meta.created_at) < window.duration())
    });
    u64::try_from(counted.count()).unwrap_or(u64::MAX) < limit
}

fn was_interrupted(service: &Service, task: &Task) -> bool {
    // A drain gives other tasks their successors at once, whereas a global one has to wait for its node.
    let was_drained = service.spec.mode.is_global() && task.status.state == TaskState::Shutdown;
    task.was_failed_by_node() || was_drained
}

/// Whether a slot needs no new task, because it has one or the restart policy forbids another.
pub(super) fn is_filled(service: &Service, tasks: &[&Task], now: Timestamp) -> bool {
    tasks.iter().any(|task| task.should_run()) || has_given_up(service, tasks, now)
}

/// Whether a slot stays without a running task, because the last one has ended and its restart
/// policy allows no other one.
///
/// A rollback gives such a slot another chance, unless it has already tried there.
pub(super) fn has_given_up(service: &Service, tasks: &[&Task], now: Timestamp) -> bool {
    let last = tasks
        .iter()
        .rev()
        .find(|task| task.desired_state < TaskState::Remove);
    let Some(last) = last else {
        return false;
    };
    if service.is_rollback_in_progress() && last.spec_version != service.spec_version {
        return false;
    }

    // A task that runs once is stopped without a successor, and its slot must not look empty in the meantime.
    let is_over = last.has_ended() || (last.runs_once() && !last.should_run());
    is_over && !should_restart(service, tasks, last, now)
}
