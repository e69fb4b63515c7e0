//! Reports services that are persistently short of replicas, and updates that do not proceed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use swarm_state::{
    State, Timestamp,
    object::{Service, Task, TaskState},
    spec::ServiceMode,
};

use crate::{
    findings::{Cause, Finding},
    wording::wording,
};

/// A task may wait this long for a node or an address, as during an update.
const MAX_WAIT: Duration = Duration::from_secs(10);
/// Two failures of a replica within this time are considered a crash loop.
const FAILURE_WINDOW: Duration = Duration::from_secs(120);
/// With a longer restart delay, a process that exits successfully is assumed to be a periodic job.
const MAX_SERVER_DELAY: Duration = Duration::from_secs(5);
/// A process that daemonizes exits within this time.
const MAX_START_TIME: Duration = Duration::from_secs(5);

/// Why a replica is missing.
struct Reason {
    text: String,
    /// Whether the application itself ran and exited, so that its logs are worth reading.
    is_application: bool,
}

pub(super) fn examine(state: &State, now: Timestamp) -> Vec<Finding> {
    let mut findings = Vec::new();
    for service in state.services().values() {
        findings.extend(missing_replicas(state, service, now));
        findings.extend(no_matching_node(state, service, now));
        findings.extend(paused_update(service).or_else(|| unplaced_update(state, service, now)));
    }
    findings
}

/// Whether the replica with these tasks keeps exiting, even if it is running at the moment. `now` is the state's time.
pub fn is_in_restart_loop(state: &State, tasks: &[&Task], now: Timestamp) -> bool {
    restart_loop(state, tasks, now, |task| !task.was_failed_by_node()).is_some()
}

fn missing_replicas(state: &State, service: &Service, now: Timestamp) -> Option<Finding> {
    if matches!(
        service.spec.mode,
        ServiceMode::ReplicatedJob(_) | ServiceMode::GlobalJob(_)
    ) {
        return None;
    }

    // The tasks of one replica have the same name.
    let mut replicas: BTreeMap<&str, Vec<&Task>> = BTreeMap::new();
    for task in state.tasks_of(service.id) {
        replicas.entry(&task.name).or_default().push(task);
    }

    // A crash-looping replica is running part of the time, so the counts alone would miss it.
    let counts = state.task_counts(service);
    let mut reason = replicas
        .values()
        .find_map(|replica| restart_loop(state, replica, now, |task| !task.was_failed_by_node()));
    if counts.running < counts.desired {
        let obstacle = replicas
            .values()
            .find_map(|replica| obstacle(state, replica, now));

        // Reboots say nothing about the service, so they only matter while a replica is missing.
        let interruptions = replicas
            .values()
            .find_map(|replica| restart_loop(state, replica, now, Task::was_failed_by_node));
        reason = obstacle.or(reason).or(interruptions);
    }
    let reason = reason?;

    let name = &service.spec.name;
    let remedy = wording().examine_tasks(name, reason.is_application);
    let finding = Finding::new(
        Cause::MissingReplicas,
        format!(
            "service {name} runs {} of {} replicas: {}",
            counts.running, counts.desired, reason.text
        ),
        remedy,
    );
    Some(finding.about(name))
}

/// Why the replica with these tasks is not being started, or `None` if it is running or starting normally.
fn obstacle(state: &State, tasks: &[&Task], now: Timestamp) -> Option<Reason> {
    if let Some(task) = tasks.iter().find(|task| state.is_expected(task)) {
        let is_waiting = task.status.state != TaskState::Running
            && !task.status.err.is_empty()
            && now.since(task.meta.created_at) > MAX_WAIT;
        return is_waiting.then(|| Reason {
            text: format!("{} is waiting: {}", task.name, task.status.err),
            is_application: false,
        });
    }

    // No task is meant to run. Wait before reporting that as final, because a replacement may be about to appear.
    let failed = tasks
        .iter()
        .filter(|task| has_failed(task) && state.is_up_to_date(task));
    let last = failed.max_by_key(|task| ended_at(task))?;
    let is_final = now.since(ended_at(last)) > MAX_WAIT;
    is_final.then(|| describe_end(state, last, "has failed and is not restarted"))
}

