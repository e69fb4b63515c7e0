//! Replicated services and jobs: one task in each slot.

use std::collections::{BTreeMap, BTreeSet};

use super::builder::PlanBuilder;
use super::restart::{has_given_up, is_filled};
use super::service_tasks::ServiceWithTasks;
use crate::apply::MAX_SWARM_TASKS;
use crate::object::{Service, Task, TaskSlot, TaskState};
use crate::spec::{ReplicatedJobMode, ServiceMode, UpdateOrder};
use crate::{NodeId, State, Timestamp};

pub(super) fn plan(plan: &mut PlanBuilder<'_>, service_tasks: &ServiceWithTasks<'_>) {
    match &service_tasks.service.spec.mode {
        ServiceMode::Replicated(mode) => scale(plan, service_tasks, mode.replicas.unwrap_or(1)),
        ServiceMode::ReplicatedJob(mode) => run_job(plan, service_tasks, mode),
        ServiceMode::Global(_) | ServiceMode::GlobalJob(_) => {}
    }
}

fn scale(plan: &mut PlanBuilder<'_>, service_tasks: &ServiceWithTasks<'_>, replicas: u64) {
    let service = service_tasks.service;
    let mut filled_slots = finished_slots(service);
    for (task_slot, tasks) in &service_tasks.task_slots {
        if let TaskSlot::Replica(slot) = task_slot
            && is_filled(service, tasks, plan.now)
        {
            filled_slots.insert(*slot);
        }
    }
    let mut filled_slots = Vec::from_iter(filled_slots);
    let mut with_data = service.spec.data_hosts();

    // Fixed addresses are tied to slot numbers, so such a service must use exactly the slots 1 to n.
    if !service.spec.fixed_addresses().task_ranges.is_empty() {
        with_data.clear();
        for slot in filled_slots.extract_if(.., |slot| *slot > replicas) {
            remove_slot(plan, service_tasks, slot);
        }
    }

    let count = u64::try_from(filled_slots.len()).unwrap_or(u64::MAX);
    if count <= replicas {
        // Version 0.3 stored any number, which must not use up the managers' memory.
        let missing = replicas.min(MAX_SWARM_TASKS).saturating_sub(count);
        let missing = usize::try_from(missing).unwrap_or(usize::MAX);

        // Slots with data come first even if their numbers have gaps, because volumes can be named after them.
        let others = (1..=replicas).filter(|slot| !with_data.contains_key(slot));
        let slots = with_data.range(1..).map(|(slot, _)| *slot).chain(others);

        // A binary search works because `filled_slots` comes from a `BTreeSet`, and so is sorted.
        let empty_slots = slots.filter(|slot| filled_slots.binary_search(slot).is_err());
        for slot in empty_slots.take(missing.min(MAX_SLOTS_PER_PLAN)) {
            fill_slot(plan, service_tasks, slot);
        }
        return;
    }

    for slot in surplus_slots(plan.state, service_tasks, &filled_slots, replicas) {
        remove_slot(plan, service_tasks, slot);
    }
}

/// The slot's last task may still be stopping, after the service was scaled down or a job was started again.
fn fill_slot(plan: &mut PlanBuilder<'_>, service_tasks: &ServiceWithTasks<'_>, slot: u64) {
    let service = service_tasks.service;
    let slot = TaskSlot::Replica(slot);
    let must_wait = service_tasks.of_all_runs(slot).any(|old| !old.has_ended())
        && service.update_config().order() == UpdateOrder::StopFirst;

    let desired = if must_wait {
        TaskState::Ready
    } else {
        TaskState::Running
    };
    plan.create_successor(service, slot, desired, None);
}

fn finished_slots(service: &Service) -> BTreeSet<u64> {
    let finished = service.spec.finished_before_migration();
    finished
        .iter()
        .filter_map(|slot| slot.parse().ok())
        .collect()
}

