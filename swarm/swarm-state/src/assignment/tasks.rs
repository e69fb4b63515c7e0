//! A node's own tasks, with the secrets and configs that they may read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::types::{AssignedTask, Rollout};
use crate::object::{Config, Secret, Task, TaskState};
use crate::spec::{FailureAction, UpdateOrder};
use crate::{NodeId, ServiceId, State};

pub(super) fn tasks(state: &State, node: NodeId) -> Vec<AssignedTask> {
    let mut rollouts = BTreeMap::new();
    let mut tasks = Vec::new();
    for task in state.tasks_on(node) {
        if task.status.state < TaskState::Assigned || task.has_ended() {
            continue;
        }

        let Some(mut assigned) = assigned_task(state, task) else {
            debug_assert!(
                false,
                "a removed service is kept until its tasks have ended"
            );
            continue;
        };

        // The rollout depends on the service's other tasks. Leaving it out once this task is running means
        // that their changes do not cause it to be sent again.
        if task.status.state < TaskState::Running {
            assigned.rollout = *rollouts
                .entry(task.service_id)
                .or_insert_with(|| rollout(state, task.service_id));
        }
        tasks.push(assigned);
    }
    tasks
}

fn rollout(state: &State, id: ServiceId) -> Rollout {
    let Some(service) = state.service(id) else {
        return Rollout::default();
    };

    let config = service.update_config();
    let others_serve = state.tasks_of(id).any(Task::is_serving);
    let is_replacing = service.is_updating() || service.move_order() == UpdateOrder::StartFirst;
    let can_recover = others_serve || config.failure_action() == FailureAction::Rollback;
    Rollout {
        others_serve,
        replaces_others: others_serve && is_replacing,
        may_overlap: config.order() == UpdateOrder::StartFirst,
        tolerates_closed_ports: !service.has_unfinished_update() || !can_recover,
        monitor: config.monitor().duration(),
    }
}

fn assigned_task(state: &State, task: &Task) -> Option<AssignedTask> {
    let Some(service) = state.service(task.service_id) else {
        return task_of_removed_service(state, task);
    };

    Some(AssignedTask {
        task: task.clone(),
        service_name: service.spec.name.clone(),
        access: state.access_of(service),
        rollout: Rollout::default(),
        registry_auth: service.spec.registry_auth.clone(),
        service_labels: service.spec.labels.clone(),
    })
}

fn task_of_removed_service(state: &State, task: &Task) -> Option<AssignedTask> {
    let removed = state.removed_services.get(&task.service_id)?;

    Some(AssignedTask {
        task: task.clone(),
        service_name: removed.name.clone(),
        access: removed.access.clone(),
        rollout: Rollout::default(),
        registry_auth: None,
        service_labels: removed.labels.clone(),
    })
}

pub(super) fn secrets(state: &State, tasks: &[AssignedTask]) -> Vec<Arc<Secret>> {
    let containers = tasks
        .iter()
        .filter_map(|assigned| assigned.task.spec.container_spec.as_ref());
    let ids: BTreeSet<_> = containers
        .flat_map(|container| &container.secrets)
        .filter_map(|secret| secret.secret_id.parse().ok())
        .collect();
    ids.into_iter()
        .filter_map(|id| state.secrets.share(&id))
        .collect()
}

pub(super) fn configs(state: &State, tasks: &[AssignedTask]) -> Vec<Arc<Config>> {
    let containers = tasks
        .iter()
        .filter_map(|assigned| assigned.task.spec.container_spec.as_ref());
    let ids: BTreeSet<_> = containers
        .flat_map(|container| &container.configs)
        .filter_map(|config| config.config_id.parse().ok())
        .collect();
    ids.into_iter()
        .filter_map(|id| state.configs.share(&id))
        .collect()
}
