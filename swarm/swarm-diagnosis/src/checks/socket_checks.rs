//! Looks at the sockets of the local tasks, and reports those that clients cannot reach.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Instant,
};

use overlay_dataplane::{NetNs, health::Pace};
use swarm_io::{Publisher, tick};
use swarm_state::{
    AssignedTask, Assignment, TaskId,
    object::{TaskPort, TaskState, TaskStatus},
    spec::{PortConfig, Protocol},
};

use super::{listening::program_sockets, namespaces::visit_each, turns::Turns};
use crate::{
    LocalNode, clock,
    findings::{
        Finding,
        listening::{self, LOOPBACK_LABEL, ListeningSocket, Unreachable},
    },
};

/// A task whose sockets are listed.
struct Candidate {
    id: TaskId,
    published: Vec<PortConfig>,
    /// The ports that its predecessors listened on, or `None` once the task is running.
    awaited: Option<BTreeSet<TaskPort>>,
}

/// Keeps `results` up to date. `healthy_status` returns the status of a task, unless its health check
/// has failed or has not passed yet.
pub async fn run(
    node: LocalNode,
    healthy_status: impl Fn(TaskId) -> Option<TaskStatus>,
    results: &Publisher<BTreeMap<TaskId, Unreachable>>,
) {
    let mut first_seen: BTreeMap<TaskId, Instant> = BTreeMap::new();
    let mut turns = Turns::default();
    loop {
        // The kernel does not announce sockets, and a closed port refuses real clients, so this never slows down.
        let is_in_doubt = first_seen.len() > results.get().len();
        tick(if is_in_doubt {
            Pace::ROUND
        } else {
            2 * Pace::LONG_ROUND
        })
        .await;
        let Some(assignment) = node.assignment() else {
            continue;
        };

        let now = clock::instant();
        let mut tasks = candidates(&node, &assignment, &healthy_status);
        turns.select(&mut tasks);
        let problems = visit_each(tasks.into_values().collect(), |task| {
            examine(&task.published)
        })
        .await;

        // A problem has to persist for its whole grace period, so a task that looks fine starts from scratch.
        first_seen.retain(|id, _| problems.iter().any(|(task, _)| task.id == *id));

        let mut unreachable = BTreeMap::new();
        for (task, problem) in problems {
            turns.repeat(task.id);

            let due = *first_seen.entry(task.id).or_insert(now) + problem.grace();
            if now < due {
                continue;
            }

            // Don't report an application that is merely slow to start while an update waits for it.
            if !task
                .awaited
                .is_some_and(|ports| problem.may_be_starting(&ports))
            {
                unreachable.insert(task.id, problem);
            }
        }

        results.set_if_different(unreachable);
    }
}

/// One finding for each service with unreachable tasks on this node.
pub(crate) fn findings(
    assignment: &Assignment,
    unreachable: &BTreeMap<TaskId, Unreachable>,
) -> Vec<Finding> {
    let mut services: BTreeMap<&str, (&Unreachable, Vec<&str>)> = BTreeMap::new();
    for (id, problem) in unreachable {
        if let Some(assigned) = assignment
            .task(*id)
            .filter(|assigned| expects_clients(assigned))
        {
            let (_, tasks) = services
                .entry(&assigned.service_name)
                .or_insert((problem, Vec::new()));
            tasks.push(&assigned.task.name);
        }
    }

    let findings = services
        .iter()
        .map(|(service, (problem, tasks))| problem.finding(service, tasks));
    findings.collect()
}

/// The namespaces to look at, each with its task.
fn candidates(
    node: &LocalNode,
    assignment: &Assignment,
    healthy_status: impl Fn(TaskId) -> Option<TaskStatus>,
) -> BTreeMap<TaskId, (Arc<NetNs>, Candidate)> {
    let mut candidates = BTreeMap::new();
    for assigned in assignment.tasks.iter().filter(|task| expects_clients(task)) {
        let id = assigned.task.id;
        let ports = &assigned.task.endpoint_spec.ports;

        if let Some(status) = healthy_status(id)
            && needs_check(&status, ports)
            && let Some(netns) = node.netns(id)
        {
            let is_starting = status.state != TaskState::Running;
            let candidate = Candidate {
                id,
                published: ports.clone(),
                awaited: is_starting.then(|| assigned.task.expected_ports.clone()),
            };
            candidates.insert(id, (netns, candidate));
        }
    }
    candidates
}

fn expects_clients(assigned: &AssignedTask) -> bool {
    let task = &assigned.task;
    let has_network_clients =
        !task.networks.is_empty() && !assigned.service_labels.contains_key(LOOPBACK_LABEL);
    task.desired_state == TaskState::Running
        && (!task.endpoint_spec.ports.is_empty() || has_network_clients)
}

/// A task without published ports needs no further checks once it has any reachable port.
fn needs_check(status: &TaskStatus, published: &[PortConfig]) -> bool {
    let has_program = status.container.is_some() && status.state <= TaskState::Running;
    has_program && (!published.is_empty() || status.listening.is_empty())
}

/// Checks the calling thread's namespace. Reports nothing if the sockets cannot be listed.
fn examine(published: &[PortConfig]) -> Option<Unreachable> {
    // The TCP sockets are enough to clear most tasks, which saves listing the UDP ones.
    let mut all = listeners(Protocol::Tcp).ok()?;
    listening::examine(published, all.clone())?;

    all.extend(listeners(Protocol::Udp).ok()?);
    listening::examine(published, all)
}

fn listeners(protocol: Protocol) -> io::Result<Vec<ListeningSocket>> {
    Ok(program_sockets(protocol)?
        .into_iter()
        .map(|addr| ListeningSocket { addr, protocol })
        .collect())
}
