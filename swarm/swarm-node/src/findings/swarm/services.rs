//! Services that lack replicas for a reason that does not end by itself, and paused updates.

use std::{collections::BTreeMap, time::Duration};

use swarm_state::{
    State, Timestamp,
    object::{Service, Task, TaskState},
    spec::ServiceMode,
};

use crate::findings::{Cause, Finding};

/// A task may wait this long for a node or an address, as during an update.
const MAX_WAIT: Duration = Duration::from_secs(10);
/// A replica fails repeatedly if it has failed twice within this time.
const FAILURE_WINDOW: Duration = Duration::from_secs(120);

pub(super) fn examine(state: &State, now: Timestamp) -> Vec<Finding> {
    let mut findings = Vec::new();
    for service in state.services().values() {
        findings.extend(missing_replicas(state, service, now));
        findings.extend(paused_update(service));
    }
    findings
}

fn missing_replicas(state: &State, service: &Service, now: Timestamp) -> Option<Finding> {
    if matches!(
        service.spec.mode,
        ServiceMode::ReplicatedJob(_) | ServiceMode::GlobalJob(_)
    ) {
        return None;
    }
    let counts = state.task_counts(service);
    if counts.running >= counts.desired {
        return None;
    }

    // The tasks of one replica have the same name.
    let mut replicas: BTreeMap<&str, Vec<&Task>> = BTreeMap::new();
    for task in state.tasks_of(service.id) {
        replicas.entry(&task.name).or_default().push(task);
    }
    let reason = replicas
        .values()
        .find_map(|tasks| obstacle(state, tasks, now))?;

    let name = &service.spec.name;
    let finding = Finding::new(
        Cause::MissingReplicas,
        format!(
            "service {name} runs {} of {} replicas: {reason}",
            counts.running, counts.desired
        ),
        format!("See \"docker service ps --no-trunc {name}\" and \"docker service logs {name}\""),
    );
    Some(finding.about(name))
}

/// Why the replica with these tasks does not run; `None` if it does, or is only starting.
fn obstacle(state: &State, tasks: &[&Task], now: Timestamp) -> Option<String> {
    let age = |task: &Task| now.since(task.status.timestamp);
    let present = tasks.iter().find(|task| task.should_run());
    if let Some(task) = present {
        if task.status.state == TaskState::Running {
            return None;
        }
        if !task.status.err.is_empty() && now.since(task.meta.created_at) > MAX_WAIT {
            return Some(format!("{} waits: {}", task.name, task.status.err));
        }
    }

    // Failures with an earlier specification may be repaired by now.
    let failed = tasks.iter().copied().filter(|task| {
        matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
            && state.is_up_to_date(task)
    });
    let last = failed.clone().min_by_key(|task| age(task))?;
    let node = last.node_id.and_then(|id| state.node(id));
    let place = node.map_or("no node", |node| node.display_name());

    let how = if present.is_none() && age(last) > MAX_WAIT {
        "has failed and is not restarted"
    } else if failed.filter(|task| age(task) < FAILURE_WINDOW).count() >= 2 {
        "fails again and again"
    } else {
        return None;
    };
    Some(format!(
        "{} {how}, last on {place}: {}",
        last.name, last.status.err
    ))
}

fn paused_update(service: &Service) -> Option<Finding> {
    let status = service
        .update_status
        .as_ref()
        .filter(|_| service.is_paused())?;
    let name = &service.spec.name;

    let finding = Finding::new(
        Cause::PausedUpdate,
        format!("service {name} is only partly updated: {}", status.message),
        format!(
            "Correct it with \"docker service update\", or run \"docker service rollback {name}\""
        ),
    );
    Some(finding.about(name))
}
