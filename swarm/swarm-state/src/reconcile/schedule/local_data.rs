//! Sends a replica back to the node whose disk has its data, because anywhere else it would start with empty volumes.
//!
//! That outranks the spreading of tasks, placement preferences and recent crashes. If the node cannot take
//! the task for a reason that usually passes, the task waits for a limited time.

use std::time::Duration;

use super::{
    Demand, UnfitReason, allows_replica, has_host_ports, has_resources, supports_platform,
    unfit_reason,
};
use crate::object::{Node, Task, TaskState};
use crate::reconcile::builder::PlanBuilder;
use crate::reconcile::dirty::is_dirty;
use crate::reconcile::outage::{REPORT_TIMEOUT, grace_end, is_on_node};
use crate::reconcile::start::STOP_TIMEOUT;
use crate::spec::{Availability, Labels, MountKind, NodeState, Placeholders, shutdown_delay};
use crate::state::loads::{Load, Loads};
use crate::{NodeId, State, Timestamp};

/// When a task can return to its data.
pub(super) enum Return<'a> {
    Now(NodeId),
    Later(Wait<'a>),
}

/// Why a task waits for the node that has its data.
pub(super) struct Wait<'a> {
    node: &'a Node,
    /// The slot's outdated tasks, if the node has no room for both versions that `start-first` would run.
    in_the_way: Vec<&'a Task>,
}

impl<'a> Return<'a> {
    /// `None` if the task has no data to return to, or has to go elsewhere.
    pub(super) fn of(plan: &PlanBuilder<'a>, demand: &Demand<'_>) -> Option<Self> {
        let PlanBuilder {
            state, ref loads, ..
        } = *plan;
        let task = demand.task;
        let node = state.data_node(task)?;

        // Another node refuses a bind mount whose source it lacks, but would create an empty volume. And the
        // cause may be a mistyped image or a registry's outage, which ends while the task is elsewhere.
        if !has_volume(task) && loads.cannot_start(node.id, task) {
            return None;
        }

        let Some(reason) = unfit_reason(state, loads, demand, node) else {
            if is_data_in_use(plan, node, task) {
                let in_the_way = Vec::new();
                return Some(Self::Later(Wait { node, in_the_way }));
            }
            return Some(Self::Now(node.id));
        };

        // Only the first reason is known, and there may be others that will not pass.
        let is_available = node.spec.availability == Availability::Active && !node.status.has_left;
        if !is_available || !demand.permits(node) || !supports_platform(task, node) {
            return None;
        }

        let in_the_way = match reason {
            UnfitReason::NoRuntime | UnfitReason::Constraints | UnfitReason::Platform => None,
            UnfitReason::Unschedulable
            | UnfitReason::NoEngine
            | UnfitReason::FailedEngine
            | UnfitReason::Addresses => awaits_recovery(plan, node, task).then(Vec::new),
            UnfitReason::Resources | UnfitReason::HostPort | UnfitReason::MaxReplicas => {
                tasks_to_stop(state, loads, demand, node)
            }
        }?;
        Some(Self::Later(Wait { node, in_the_way }))
    }
}

impl Wait<'_> {
    /// Stops the tasks that are in the way, and returns the text for the waiting task's status.
    pub(super) fn begin(self, plan: &mut PlanBuilder<'_>, task: &Task) -> String {
        // The wait also depends on the leader's tenure, for which the state has no deadline.
        plan.with_scheduler_steps.insert(task.service_id);

        for old in self.in_the_way {
            plan.set_desired(old, TaskState::Shutdown);
        }
        format!(
            "waiting for {}, which has its data",
            self.node.display_name()
        )
    }
}

/// Adds the times at which a pending task may give up waiting.
pub(super) fn deadlines(state: &State, task: &Task, deadlines: &mut Vec<Timestamp>) {
    if let Some(node) = state.data_node(task) {
        deadlines.push(recovery_deadline(state, node, task));
        deadlines.extend(stopping_tasks(state, node).map(|old| stop_deadline(state, old)));
    }
}

/// Whether a task of a removed service is still stopping, and may be writing to the data that this one needs.
fn is_data_in_use(plan: &PlanBuilder<'_>, node: &Node, task: &Task) -> bool {
    let state = plan.state;
    let mut used = Vec::new();
    for old in stopping_tasks(state, node).filter(|old| plan.now < stop_deadline(state, old)) {
        if let Some(removed) = state.removed_services.get(&old.service_id) {
            used.extend(mount_sources(old, &removed.name, &removed.labels, node));
        }
    }

    !used.is_empty()
        && state.service(task.service_id).is_some_and(|service| {
            mount_sources(task, &service.spec.name, &service.spec.labels, node)
                .iter()
                .any(|source| used.contains(source))
        })
}

