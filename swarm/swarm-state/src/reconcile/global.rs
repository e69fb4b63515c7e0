//! Global services and jobs: one task on each node that meets the constraints.

use super::builder::PlanBuilder;
use super::restart::is_filled;
use super::service_tasks::ServiceWithTasks;
use crate::constraint::meets_constraints;
use crate::object::TaskSlot;

pub(super) fn plan(plan: &mut PlanBuilder<'_>, service_tasks: &ServiceWithTasks<'_>) {
    let service = service_tasks.service;
    if !service.spec.mode.is_global() {
        return;
    }

    let constraints = service.spec.task_template.constraints();
    let finished = service.spec.finished_before_migration();
    for node in plan.state.nodes().values() {
        if !node.is_schedulable() || !meets_constraints(node, constraints) {
            continue;
        }
        if finished.contains(node.description.hostname.as_str()) {
            continue;
        }

        let task_slot = TaskSlot::Node(node.id);
        if !is_filled(service, service_tasks.tasks_in(task_slot), plan.now) {
            plan.create_task(service, task_slot, plan.now, None);
        }
    }
}
