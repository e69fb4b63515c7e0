//! Global services and jobs: one task on each node that meets the constraints.

use super::builder::PlanBuilder;
use super::restart::has_given_up;
use super::service_tasks::ServiceWithTasks;
use crate::constraint::meets_constraints;
use crate::object::TaskSlot;

pub(super) fn plan(plan: &mut PlanBuilder<'_>, service_tasks: &ServiceWithTasks<'_>) {
    let service = service_tasks.service;
    if !service.spec.mode.is_global() {
        return;
    }
    for node in plan.state.nodes().values() {
        if !node.is_schedulable()
            || !meets_constraints(node, service.spec.task_template.constraints())
        {
            continue;
        }
        let task_slot = TaskSlot::Node(node.id);
        let tasks = service_tasks.tasks_in(task_slot);
        if !tasks.iter().any(|task| task.should_run()) && !has_given_up(service, tasks, plan.now) {
            plan.create_task(service, task_slot, plan.now, None);
        }
    }
}