/// Describes a replica whose tasks keep exiting.
fn restart_loop(
    state: &State,
    tasks: &[&Task],
    now: Timestamp,
    is_relevant: fn(&Task) -> bool,
) -> Option<Reason> {
    let present = tasks.iter().find(|task| state.is_expected(task))?;

    // Ignore tasks with an outdated spec, since the update may have fixed them.
    let mut ended = tasks.to_vec();
    ended.retain(|task| {
        (has_failed(task) || has_exited_as_server(task))
            && is_relevant(task)
            && now.since(ended_at(task)) < FAILURE_WINDOW
            && state.is_up_to_date(task)
    });
    ended.sort_by_key(|task| ended_at(task));

    // It takes at least two exits to make a loop.
    let [.., _, last] = ended.as_slice() else {
        return None;
    };

    // The loop is over once the current task has clearly outlived the previous one.
    let lifetime = ended_at(last).since(last.meta.created_at);
    let has_recovered = present.status.state == TaskState::Running
        && now.since(present.meta.created_at) > lifetime + MAX_WAIT;
    if has_recovered {
        return None;
    }

    let what = if last.was_failed_by_node() {
        "keeps being interrupted by its node"
    } else if !has_started(last) {
        "cannot be started"
    } else if has_failed(last) {
        "keeps failing"
    } else {
        "keeps exiting with status 0"
    };
    Some(describe_end(state, last, what))
}

/// Whether a finished task got as far as running its process. As in Docker, the message of a failed
/// task is the step that it had reached.
fn has_started(task: &Task) -> bool {
    task.status.state != TaskState::Rejected && task.status.message != "starting"
}

/// In the state's time, unlike the timestamp of the task's status.
fn ended_at(task: &Task) -> Timestamp {
    task.ended_at.unwrap_or(task.meta.updated_at)
}

fn has_failed(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
}

/// Whether a process that should keep running exited successfully right after it started. One that worked
/// for a while may have exited on purpose.
fn has_exited_as_server(task: &Task) -> bool {
    let run_time = match (task.running_since, task.ended_at) {
        (Some(start), Some(end)) => end.since(start),
        _ => Duration::ZERO,
    };

    task.status.state == TaskState::Complete
        && run_time <= MAX_START_TIME
        && task.spec.restart_policy().delay().duration() <= MAX_SERVER_DELAY
}

fn describe_end(state: &State, task: &Task, what: &str) -> Reason {
    let node = task.node_id.and_then(|id| state.node(id));
    let place = node.map(|node| format!(" (most recently on {})", node.display_name()));
    let detail = if has_failed(task) {
        task.status.err.as_str()
    } else {
        "a service's main process must stay in the foreground"
    };

    Reason {
        text: format!(
            "{} {what}{}: {detail}",
            task.name,
            place.unwrap_or_default()
        ),
        is_application: has_started(task) && !task.was_failed_by_node(),
    }
}

/// A global service that matches no node has no task to carry an error. It may be intended for nodes that
/// join later, so this is only a note.
fn no_matching_node(state: &State, service: &Service, now: Timestamp) -> Option<Finding> {
    if !matches!(service.spec.mode, ServiceMode::Global(_))
        || state.tasks_of(service.id).next().is_some()
        || !service.spec.finished_before_migration().is_empty()
        || now.since(service.meta.updated_at) <= MAX_WAIT
    {
        return None;
    }

    let name = &service.spec.name;
    let finding = Finding::new(
        Cause::MissingReplicas,
        format!("global service {name} has no task, because no active node meets its constraints"),
        wording().compare_constraints(name),
    );
    Some(finding.about(name).into_note())
}

fn paused_update(service: &Service) -> Option<Finding> {
    if !service.is_paused() {
        return None;
    }
    let status = service.update_status.as_ref()?;
    let name = &service.spec.name;

    let finding = Finding::new(
        Cause::PausedUpdate,
        format!("service {name} is only partly updated: {}", status.message),
        wording().resume_update(name),
    );
    Some(finding.about(name))
}

/// An old task serves until its successor has a node, so the number of replicas looks right.
fn unplaced_update(state: &State, service: &Service, now: Timestamp) -> Option<Finding> {
    let outdated: BTreeSet<&String> = state
        .tasks_of(service.id)
        .filter(|task| {
            task.status.state == TaskState::Running
                && state.is_expected(task)
                && !state.is_up_to_date(task)
        })
        .map(|task| &task.name)
        .collect();
    let successor = state.tasks_of(service.id).find(|task| {
        outdated.contains(&task.name)
            && task.status.state == TaskState::Pending
            && state.is_expected(task)
            && !task.status.err.is_empty()
            && now.since(task.meta.created_at) > MAX_WAIT
    })?;

    let name = &service.spec.name;
    let finding = Finding::new(
        Cause::PausedUpdate,
        format!(
            "service {name} still runs its old version, because the new {} is waiting: {}",
            successor.name, successor.status.err
        ),
        wording().compare_constraints(name),
    );
    Some(finding.about(name))
}
