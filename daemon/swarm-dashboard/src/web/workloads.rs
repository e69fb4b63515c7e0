//! Selects the tasks and attachments to display, and classifies their condition.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Serialize;
use swarm_node::unstable::diagnosis::findings::swarm::is_in_restart_loop;
use swarm_state::object::{AttachmentGrant, NetworkAttachment, Service, Task, TaskState};
use swarm_state::spec::NodeState;
use swarm_state::{NetworkId, NodeId, ServiceId, State, TaskId};

use crate::clock;

/// A task or an attachment.
#[derive(Debug, Serialize)]
pub(super) struct Workload {
    id: TaskId,
    name: String,
    service: Option<ServiceId>,
    node: Option<NodeId>,
    /// The state of a task, or `attached`.
    state: &'static str,
    condition: Condition,
    /// When the workload entered this state, in Unix milliseconds.
    since: u64,
    addresses: Vec<IpAddr>,
    /// The network of each of `addresses`.
    address_networks: Vec<NetworkId>,
    #[serde(skip_serializing_if = "String::is_empty")]
    error: String,
    /// Only set for attachments. Tasks inherit their networks from the service.
    #[serde(skip_serializing_if = "Option::is_none")]
    network: Option<NetworkId>,
    /// Whether the task matches its service's current spec. Only set by [`history`].
    #[serde(skip_serializing_if = "Option::is_none")]
    up_to_date: Option<bool>,
}

/// What the operator needs to know about a workload at a glance.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Condition {
    Starting,
    Running,
    /// Still live but reporting an error, for example because it cannot be scheduled.
    Troubled,
    Stopping,
    /// Its node is down.
    Lost,
    Failed,
    Ended,
}

/// Returns all attachments and live tasks, plus the latest failure of each replica that has not
/// recovered.
pub(super) fn current(state: &State) -> Vec<Workload> {
    let live = state.tasks().values().filter(|task| !task.has_ended());
    let tasks = live.chain(open_failures(state));

    let attachments = state.attachments().values();
    tasks
        .map(|task| Workload::of_task(state, task))
        .chain(attachments.map(|attachment| Workload::of_attachment(state, attachment)))
        .collect()
}

/// Returns a service's members, followed by all its tasks, newest first.
pub(super) fn history(state: &State, service: &Service) -> Vec<Workload> {
    let mut tasks: Vec<&Task> = state.tasks_of(service.id).collect();
    tasks.sort_by_key(|task| Reverse(task.meta.created_at));

    let tasks = tasks.into_iter().map(|task| Workload {
        up_to_date: Some(!task.has_ended() && state.is_up_to_date(task)),
        ..Workload::of_task(state, task)
    });
    let members = state.members_of(service);
    members
        .map(|member| Workload::of_attachment(state, member))
        .chain(tasks)
        .collect()
}

impl Workload {
    fn of_task(state: &State, task: &Task) -> Self {
        let known_state = state.known_state(task);
        let mut condition =
            Condition::of_task(known_state, state.is_expected(task), &task.status.err);
        let has_ended = matches!(condition, Condition::Failed | Condition::Ended);
        if !has_ended && task.node_id.is_some_and(|node| is_down(state, node)) {
            condition = Condition::Lost;
        }

        Self {
            id: task.id,
            name: task.name.clone(),
            service: Some(task.service_id),
            node: task.node_id,
            state: known_state.as_str(),
            condition,
            since: task.status.timestamp.as_millis(),
            addresses: addresses(task.networks.iter()),
            address_networks: address_networks(task.networks.iter()),
            error: task.status.err.clone(),
            network: None,
            up_to_date: None,
        }
    }

    fn of_attachment(state: &State, attachment: &AttachmentGrant) -> Self {
        let obstacle = attachment.service_id.and(state.member_obstacle(attachment));
        let condition = if is_down(state, attachment.node_id) {
            Condition::Lost
        } else if obstacle.is_some() {
            Condition::Troubled
        } else {
            Condition::Running
        };

        Self {
            id: attachment.id,
            name: attachment.name.clone(),
            service: attachment.service_id,
            node: Some(attachment.node_id),
            state: "attached",
            condition,
            since: attachment.meta.created_date().as_millis(),
            addresses: addresses(attachment.networks()),
            address_networks: address_networks(attachment.networks()),
            error: obstacle.unwrap_or_default().to_owned(),
            network: Some(attachment.interface.network_id),
            up_to_date: None,
        }
    }
}

impl Condition {
    fn of_task(state: TaskState, should_run: bool, error: &str) -> Self {
        if matches!(state, TaskState::Failed | TaskState::Rejected) {
            Self::Failed
        } else if state > TaskState::Running {
            Self::Ended
        } else if !should_run {
            Self::Stopping
        } else if !error.is_empty() {
            Self::Troubled
        } else if state == TaskState::Running {
            Self::Running
        } else {
            Self::Starting
        }
    }
}

/// Returns the latest failed task of each replica that has not recovered.
fn open_failures(state: &State) -> impl Iterator<Item = &Task> {
    // Group by name, which all tasks of a replica share.
    let mut replicas: BTreeMap<&str, Vec<&Task>> = BTreeMap::new();
    for task in state.tasks().values() {
        replicas.entry(&task.name).or_default().push(task);
    }

    let now = state.time_at(clock::now());
    replicas.into_values().filter_map(move |tasks| {
        let failure = *tasks
            .iter()
            .filter(|task| matches!(task.status.state, TaskState::Failed | TaskState::Rejected))
            .max_by_key(|task| task.meta.created_at)?;

        // A replica in a crash loop is running part of the time, but has not recovered.
        let is_superseded = tasks.iter().any(|task| supersedes(task, failure));
        (!is_superseded || is_in_restart_loop(state, &tasks, now)).then_some(failure)
    })
}

/// Returns `true` if `task` shows that the replica has recovered from `failure`.
fn supersedes(task: &Task, failure: &Task) -> bool {
    // A running task counts even if it predates the failure, as happens after a rollback.
    let serves = task.status.state == TaskState::Running && task.should_run();

    // So does a newer task that has since stopped. Otherwise old failures would resurface during
    // every update, while the replica briefly has no running task.
    let is_newer = task.meta.created_at > failure.meta.created_at;
    let has_run = task.running_since.is_some() || task.status.state == TaskState::Complete;

    serves || (is_newer && has_run)
}

fn is_down(state: &State, node: NodeId) -> bool {
    state
        .node(node)
        .is_none_or(|node| node.status.state == NodeState::Down)
}

fn addresses<'a>(interfaces: impl Iterator<Item = &'a NetworkAttachment>) -> Vec<IpAddr> {
    let prefixes = interfaces.flat_map(|interface| &interface.addresses);
    prefixes.map(|prefix| prefix.addr()).collect()
}

fn address_networks<'a>(interfaces: impl Iterator<Item = &'a NetworkAttachment>) -> Vec<NetworkId> {
    interfaces
        .flat_map(|interface| interface.addresses.iter().map(|_| interface.network_id))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_and_errors_stand_out() {
        for (state, should_run, error, expected) in [
            (TaskState::Preparing, true, "", Condition::Starting),
            (TaskState::Pending, true, "no node", Condition::Troubled),
            (TaskState::Running, true, "", Condition::Running),
            (TaskState::Running, false, "", Condition::Stopping),
            (TaskState::Shutdown, false, "", Condition::Ended),
            (TaskState::Complete, true, "", Condition::Ended),
            (TaskState::Rejected, false, "no image", Condition::Failed),
        ] {
            let condition = Condition::of_task(state, should_run, error);
            assert_eq!(condition, expected, "{state}");
        }
    }
}
