//! Rolling updates, which replace outdated tasks a few at a time and monitor the new ones.
//!
//! A task is only reported as running once it receives connections. With `start-first`, old tasks
//! additionally wait until one new task has survived the monitor period, so that a version that crashes
//! soon after starting never replaces a healthy task.

use std::time::Duration;

use super::builder::PlanBuilder;
use super::dirty::is_dirty;
use super::pull_first::{is_predecessor_due, predecessor, pulls_first};
use super::relocate::must_move;
use super::restart::has_given_up;
use super::schedule::is_blocked_by_service;
use super::service_tasks::ServiceWithTasks;
use super::start::is_stopping;
use crate::constraint::meets_constraints;
use crate::object::{Node, Service, Task, TaskSlot, TaskState, UpdateState, UpdateStatus};
use crate::spec::{FailureAction, ServiceSpec, UpdateConfig, UpdateOrder};
use crate::{PlanStep, State, Timestamp};

pub(super) fn plan(plan: &mut PlanBuilder<'_>, service_tasks: &ServiceWithTasks<'_>) {
    let service = service_tasks.service;

    // An update of a job starts a new run instead.
    if service.spec.mode.is_job() {
        return;
    }

    let config = service.update_config();

    // Look for a failure first, so that a failing update replaces no further tasks.
    if service.is_updating()
        && let Some(reason) = failure(service_tasks, &config, plan.now)
        && let Some(step) = reaction(service, &config, &reason)
    {
        plan.push(step);
        return;
    }

    // An old task stops once its successor is running, even if the update is paused.
    let slots = slot_states(plan.state, service_tasks, plan.now);
    for task in slots.iter().flat_map(SlotState::superseded) {
        plan.set_desired(task, TaskState::Shutdown);
    }

    if service.is_paused() {
        return;
    }

    // With nothing left to replace, the update only has to wait out the monitor period of its last tasks.
    let has_outdated_slots = slots.iter().any(SlotState::is_outdated);
    let is_replacing = service.is_updating() && slots.iter().any(SlotState::is_replaced);
    if !has_outdated_slots && !is_replacing {
        if service.is_updating() && is_complete(plan, service_tasks, &config) {
            plan.push(completion(service, plan.now));
        }
        return;
    }

    // This update can never make progress, so pause it even if its failure action is `continue`.
    if let Some(task) = blocked_task(plan, service_tasks, &slots) {
        let reason = format!(
            "because task {} cannot start before the old one has stopped: {}; use the order stop-first",
            task.id, task.status.err
        );
        plan.set_desired(task, TaskState::Shutdown);
        plan.push(reaction(service, &config, &reason).unwrap_or_else(|| pause(service, &reason)));
        return;
    }

    if !service.is_updating() {
        plan.push(start(service, plan.now));
    }
    replace_next_slots(plan, service, &slots, &config);
}

pub(super) fn deadlines(
    state: &State,
    service_tasks: &ServiceWithTasks<'_>,
    now: Timestamp,
    deadlines: &mut Vec<Timestamp>,
) {
    let service = service_tasks.service;
    let config = service.update_config();

    // Even after an update has finished, old tasks may be waiting for a restarted one to prove itself.
    if service_tasks
        .task_slots
        .values()
        .any(|tasks| tasks.iter().filter(|task| task.should_run()).count() > 1)
    {
        let serving = service_tasks.tasks().filter(|task| task.is_serving());
        let starts = serving.filter_map(|task| task.running_since);
        deadlines.extend(starts.map(|since| since.plus(config.monitor().duration())));
    }

    if !service.is_updating() {
        return;
    }
    for slot in slot_states(state, service_tasks, now) {
        for since in slot.updated.iter().filter_map(|task| started_at(task)) {
            deadlines.extend([
                since.plus(config.delay.duration()),
                since.plus(monitor_time(&config)),
            ]);
        }
    }
}

