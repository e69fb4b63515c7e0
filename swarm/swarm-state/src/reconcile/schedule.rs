//! Assigns pending tasks to nodes. Tasks for which no address was free when they were created first
//! try again to get one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use overlay_ipam::{AddressRequest, Command as IpamCommand, IpamError};

use super::builder::PlanBuilder;
use super::loads::{Load, Loads, host_ports};
use super::service_tasks::ServiceWithTasks;
use crate::apply::{network_key, node_owner, task_and_node_requests};
use crate::constraint::{label, meets_constraints};
use crate::object::{Node, Task, TaskState};
use crate::{NodeId, PlanStep, State, Timestamp};

/// Plans for these unassigned tasks.
pub(super) fn plan(plan: &mut PlanBuilder<'_>, mut tasks: Vec<&Task>) {
    let (state, now) = (plan.state, plan.now);
    tasks.sort_by_key(|task| (task.meta.created_at, task.service_id, task.slot, task.id));
    let mut candidates: Option<Candidates<'_>> = None;
    for task in tasks {
        if task.status.state == TaskState::New {
            if can_allocate(state, task, now) {
                plan.schedule(task, PlanStep::Allocate { task: task.id });
            }
            continue;
        }
        let group = match candidates.take() {
            Some(candidates) if candidates.are_for(task) => candidates,
            Some(_) | None => Candidates::new(state, &plan.loads, task),
        };
        let step = match candidates
            .insert(group)
            .assign(state, &mut plan.loads, task)
        {
            Ok(node) => PlanStep::Assign {
                task: task.id,
                node,
            },
            Err(err) if err != task.status.err => PlanStep::SetStatus {
                task: task.id,
                state: None,
                message: "pending task scheduling".to_owned(),
                err,
            },
            Err(_) => continue, // the task's status contains the reason already
        };
        plan.schedule(task, step);
    }
}

/// The times at which quarantined addresses become free that unassigned tasks of a service or their
/// nodes need.
pub(super) fn deadlines(
    state: &State,
    service_tasks: &ServiceWithTasks<'_>,
    now: Timestamp,
    deadlines: &mut Vec<Timestamp>,
) {
    for task in service_tasks.tasks().filter(|task| task.is_unassigned()) {
        if task.status.state == TaskState::Pending {
            for attachment in &task.networks {
                let free_at_ms = state
                    .ipam()
                    .next_free_at_ms(&network_key(attachment.network_id));
                deadlines.extend(free_at_ms.and_then(timestamp));
            }
            continue;
        }
        let requests = task_and_node_requests(state, service_tasks.service, task.id);
        let check = state
            .ipam()
            .check(now.as_millis(), &IpamCommand::Acquire { requests });
        if let Err(IpamError::AddressesExhausted {
            free_at_ms: Some(free_at_ms),
            ..
        }) = check
        {
            deadlines.extend(timestamp(free_at_ms));
        }
    }
}

fn timestamp(ms: u64) -> Option<Timestamp> {
    i64::try_from(ms).ok().map(Timestamp::from_millis)
}

/// The suitable nodes for pending tasks with the same specification, so that not all nodes are
/// checked for each task.
///
/// The best node has the fewest recent failures of the service, then the fewest tasks of the
/// service on nodes with the same values for the labels of the placement preferences, then the
/// fewest tasks of the service, then the fewest tasks. Of equal nodes it is the oldest: IDs are
/// random, and the same commands should give the same placement.
struct Candidates<'a> {
    /// The first task.
    task: &'a Task,
    /// Without placement preferences there is only one.
    groups: Vec<NodeGroup>,
    /// The number of the service's tasks in each branch: on the nodes that agree in the first
    /// label, in the first two, and so on.
    branch_tasks: Vec<u64>,
    /// Why there is no suitable node.
    explanation: Option<String>,
}

/// Nodes that agree in all labels of the placement preferences.
struct NodeGroup {
    /// An index into [`Candidates::branch_tasks`] for each preference.
    branches: Vec<usize>,
    /// Nodes that become unsuitable are removed: a plan only adds tasks to nodes.
    nodes: BTreeSet<Rank>,
}

/// The order of the nodes of a group, the best one first.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
struct Rank {
    failures: usize,
    service_tasks: u64,
    tasks: u64,
    created_at: Timestamp,
    id: NodeId,
}

