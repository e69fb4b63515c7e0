//! Reports replicas that have moved to another node and left the content of a local volume behind.

use std::collections::{BTreeMap, BTreeSet};

use swarm_state::spec::Storage;
use swarm_state::{
    State,
    object::{Service, Task, TaskState},
};

use super::nodes::usable_name;
use crate::{
    findings::{Cause, Finding},
    wording::wording,
};

pub(super) fn examine(state: &State) -> Vec<Finding> {
    let mut findings = Vec::new();
    for service in state.services().values() {
        // The tasks of one replica have the same name.
        let mut replicas: BTreeMap<&str, Vec<&Task>> = BTreeMap::new();
        for task in state.tasks_of(service.id) {
            if task.running_since.is_some() || task.status.container.is_some() {
                replicas.entry(&task.name).or_default().push(task);
            }
        }

        findings.extend(replicas.values_mut().find_map(|history| {
            history.sort_by_key(|task| task.meta.created_at);
            left_behind(state, service, history)
        }));
    }
    findings
}

/// Examines the last move of a replica. `history` has the tasks that were started, oldest first.
fn left_behind(state: &State, service: &Service, history: &[&Task]) -> Option<Finding> {
    let node = history.last()?.node_id;
    let moved_at = history.iter().rposition(|task| task.node_id != node)? + 1;
    let (before, since) = history.split_at(moved_at);
    let (predecessor, first) = (before.last()?, since.first()?);

    // An update is how the operator accepts the new volume.
    if since
        .iter()
        .any(|task| task.status.state == TaskState::Shutdown)
    {
        return None;
    }

    let mut volumes =
        &local_volumes(state, service, first) & &local_volumes(state, service, predecessor);

    // Only a running task reports which volumes were new. One that has exited may have done so for
    // lack of its data, so assume the worst unless the replica has been on this node before.
    let kind = if !first.has_ended() {
        volumes.retain(|name| first.status.new_volumes.iter().any(|new| new == name));
        "a new, empty"
    } else if before.iter().all(|task| task.node_id != node) {
        "a different, probably empty"
    } else {
        return None;
    };
    let volume = volumes.first()?;

    let here = state.node(node?)?.display_name();
    let former = state.node(predecessor.node_id?)?;
    let there = former.display_name();
    let constraint = match usable_name(state, former) {
        Some(host) => format!("node.hostname=={host}"),
        None => format!("node.id=={}", former.id),
    };

    let name = &service.spec.name;
    let finding = Finding::new(
        Cause::EmptyVolume,
        format!(
            "{} started on {here} with {kind} volume {volume}; its data is still on {there}",
            first.name
        ),
        wording().return_to_volume(name, there, &constraint),
    );
    Some(finding.about(name))
}

/// The names of a task's volumes whose content is on its node.
fn local_volumes(state: &State, service: &Service, task: &Task) -> BTreeSet<String> {
    let node = task.node_id.and_then(|node| state.node(node));
    let (Some(node), Some(mut container)) = (node, task.spec.container_spec.clone()) else {
        return BTreeSet::new();
    };

    // The task has started, so its templates are valid.
    let spec = &service.spec;
    let _ = task.with_placeholders(&spec.name, &spec.labels, &node.description, |values| {
        values.expand(&mut container)
    });

    container
        .mounts
        .into_iter()
        .filter(|mount| Storage::of(mount) == Storage::LocalVolume)
        .map(|mount| mount.source)
        .collect()
}