/// The progress of the update in one slot.
struct SlotState<'a> {
    task_slot: TaskSlot,
    /// Tasks with an outdated specification that should run; also the last task of a slot that is
    /// not restarted.
    old: Vec<&'a Task>,
    /// The other tasks that should run.
    new: Vec<&'a Task>,
    /// All tasks created since the service was updated, including finished ones.
    updated: Vec<&'a Task>,
    /// The last task has ended, and the restart policy allows no other one.
    has_given_up: bool,
    /// How many of the oldest tasks in `old` have been superseded by a later task.
    superseded: usize,
}

impl SlotState<'_> {
    /// The old tasks whose successor runs (`start-first`) or has its image.
    #[expect(
        clippy::indexing_slicing,
        reason = "`superseded` counts tasks of `old`"
    )]
    fn superseded(&self) -> &[&Task] {
        &self.old[..self.superseded]
    }

    /// Whether the update has to create a new task.
    fn is_outdated(&self) -> bool {
        // The update has tried this slot, and the restart policy allows no other attempt.
        if self.has_failed() && self.has_given_up {
            return false;
        }

        !self.old.is_empty() && self.new.is_empty()
    }

    /// Whether the old task continues until the new one runs (`start-first`).
    fn is_replaced(&self) -> bool {
        !self.old.is_empty() && !self.new.is_empty() && !self.has_failed()
    }

    /// Whether a new task has failed. As in SwarmKit, the update moves on and leaves this slot to the
    /// restart policy.
    fn has_failed(&self) -> bool {
        self.updated.iter().any(|task| has_failed(task))
    }

    /// Whether the slot counts against the parallelism, which it does from the start of its update
    /// until the delay after a new task's start. It doesn't matter if that task is still running,
    /// because a failure that is not tolerated stops the whole update.
    fn is_busy(&self, service: &Service, config: &UpdateConfig, now: Timestamp) -> bool {
        if self.is_replaced() {
            return true;
        }

        // An additional replica that no node can run must not block the update of the others.
        if self.updated.is_empty() || self.is_added(service) {
            return false;
        }

        let delay = config.delay.duration();
        !self
            .updated
            .iter()
            .any(|task| has_started(task, delay, now))
    }

    /// Whether the slot waits for a node and did not exist before the update.
    fn is_added(&self, service: &Service) -> bool {
        let TaskSlot::Replica(slot) = self.task_slot else {
            return false;
        };
        let Some(replicas_before) = service
            .previous_spec
            .as_ref()
            .and_then(ServiceSpec::replicas)
        else {
            return false;
        };

        let has_no_node = self.updated.iter().all(|task| task.node_id.is_none());
        slot > replicas_before && self.old.is_empty() && has_no_node
    }
}

fn slot_states<'a>(
    state: &State,
    service_tasks: &ServiceWithTasks<'a>,
    now: Timestamp,
) -> Vec<SlotState<'a>> {
    let service = service_tasks.service;
    let mut slots = Vec::new();
    for (task_slot, tasks) in &service_tasks.task_slots {
        let updated = tasks.iter().copied().filter(|task| {
            task.spec_version == service.spec_version && task.desired_state < TaskState::Remove
        });
        let desired = tasks.iter().copied().filter(|task| task.should_run());
        let (mut old, new): (Vec<&Task>, Vec<&Task>) =
            desired.partition(|task| is_dirty(state, service, task));

        // The new specification may repair a slot that has given up, so its last task counts as
        // old.
        let has_given_up = new.is_empty() && has_given_up(service, tasks, now);
        if old.is_empty() && has_given_up && may_have_task(state, service, *task_slot) {
            old.extend(tasks.last().filter(|task| is_dirty(state, service, task)));
        }

        // A node that is paused or down gets no new task. Its slot is left out unless a new task
        // runs there already, whose predecessor has to stop.
        let can_change = match task_slot {
            TaskSlot::Replica(_) => true,
            TaskSlot::Node(node) => state.node(*node).is_some_and(Node::is_schedulable),
        };
        if can_change || new.iter().any(|task| is_running(task)) {
            slots.push(SlotState {
                task_slot: *task_slot,
                superseded: 0,
                old,
                new,
                updated: updated.collect(),
                has_given_up,
            });
        }
    }

    count_superseded(state, service, &mut slots, now);
    slots
}