impl<'a> Candidates<'a> {
    fn new(state: &State, loads: &Loads, task: &'a Task) -> Self {
        let preferences = task
            .spec
            .placement
            .iter()
            .flat_map(|placement| &placement.preferences);
        let keys = preferences
            .filter_map(|preference| Some(&preference.spread.as_ref()?.spread_descriptor));
        let mut groups: BTreeMap<Vec<usize>, BTreeSet<Rank>> = BTreeMap::new();
        let (mut indexes, mut branch_tasks) = (BTreeMap::new(), Vec::new());
        for node in permitted_nodes(state, task) {
            let mut branches: Vec<usize> = Vec::new();
            for key in keys.clone() {
                let index = *indexes
                    .entry((branches.last().copied(), label(node, key)))
                    .or_insert_with(|| {
                        branch_tasks.push(0);
                        branch_tasks.len() - 1
                    });
                branches.push(index);
            }
            add_tasks(
                &mut branch_tasks,
                &branches,
                loads.on(node.id).of(task.service_id),
            );
            if unfit_reason(state, loads, task, node).is_none() {
                groups
                    .entry(branches)
                    .or_default()
                    .insert(Rank::new(loads, task, node));
            }
        }
        let groups = groups
            .into_iter()
            .map(|(branches, nodes)| NodeGroup { branches, nodes })
            .collect();
        Self {
            task,
            groups,
            branch_tasks,
            explanation: None,
        }
    }

    fn are_for(&self, task: &Task) -> bool {
        self.task.service_id == task.service_id
            && self.task.spec_version == task.spec_version
            && self.task.node_id == task.node_id
    }

    /// Selects the best node for a task and adds the task to its load.
    fn assign(&mut self, state: &State, loads: &mut Loads, task: &Task) -> Result<NodeId, String> {
        while let Some(group) = best_group(&mut self.groups, &self.branch_tasks) {
            let node = group.nodes.pop_first().and_then(|best| state.node(best.id));
            if let Some(node) = node.filter(|node| unfit_reason(state, loads, task, node).is_none())
            {
                loads.add(node.id, task);
                add_tasks(&mut self.branch_tasks, &group.branches, 1);
                group.nodes.insert(Rank::new(loads, task, node));
                return Ok(node.id);
            }
        }
        Err(self
            .explanation
            .get_or_insert_with(|| explanation(state, loads, task))
            .clone())
    }
}

impl Rank {
    fn new(loads: &Loads, task: &Task, node: &Node) -> Self {
        let load = loads.on(node.id);
        Self {
            failures: loads.recent_failures(node.id, task),
            service_tasks: load.of(task.service_id),
            tasks: load.tasks,
            created_at: node.meta.created_at,
            id: node.id,
        }
    }
}

/// The node of a task of a global service, or all nodes.
fn permitted_nodes<'s>(state: &'s State, task: &Task) -> impl Iterator<Item = &'s Node> + use<'s> {
    let all = task.node_id.is_none().then(|| state.nodes().values());
    all.into_iter()
        .flatten()
        .chain(task.node_id.and_then(|preset| state.node(preset)))
}

fn add_tasks(branch_tasks: &mut [u64], branches: &[usize], count: u64) {
    for branch in branches {
        if let Some(tasks) = branch_tasks.get_mut(*branch) {
            *tasks += count;
        }
    }
}

/// The group with the best node; `None` if all are empty.
fn best_group<'g>(groups: &'g mut [NodeGroup], branch_tasks: &[u64]) -> Option<&'g mut NodeGroup> {
    let candidates = groups
        .iter_mut()
        .filter_map(|group| Some((*group.nodes.first()?, group)));
    let best = candidates.min_by(|(a, of_a), (b, of_b)| {
        let [tasks_a, tasks_b] =
            [of_a, of_b].map(|it| it.branches.iter().map(|at| branch_tasks.get(*at)));
        a.failures
            .cmp(&b.failures)
            .then_with(|| tasks_a.cmp(tasks_b))
            .then_with(|| a.cmp(b))
    });
    best.map(|(_, group)| group)
}

/// Whether a pending task has no suitable node, and would have one without the host-mode ports or
/// replicas of its own service.
pub(super) fn is_blocked_by_service(state: &State, loads: &Loads, task: &Task) -> bool {
    let mut is_blocked = false;
    for node in permitted_nodes(state, task) {
        match unfit_reason(state, loads, task, node) {
            None => return false,
            Some(UnfitReason::HostPort | UnfitReason::MaxReplicas) => {
                is_blocked |= loads.on(node.id).of(task.service_id) > 0;
            }
            Some(_) => {}
        }
    }
    is_blocked
}

