//! A plan under construction.

use std::collections::BTreeSet;
use std::time::Duration;

use super::loads::Loads;
use super::pull_first::pulls_first;
use crate::object::{Service, Task, TaskSlot, TaskState};
use crate::{CreateTask, PlanStep, ServiceId, State, TaskId, Timestamp};

/// Collects the steps of a plan.
pub(super) struct PlanBuilder<'a> {
    pub(super) state: &'a State,
    /// The current time on the state's clock.
    pub(super) now: Timestamp,
    /// For how long the leader has been in office.
    pub(super) tenure: Duration,
    /// The load on each node, including the tasks that this plan assigns.
    pub(super) loads: Loads,
    /// The services for which the scheduler has added a step, or may add one without any change.
    pub(super) with_scheduler_steps: BTreeSet<ServiceId>,
    new_id: &'a mut dyn FnMut() -> TaskId,
    steps: Vec<PlanStep>,
}

impl<'a> PlanBuilder<'a> {
    pub(super) fn new(
        state: &'a State,
        loads: Loads,
        tenure: Duration,
        new_id: &'a mut dyn FnMut() -> TaskId,
    ) -> Self {
        Self {
            state,
            now: loads.now,
            tenure,
            loads,
            with_scheduler_steps: BTreeSet::new(),
            new_id,
            steps: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, step: PlanStep) {
        self.steps.push(step);
    }

    /// Adds a scheduler step, and notes that the task's service is not settled yet.
    pub(super) fn schedule(&mut self, task: &Task, step: PlanStep) {
        self.with_scheduler_steps.insert(task.service_id);
        self.push(step);
    }

    /// The number of steps.
    pub(super) fn len(&self) -> usize {
        self.steps.len()
    }

    pub(super) fn set_desired(&mut self, task: &Task, state: TaskState) {
        self.push(PlanStep::SetDesired {
            task: task.id,
            state,
        });
    }

    /// Creates a task that starts at `not_before`. The task `runs_alongside` keeps running until the
    /// new one is up.
    pub(super) fn create_task(
        &mut self,
        service: &Service,
        task_slot: TaskSlot,
        not_before: Timestamp,
        runs_alongside: Option<TaskId>,
    ) {
        let waits_for_old_task = runs_alongside.is_some() && pulls_first(self.state, service);
        let desired = if not_before > self.now || waits_for_old_task {
            TaskState::Ready
        } else {
            TaskState::Running
        };
        let task = self.new_task(service, task_slot, desired);
        self.push(PlanStep::Create(CreateTask {
            not_before,
            runs_alongside,
            ..task
        }));
    }

    /// Creates the successor of an updated or moved task. With the desired state [`TaskState::Ready`], it waits until
    /// the old task has stopped. The task `runs_alongside` keeps running until the new one is up.
    pub(super) fn create_successor(
        &mut self,
        service: &Service,
        task_slot: TaskSlot,
        desired: TaskState,
        runs_alongside: Option<TaskId>,
    ) {
        let task = self.new_task(service, task_slot, desired);
        self.push(PlanStep::Create(CreateTask {
            runs_alongside,
            ..task
        }));
    }

    /// Whether the plan assigns any task to a node.
    pub(super) fn has_assignments(&self) -> bool {
        self.steps
            .iter()
            .any(|step| matches!(step, PlanStep::Assign { .. }))
    }

    pub(super) fn finish(self) -> Vec<PlanStep> {
        self.steps
    }

    fn new_task(
        &mut self,
        service: &Service,
        task_slot: TaskSlot,
        desired: TaskState,
    ) -> CreateTask {
        let (slot, node) = match task_slot {
            TaskSlot::Replica(slot) => (slot, None),
            TaskSlot::Node(node) => (0, Some(node)),
        };
        CreateTask {
            task: (self.new_id)(),
            service: service.id,
            base_index: self.state.index(),
            spec_version: service.spec_version,
            slot,
            node,
            desired,
            not_before: self.now,
            runs_alongside: None,
        }
    }
}