/// Sets the number of each slot's old tasks that a later task replaces.
fn count_superseded(state: &State, service: &Service, slots: &mut [SlotState<'_>], now: Timestamp) {
    // With `start-first`, one new task in any slot has to survive the monitor period before the first old
    // task is stopped.
    let is_proven = service.update_config().order() == UpdateOrder::StopFirst
        || slots
            .iter()
            .flat_map(|slot| &slot.new)
            .any(|task| has_lasted(state, service, task, now));

    for slot in slots.iter_mut().filter(|slot| !slot.old.is_empty()) {
        let has_successor = slot.new.iter().any(|task| {
            is_predecessor_due(state, task) || (is_proven && can_take_over(state, service, task))
        });

        // If another update has followed, the successor is itself outdated and is listed in `old`. It then
        // supersedes the tasks before it, once it has lasted.
        slot.superseded = if has_successor {
            slot.old.len()
        } else {
            let last = slot
                .old
                .iter()
                .rposition(|task| has_lasted(state, service, task, now));
            last.unwrap_or(0)
        };
    }
}

fn can_take_over(state: &State, service: &Service, task: &Task) -> bool {
    is_running(task) && !must_move(state, service, task) && !state.is_suspected(task)
}

/// Whether the task can take over, and has run for the monitoring period.
fn has_lasted(state: &State, service: &Service, task: &Task, now: Timestamp) -> bool {
    let monitor = service.update_config().monitor().duration();
    can_take_over(state, service, task) && has_started(task, monitor, now)
}

/// Whether the service can have a task in the slot.
fn may_have_task(state: &State, service: &Service, task_slot: TaskSlot) -> bool {
    match task_slot {
        TaskSlot::Replica(_) => true,
        TaskSlot::Node(node) => state.node(node).is_some_and(|node| {
            node.is_schedulable()
                && meets_constraints(node, service.spec.task_template.constraints())
        }),
    }
}

/// Replaces the tasks of as many outdated slots as the parallelism allows.
fn replace_next_slots(
    plan: &mut PlanBuilder<'_>,
    service: &Service,
    slots: &[SlotState<'_>],
    config: &UpdateConfig,
) {
    let parallelism = match config.parallelism {
        0 => usize::MAX,
        limit => usize::try_from(limit).unwrap_or(usize::MAX),
    };
    let busy = slots
        .iter()
        .filter(|slot| slot.is_busy(service, config, plan.now))
        .count();

    let outdated = slots.iter().filter(|slot| slot.is_outdated());
    for slot in outdated.take(parallelism.saturating_sub(busy)) {
        replace(plan, service, slot, config.order());
    }
}

/// Replaces the tasks of a slot. With `start-first`, one of them continues until the new task runs.
fn replace(
    plan: &mut PlanBuilder<'_>,
    service: &Service,
    slot: &SlotState<'_>,
    order: UpdateOrder,
) {
    // Superseded tasks are already being stopped. Of the rest, keep the oldest running one, because
    // later ones have yet to prove themselves.
    let remaining = slot.old.iter().skip(slot.superseded);
    let running = remaining.clone().find(|task| is_running(task));
    let (kept, desired) = match order {
        UpdateOrder::StartFirst => {
            let kept = running.or(slot.old.last());
            (kept.map(|task| task.id), TaskState::Running)
        }
        UpdateOrder::StopFirst if pulls_first(plan.state, service) => {
            (running.map(|task| task.id), TaskState::Ready)
        }
        // The new task is prepared, and `start` lets it run when the old one has stopped.
        UpdateOrder::StopFirst => (None, TaskState::Ready),
    };

    for task in remaining.filter(|task| task.should_run() && Some(task.id) != kept) {
        plan.set_desired(task, TaskState::Shutdown);
    }

    plan.create_successor(service, slot.task_slot, desired, kept);
}

/// Finds a new task that cannot be scheduled because old tasks occupy its host-mode ports or the
/// per-node replica limit. With `start-first`, that is a deadlock.
fn blocked_task<'a>(
    plan: &PlanBuilder<'_>,
    service_tasks: &ServiceWithTasks<'a>,
    slots: &[SlotState<'a>],
) -> Option<&'a Task> {
    // A task that is stopping can free a node.
    if service_tasks
        .tasks()
        .any(|task| is_stopping(plan.state, task))
    {
        return None;
    }

    // The error shows that the scheduler has tried the task and found no node.
    slots
        .iter()
        .filter(|slot| !slot.old.is_empty())
        .flat_map(|slot| &slot.new)
        .filter(|task| predecessor(plan.state, task).is_none())
        .filter(|task| task.status.state == TaskState::Pending && !task.status.err.is_empty())
        .find(|task| is_blocked_by_service(plan.state, &plan.loads, task))
        .copied()
}

/// Explains why the update has failed, if too many slots have a task that exited within the monitor
/// period, does not listen, or won't be restarted.
fn failure(
    service_tasks: &ServiceWithTasks<'_>,
    config: &UpdateConfig,
    now: Timestamp,
) -> Option<String> {
    let service = service_tasks.service;
    let failures: Vec<&Task> = service_tasks
        .task_slots
        .values()
        .filter_map(|tasks| failed_task(service, tasks, config, now))
        .collect();
    let last = failures.iter().max_by_key(|task| task.ended_at)?;

    if ratio(failures.len(), service_tasks.task_slots.len()) <= config.max_failure_ratio() {
        return None;
    }

    if last.is_overdue() {
        return Some(format!("because in task {} {}", last.id, last.status.err));
    }
    Some(format!(
        "due to failure or early termination of task {}",
        last.id
    ))
}

/// The task that made the update fail in a slot.
fn failed_task<'a>(
    service: &Service,
    tasks: &[&'a Task],
    config: &UpdateConfig,
    now: Timestamp,
) -> Option<&'a Task> {
    if was_updated_before(service, tasks) {
        return None;
    }

    let monitor = config.monitor().duration();
    let mut updated = tasks
        .iter()
        .copied()
        .filter(|task| task.spec_version == service.spec_version);
    if let Some(task) = updated.clone().find(|task| has_failed_early(task, monitor)) {
        return Some(task);
    }

    // A later failure counts only if it leaves the slot without a task.
    let last = updated.next_back()?;
    let has_crashed = matches!(last.status.state, TaskState::Failed | TaskState::Rejected);
    if has_crashed && has_given_up(service, tasks, now) {
        Some(last)
    } else {
        None
    }
}