/// Why a node cannot run a task, in the order of the checks.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum UnfitReason {
    /// Down, paused or drained.
    Unschedulable,
    Resources,
    Constraints,
    Platform,
    HostPort,
    MaxReplicas,
    Addresses,
}

fn unfit_reason(state: &State, loads: &Loads, task: &Task, node: &Node) -> Option<UnfitReason> {
    let load = loads.on(node.id);
    let max_replicas = task
        .spec
        .placement
        .as_ref()
        .map_or(0, |placement| placement.max_replicas);
    if !node.is_schedulable() {
        Some(UnfitReason::Unschedulable)
    } else if !has_resources(load, task, node) {
        Some(UnfitReason::Resources)
    } else if !meets_constraints(node, task.spec.constraints()) {
        Some(UnfitReason::Constraints)
    } else if !task
        .spec
        .placement
        .as_ref()
        .is_none_or(|it| it.permits(&node.description.platform))
    {
        Some(UnfitReason::Platform)
    } else if host_ports(task).any(|port| load.host_ports.contains(&port)) {
        Some(UnfitReason::HostPort)
    } else if max_replicas > 0 && load.of(task.service_id) >= max_replicas {
        Some(UnfitReason::MaxReplicas)
    } else if !can_attach(state, loads.now, task, node) {
        Some(UnfitReason::Addresses)
    } else {
        None
    }
}

fn has_resources(load: &Load, task: &Task, node: &Node) -> bool {
    let (needed, total) = (task.spec.reservations(), &node.description.resources);
    (needed.nano_cpus <= 0 || load.nano_cpus.saturating_add(needed.nano_cpus) <= total.nano_cpus)
        && (needed.memory_bytes <= 0
            || load.memory_bytes.saturating_add(needed.memory_bytes) <= total.memory_bytes)
}

/// Docker's text for a task without a suitable node. The most frequent reason comes first.
fn explanation(state: &State, loads: &Loads, task: &Task) -> String {
    let mut unfit_nodes: BTreeMap<UnfitReason, usize> = BTreeMap::new();
    for reason in
        permitted_nodes(state, task).filter_map(|node| unfit_reason(state, loads, task, node))
    {
        *unfit_nodes.entry(reason).or_default() += 1;
    }
    let mut reasons: Vec<(&UnfitReason, &usize)> = unfit_nodes.iter().collect();
    reasons.sort_by_key(|(reason, count)| (Reverse(*count), *reason));
    let mut texts = Vec::new();
    for (reason, count) in reasons {
        let nodes = if *count == 1 {
            "1 node".to_owned()
        } else {
            format!("{count} nodes")
        };
        texts.push(match reason {
            UnfitReason::Unschedulable => format!("{nodes} not available for new tasks"),
            UnfitReason::Resources => format!("insufficient resources on {nodes}"),
            UnfitReason::Constraints => format!("scheduling constraints not satisfied on {nodes}"),
            UnfitReason::Platform => format!("unsupported platform on {nodes}"),
            UnfitReason::HostPort => format!("host-mode port already in use on {nodes}"),
            UnfitReason::MaxReplicas => "max replicas per node limit exceed".to_owned(),
            UnfitReason::Addresses => format!("no address left for {nodes}"),
        });
    }
    if texts.is_empty() {
        "no suitable node".to_owned()
    } else {
        format!("no suitable node ({})", texts.join("; "))
    }
}

fn can_allocate(state: &State, task: &Task, now: Timestamp) -> bool {
    let Some(service) = state.service(task.service_id) else {
        return false;
    };
    let requests = task_and_node_requests(state, service, task.id);
    state
        .ipam()
        .check(now.as_millis(), &IpamCommand::Acquire { requests })
        .is_ok()
}

/// Whether the node has, or can get, its own address in each network of the task.
fn can_attach(state: &State, now: Timestamp, task: &Task, node: &Node) -> bool {
    let mut requests = Vec::new();
    for attachment in &task.networks {
        if !node.attachments.contains_key(&attachment.network_id) {
            let network = network_key(attachment.network_id);
            requests.push(AddressRequest {
                network,
                owner: node_owner(node.id),
                addr: None,
            });
        }
    }
    requests.is_empty()
        || state
            .ipam()
            .check(now.as_millis(), &IpamCommand::Acquire { requests })
            .is_ok()
}
