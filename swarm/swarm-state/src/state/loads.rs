//! The tasks, resources and ports in use on each node, as input for the scheduler.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::object::{Task, TaskState};
use crate::spec::{Protocol, PublishMode};
use crate::{NodeId, ServiceId, State, Timestamp};

/// The load of each node, including the tasks that a plan assigns. A clone shares the loads of all
/// nodes until they change.
#[derive(Clone, Debug, Default)]
pub(crate) struct Loads {
    /// The time of the plan.
    pub(crate) now: Timestamp,
    /// A node with at least this many recent failures is picked last.
    min_failures: usize,
    nodes: BTreeMap<NodeId, Arc<Load>>,
    empty: Load,
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Load {
    pub(crate) tasks: u64,
    services: BTreeMap<ServiceId, u64>,
    pub(crate) nano_cpus: i64,
    pub(crate) memory_bytes: i64,
    /// The reserved units of each kind of generic resource.
    pub(crate) generic: BTreeMap<String, u64>,
    pub(crate) host_ports: BTreeSet<(Protocol, u16)>,
    failures: Vec<Failure>,
}

/// A task that has failed on a node.
#[derive(Clone, Debug, Eq, PartialEq)]
struct Failure {
    service: ServiceId,
    spec_version: u64,
    slot: u64,
    /// False if the node could not start the task's program.
    has_run: bool,
    ended_at: Timestamp,
}

impl Load {
    /// The number of tasks of a service.
    pub(crate) fn of(&self, service: ServiceId) -> u64 {
        self.services.get(&service).copied().unwrap_or(0)
    }

    /// What the load would be without this task.
    pub(crate) fn without(&self, task: &Task) -> Self {
        let mut load = self.clone();
        if task.should_run() {
            load.tasks = load.tasks.saturating_sub(1);
            if let Some(count) = load.services.get_mut(&task.service_id) {
                *count = count.saturating_sub(1);
            }
        }

        let needed = task.spec.reservations();
        load.nano_cpus = load.nano_cpus.saturating_sub(needed.nano_cpus);
        load.memory_bytes = load.memory_bytes.saturating_sub(needed.memory_bytes);
        for (kind, count) in needed.generic_counts() {
            let reserved = load.generic.entry(kind).or_default();
            *reserved = reserved.saturating_sub(count);
        }
        for port in host_ports(task) {
            load.host_ports.remove(&port);
        }
        load
    }

    fn add(&mut self, task: &Task) {
        if task.should_run() {
            self.tasks += 1;
            *self.services.entry(task.service_id).or_default() += 1;
        }

        // A task that is stopping still uses its resources and ports.
        let needed = task.spec.reservations();
        self.nano_cpus = self.nano_cpus.saturating_add(needed.nano_cpus);
        self.memory_bytes = self.memory_bytes.saturating_add(needed.memory_bytes);
        for (kind, count) in needed.generic_counts() {
            let reserved = self.generic.entry(kind).or_default();
            *reserved = reserved.saturating_add(count);
        }
        self.host_ports.extend(host_ports(task));
    }
}

impl Loads {
    pub(crate) fn of(state: &State) -> Self {
        let mut loads = Self::default();
        let nodes: BTreeSet<NodeId> = state
            .tasks
            .values()
            .filter_map(|task| task.node_id)
            .collect();
        for node in nodes {
            loads.update(state, node);
        }
        loads
    }

    /// Copies the loads for a plan made at `now`. A short task history retains fewer failures, so the
    /// threshold is lowered to match.
    pub(crate) fn at(&self, now: Timestamp, history_limit: Option<usize>) -> Self {
        let min_failures = history_limit.map_or(MIN_FAILURES, |limit| limit.clamp(1, MIN_FAILURES));
        Self {
            now,
            min_failures,
            ..self.clone()
        }
    }

    /// Recomputes a node's load, and returns whether it has changed.
    pub(crate) fn update(&mut self, state: &State, node: NodeId) -> bool {
        let mut load = Load::default();
        for task in state.tasks_on(node) {
            // A replica that has crashed keeps its room until its successor exists, which needs the same node.
            let needs_room = !task.has_ended() || (task.should_run() && task.spec.has_local_data());
            if task.status.state >= TaskState::Assigned && needs_room {
                load.add(task);
            }

            let has_failed = matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
            if has_failed && let Some(ended_at) = task.ended_at {
                load.failures.push(Failure {
                    service: task.service_id,
                    spec_version: task.spec_version,
                    slot: task.slot,
                    has_run: task.status.state == TaskState::Failed && task.was_started(),
                    ended_at,
                });
            }
        }

        if *self.on(node) == load {
            return false;
        }
        self.nodes.insert(node, Arc::new(load));
        true
    }

    pub(crate) fn add(&mut self, node: NodeId, task: &Task) {
        Arc::make_mut(self.nodes.entry(node).or_default()).add(task);
    }

    pub(crate) fn on(&self, node: NodeId) -> &Load {
        self.nodes.get(&node).map_or(&self.empty, |load| &**load)
    }

    /// Counts the recent failures of tasks with this specification on a node. Returns 0 below the
    /// threshold.
    pub(crate) fn recent_failures(&self, node: NodeId, task: &Task) -> usize {
        let recent = self.failures(node, task).count();
        if recent < self.min_failures {
            0
        } else {
            recent
        }
    }

    /// Whether a node keeps failing the tasks of this slot before their program runs.
    pub(crate) fn cannot_start(&self, node: NodeId, task: &Task) -> bool {
        let failed_starts = self
            .failures(node, task)
            .filter(|failure| failure.slot == task.slot && !failure.has_run);
        failed_starts.count() >= self.min_failures
    }

    fn failures(&self, node: NodeId, task: &Task) -> impl Iterator<Item = &Failure> {
        self.on(node)
            .failures
            .iter()
            .filter(|failure| failure.service == task.service_id)
            .filter(|failure| failure.spec_version == task.spec_version)
            .filter(|failure| self.now.since(failure.ended_at) < FAILURE_WINDOW)
    }
}

/// The host ports that a task needs, excluding those that its node picks dynamically.
pub(crate) fn host_ports(task: &Task) -> impl Iterator<Item = (Protocol, u16)> {
    task.endpoint_spec
        .ports
        .iter()
        .filter(|port| port.mode() == PublishMode::Host && port.published_port != 0)
        .map(|port| (port.protocol(), port.published_port))
}

/// Like Docker, we avoid a node after 5 failures within [`FAILURE_WINDOW`].
const MIN_FAILURES: usize = 5;
const FAILURE_WINDOW: Duration = Duration::from_secs(5 * 60);