/// Whether the slot already had the current specification when the update started. This happens when a
/// finished update resumes for a node that was paused, and failures in the other slots must not be blamed on
/// it.
fn was_updated_before(service: &Service, tasks: &[&Task]) -> bool {
    let Some(started_at) = service.update_started_at() else {
        return false;
    };

    let first = tasks
        .iter()
        .find(|task| task.spec_version == service.spec_version);
    first.is_some_and(|first| first.meta.created_at < started_at)
}

/// The configured reaction to a failure, or `None` if the update continues.
fn reaction(service: &Service, config: &UpdateConfig, reason: &str) -> Option<PlanStep> {
    // A rollback that fails is not rolled back again.
    let can_roll_back = !service.is_rolling_back() && service.previous_spec.is_some();

    match config.failure_action() {
        FailureAction::Continue => None,
        FailureAction::Rollback if can_roll_back => Some(PlanStep::Rollback {
            service: service.id,
            spec_version: service.spec_version,
            message: format!("update rolled back {reason}"),
        }),
        FailureAction::Pause | FailureAction::Rollback => Some(pause(service, reason)),
    }
}

fn pause(service: &Service, reason: &str) -> PlanStep {
    let (state, what) = if service.is_rolling_back() {
        (UpdateState::RollbackPaused, "rollback")
    } else {
        (UpdateState::Paused, "update")
    };

    let status = UpdateStatus {
        state,
        started_at: service.update_started_at(),
        completed_at: None,
        message: format!("{what} paused {reason}"),
    };
    set_status(service, status)
}

/// Whether the task has failed before it ran for the monitor time.
fn has_failed_early(task: &Task, monitor: Duration) -> bool {
    if !has_failed(task) || has_succeeded(task) {
        return false;
    }

    match (task.running_since, task.ended_at) {
        (Some(since), Some(end)) => end.since(since) < monitor,
        // The task never started.
        _ => true,
    }
}

