//! Implements `docker start` for the container of a stopped task.
//!
//! Backup tools stop a container, copy its volumes and start it again. Docker then runs the old
//! container outside its service. We can't, because the task has released its addresses, so its slot
//! gets a new task instead. That is placed on the same node, where the volumes are.

use super::service_tasks::ServiceWithTasks;
use crate::constraint::meets_constraints;
use crate::object::{TaskSlot, TaskState};
use crate::{CreateTask, NodeId, PlanStep, RequestError, RequestErrorKind, State, TaskId};

/// Returns the steps that replace the task `ended` on `node` with the task `new`, regardless of the restart policy. The
/// list is empty if the slot already has a successor.
///
/// # Errors
/// `Unavailable` if the managers have not processed the task's exit yet. Other kinds if the node has no such task,
/// or may no longer run it.
pub fn start_again(
    state: &State,
    node: NodeId,
    ended: TaskId,
    new: TaskId,
) -> Result<Vec<PlanStep>, RequestError> {
    let refuse = |kind, reason: &str| {
        let text = format!("cannot start task {ended} again: {reason}");
        Err(RequestError::new(kind, text))
    };

    let task = state
        .task(ended)
        .filter(|task| task.node_id == Some(node) && task.desired_state < TaskState::Remove);
    let service_tasks = task.and_then(|task| ServiceWithTasks::of(state, task.service_id));
    let (Some(task), Some(service_tasks)) = (task, service_tasks) else {
        return refuse(RequestErrorKind::NotFound, "it has been removed");
    };

    // Let the reconciler apply the restart policy first, or both of us might fill the slot. It has done so once the
    // task's desired state is past `Running`.
    if !task.has_ended() || task.should_run() {
        return refuse(RequestErrorKind::Unavailable, "it has not ended yet");
    }

    let service = service_tasks.service;
    if service.spec.mode.is_job() {
        let reason = "it belongs to a job; run that again with `docker service update --force`";
        return refuse(RequestErrorKind::InvalidArgument, reason);
    }

    let task_slot = task.task_slot(&service.spec.mode);
    let tasks = service_tasks.tasks_in(task_slot);
    if tasks.iter().any(|other| other.should_run()) {
        return Ok(Vec::new());
    }

    let constraints = service.spec.task_template.constraints();
    let is_suitable = state
        .node(node)
        .is_some_and(|node| node.is_schedulable() && meets_constraints(node, constraints));
    if !is_suitable {
        let reason = "its node is not active, or does not meet the constraints of the service";
        return refuse(RequestErrorKind::InvalidArgument, reason);
    }

    let create = PlanStep::Create(CreateTask {
        task: new,
        service: service.id,
        base_index: state.index(),
        spec_version: service.spec_version,
        slot: task.slot,
        node: matches!(task_slot, TaskSlot::Node(_)).then_some(node),
        desired: TaskState::Running,
        not_before: task.ended_at.unwrap_or(task.not_before),
        runs_alongside: None,
    });
    Ok(vec![create, PlanStep::Assign { task: new, node }])
}