fn remove_slot(plan: &mut PlanBuilder<'_>, service_tasks: &ServiceWithTasks<'_>, slot: u64) {
    for task in service_tasks.tasks_in(TaskSlot::Replica(slot)) {
        if task.desired_state < TaskState::Remove {
            plan.set_desired(task, TaskState::Remove);
        }
    }
}

/// The slots to remove when a service is scaled down. The remaining tasks are balanced among the
/// nodes; slots with running tasks and low numbers are kept first, those without a node last.
fn surplus_slots(
    state: &State,
    service_tasks: &ServiceWithTasks<'_>,
    slots: &[u64],
    replicas: u64,
) -> Vec<u64> {
    let with_data = service_tasks.service.spec.data_hosts();
    let mut ranks = Vec::new();
    for &slot in slots {
        let tasks = service_tasks.tasks_in(TaskSlot::Replica(slot));
        let task = tasks.iter().rev().find(|task| state.is_expected(task));
        let node = task.and_then(|task| task.node_id);
        ranks.push(SlotRank {
            has_no_data: !with_data.contains_key(&slot),
            has_no_node: node.is_none(),
            position_on_node: 0,
            is_not_running: task.is_none_or(|task| task.status.state != TaskState::Running),
            slot,
            node,
        });
    }

    // Number the slots of each node, the best one first.
    ranks.sort_unstable();
    let mut count_on_node: BTreeMap<Option<NodeId>, u64> = BTreeMap::new();
    for rank in &mut ranks {
        let count = count_on_node.entry(rank.node).or_default();
        *count += 1;
        rank.position_on_node = *count;
    }

    // Now every node keeps one slot before any node keeps a second one.
    ranks.sort_unstable();
    let kept = usize::try_from(replicas).unwrap_or(usize::MAX);
    ranks.iter().skip(kept).map(|rank| rank.slot).collect()
}

/// The order in which slots are kept when a service is scaled down: by these fields, the lowest
/// first.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
struct SlotRank {
    has_no_data: bool,
    has_no_node: bool,
    position_on_node: u64,
    is_not_running: bool,
    slot: u64,
    node: Option<NodeId>,
}

/// Runs a job's tasks, a limited number at a time, until enough of them have completed.
fn run_job(
    plan: &mut PlanBuilder<'_>,
    service_tasks: &ServiceWithTasks<'_>,
    mode: &ReplicatedJobMode,
) {
    let service = service_tasks.service;
    let now = plan.now;
    let max_concurrent = mode.max_concurrent.unwrap_or(1);
    let total_completions = mode.total_completions.unwrap_or(max_concurrent);

    // A job has one slot per required completion, numbered from 0.
    let running = service_tasks
        .task_slots
        .values()
        .filter(|tasks| tasks.iter().any(|task| task.is_live()))
        .count();
    let available = usize::try_from(max_concurrent.min(MAX_SWARM_TASKS))
        .unwrap_or(usize::MAX)
        .saturating_sub(running);

    let finished = finished_slots(service);
    let open_slots = (0..total_completions).filter(|slot| {
        let tasks = service_tasks.tasks_in(TaskSlot::Replica(*slot));
        !finished.contains(slot) && needs_run(service, tasks, now)
    });
    for slot in open_slots.take(available.min(MAX_SLOTS_PER_PLAN)) {
        fill_slot(plan, service_tasks, slot);
    }
}

/// Whether no task of a job's slot has completed or can still complete, and the restart policy
/// allows another one.
fn needs_run(service: &Service, tasks: &[&Task], now: Timestamp) -> bool {
    let is_done_or_running = tasks
        .iter()
        .any(|task| task.status.state == TaskState::Complete || task.is_live());
    !is_done_or_running && !has_given_up(service, tasks, now)
}

/// Limits how many of a service's slots one plan fills, to keep log entries small.
const MAX_SLOTS_PER_PLAN: usize = 500;