/// Whether the task has exited with 0, as it was expected to.
fn has_succeeded(task: &Task) -> bool {
    task.may_complete && task.status.state == TaskState::Complete
}

fn has_failed(task: &Task) -> bool {
    task.has_ended_by_itself() || task.is_overdue()
}

fn ratio(part: usize, total: usize) -> f64 {
    f64::from(u32::try_from(part).unwrap_or(u32::MAX))
        / f64::from(u32::try_from(total).unwrap_or(u32::MAX))
}

/// Whether the update is finished in all slots.
fn is_complete(
    plan: &PlanBuilder<'_>,
    service_tasks: &ServiceWithTasks<'_>,
    config: &UpdateConfig,
) -> bool {
    let service = service_tasks.service;
    match service.spec.replicas() {
        Some(replicas) => {
            let complete = service_tasks
                .task_slots
                .values()
                .filter(|tasks| has_result(service, tasks, config, plan.now))
                .count();
            u64::try_from(complete).unwrap_or(u64::MAX) >= replicas
        }
        None => {
            // A global service needs a result on each node that can have a task.
            plan.state
                .nodes()
                .keys()
                .map(|node| TaskSlot::Node(*node))
                .filter(|slot| may_have_task(plan.state, service, *slot))
                .all(|slot| has_result(service, service_tasks.tasks_in(slot), config, plan.now))
        }
    }
}

/// Whether the update has nothing left to wait for in a slot.
fn has_result(service: &Service, tasks: &[&Task], config: &UpdateConfig, now: Timestamp) -> bool {
    if was_updated_before(service, tasks) || has_given_up(service, tasks, now) {
        return true;
    }

    // A failure that is not tolerated would have stopped the update. After a tolerated one the slot may
    // keep crashing, so we cannot wait for a task that stays up.
    let tolerates_failure = config.failure_action() == FailureAction::Continue
        || failed_task(service, tasks, config, now).is_some();

    tasks.iter().any(|task| {
        let runs = task.should_run() && is_running(task);

        // An older task that did not have to be replaced needs no monitoring.
        if task.spec_version != service.spec_version {
            return runs;
        }

        let was_monitored = has_started(task, monitor_time(config), now);
        was_monitored && (runs || tolerates_failure || has_succeeded(task))
    })
}

fn start(service: &Service, now: Timestamp) -> PlanStep {
    let status = UpdateStatus {
        state: UpdateState::Updating,
        started_at: Some(now),
        completed_at: None,
        message: "update in progress".to_owned(),
    };
    set_status(service, status)
}

fn completion(service: &Service, now: Timestamp) -> PlanStep {
    let (state, message) = if service.is_rolling_back() {
        (UpdateState::RollbackCompleted, "rollback completed")
    } else {
        (UpdateState::Completed, "update completed")
    };

    let status = UpdateStatus {
        state,
        started_at: service.update_started_at(),
        completed_at: Some(now),
        message: message.to_owned(),
    };
    set_status(service, status)
}

fn set_status(service: &Service, status: UpdateStatus) -> PlanStep {
    PlanStep::SetUpdateStatus {
        service: service.id,
        spec_version: service.spec_version,
        status: Some(status),
    }
}

/// How long the last tasks are monitored. As in Docker, this is at least the update delay plus one
/// second.
fn monitor_time(config: &UpdateConfig) -> Duration {
    let monitor = config.monitor().duration();
    let delay = config.delay.duration();
    if delay.is_zero() {
        return monitor;
    }
    monitor.max(delay + Duration::from_secs(1))
}

/// Whether the task has started, or failed to start, at least `duration` ago.
fn has_started(task: &Task, duration: Duration, now: Timestamp) -> bool {
    started_at(task).is_some_and(|start| start.plus(duration) <= now)
}

fn started_at(task: &Task) -> Option<Timestamp> {
    let overdue_since = task.is_overdue().then_some(task.meta.updated_at);
    task.running_since.or(task.ended_at).or(overdue_since)
}

fn is_running(task: &Task) -> bool {
    task.status.state == TaskState::Running
}