/// The local volumes and directories that a task mounts if it runs on this node.
fn mount_sources(task: &Task, service_name: &str, labels: &Labels, node: &Node) -> Vec<String> {
    task.with_placeholders(service_name, labels, &node.description, |values| {
        let values = Placeholders {
            node_id: node.id.as_str(),
            ..*values
        };
        task.spec
            .local_mounts()
            .filter_map(|mount| values.mount_source(mount))
            .collect()
    })
}

fn has_volume(task: &Task) -> bool {
    task.spec
        .local_mounts()
        .any(|mount| mount.kind() == Some(MountKind::Volume))
}

/// Whether a task still waits for a node that is away or out of order.
fn awaits_recovery(plan: &PlanBuilder<'_>, node: &Node, task: &Task) -> bool {
    // When a whole swarm was switched off, the time has run out before any node could come back.
    plan.now < recovery_deadline(plan.state, node, task)
        || plan.tenure < recovery_timeout(node, task)
}

fn recovery_deadline(state: &State, node: &Node, task: &Task) -> Timestamp {
    let timeout = recovery_timeout(node, task);
    if node.status.state != NodeState::Down {
        node.status.since.max(task.meta.created_at).plus(timeout)
    } else if node.description.is_shutting_down {
        node.status.since.plus(timeout)
    } else {
        grace_end(state, node, task)
    }
}

/// How long a reboot or the start of an engine may take. Zero if the task is not waiting for either.
fn recovery_timeout(node: &Node, task: &Task) -> Duration {
    // A bind mount is often on a file system that the hosts share, where waiting for a reboot would only add downtime.
    match (node.description.is_shutting_down, node.status.state) {
        (true, _) if has_volume(task) => REBOOT_TIMEOUT,
        (true, _) | (false, NodeState::Down) => Duration::ZERO,
        (false, _) => REPORT_TIMEOUT,
    }
}

/// The tasks that have to stop, besides those that are doing so, for the task to fit on the node. Returns `None`
/// if it would still not fit.
fn tasks_to_stop<'s>(
    state: &'s State,
    loads: &Loads,
    demand: &Demand<'_>,
    node: &Node,
) -> Option<Vec<&'s Task>> {
    let task = demand.task;
    let mut load = demand.load_on(loads, node).into_owned();
    for old in stopping_tasks(state, node).filter(|old| loads.now < stop_deadline(state, old)) {
        load = load.without(old);
    }
    if has_room(&load, task, node) {
        return Some(Vec::new());
    }

    // A short gap in the service is better than a new version without its data.
    let service = state.service(task.service_id)?;
    let outdated: Vec<&Task> = state
        .tasks_on(node.id)
        .filter(|old| (old.service_id, old.slot) == (task.service_id, task.slot))
        .filter(|old| old.is_live() && is_dirty(state, service, old))
        .filter(|old| {
            demand
                .predecessor
                .is_none_or(|counted| counted.id != old.id)
        })
        .collect();
    for old in &outdated {
        load = load.without(old);
    }
    has_room(&load, task, node).then_some(outdated)
}

fn has_room(load: &Load, task: &Task, node: &Node) -> bool {
    has_resources(load, task, node) && has_host_ports(load, task) && allows_replica(load, task)
}

fn stopping_tasks<'s>(state: &'s State, node: &Node) -> impl Iterator<Item = &'s Task> + use<'s> {
    state
        .tasks_on(node.id)
        .filter(|task| !task.should_run() && is_on_node(task))
}

/// The time after which a task that was told to stop is taken to be stuck.
fn stop_deadline(state: &State, task: &Task) -> Timestamp {
    let labels = match state.service(task.service_id) {
        Some(service) => Some(&service.spec.labels),
        None => state
            .removed_services
            .get(&task.service_id)
            .map(|removed| &removed.labels),
    };
    let delay = labels.map(shutdown_delay);
    let container = task.spec.container_spec.as_ref();
    let grace_period = container.map(|container| container.stop_grace_period().duration());

    task.meta
        .updated_at
        .plus(delay.unwrap_or_default())
        .plus(grace_period.unwrap_or_default())
        .plus(STOP_TIMEOUT)
}

/// How long a replica waits for a host that has announced its shutdown. Physical servers take minutes to reboot.
const REBOOT_TIMEOUT: Duration = Duration::from_secs(5 * 60);
