//! The tasks of a service, grouped by slot.

use std::collections::BTreeMap;

use crate::object::{Service, Task, TaskSlot};
use crate::{ServiceId, State};

/// A service and its tasks.
pub(super) struct ServiceWithTasks<'a> {
    pub(super) service: &'a Service,
    /// The tasks in each slot, oldest first. For a job, only those of the latest run.
    pub(super) task_slots: BTreeMap<TaskSlot, Vec<&'a Task>>,
    /// The tasks of earlier runs of a job.
    pub(super) earlier_runs: BTreeMap<TaskSlot, Vec<&'a Task>>,
}

impl<'a> ServiceWithTasks<'a> {
    /// `None` if the service was removed.
    pub(super) fn of(state: &'a State, service: ServiceId) -> Option<Self> {
        let service = state.service(service)?;

        let mut task_slots: BTreeMap<TaskSlot, Vec<&Task>> = BTreeMap::new();
        let mut earlier_runs: BTreeMap<TaskSlot, Vec<&Task>> = BTreeMap::new();
        for task in state.tasks_of(service.id) {
            let slot = task.task_slot(&service.spec.mode);
            if task.job_iteration == service.job_iteration() {
                task_slots.entry(slot).or_default().push(task);
            } else {
                earlier_runs.entry(slot).or_default().push(task);
            }
        }

        for tasks in task_slots.values_mut().chain(earlier_runs.values_mut()) {
            tasks.sort_by_key(|task| (task.meta.created_at, task.spec_version, task.id));
        }

        Some(Self {
            service,
            task_slots,
            earlier_runs,
        })
    }

    /// The tasks of one slot, the oldest one first.
    pub(super) fn tasks_in(&self, task_slot: TaskSlot) -> &[&'a Task] {
        self.task_slots.get(&task_slot).map_or(&[], Vec::as_slice)
    }

    /// Like [`tasks_in`](Self::tasks_in), but with those of a job's earlier runs.
    pub(super) fn of_all_runs(&self, task_slot: TaskSlot) -> impl Iterator<Item = &'a Task> {
        let earlier = self.earlier_runs.get(&task_slot).into_iter().flatten();
        earlier.chain(self.tasks_in(task_slot)).copied()
    }

    pub(super) fn tasks(&self) -> impl Iterator<Item = &'a Task> {
        self.task_slots.values().flatten().copied()
    }
}
