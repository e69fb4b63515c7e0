//! The scheduler, which assigns pending tasks to nodes. It also retries address allocation for tasks
//! that could not get an address when they were created.

mod local_data;

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use overlay_ipam::{AddressRequest, IpamError};

use super::builder::PlanBuilder;
use super::dirty::is_dirty;
use super::loads::{Load, Loads, host_ports};
use super::pull_first::predecessor;
use super::service_tasks::ServiceWithTasks;
use crate::apply::{network_key, node_owner, task_and_node_requests};
use crate::constraint::{label, meets_constraints};
use crate::object::{Node, Task, TaskState};
use crate::spec::{NodeState, Storage};
use crate::table::Key;
use crate::{NodeId, PlanStep, State, Timestamp};
use local_data::Return;

/// Plans for these unassigned tasks.
pub(super) fn plan(plan: &mut PlanBuilder<'_>, mut tasks: Vec<&Task>) {
    let state = plan.state;

    // Tasks that return to their data are served first, so that no other task takes their room, and then the
    // oldest ones. This order also keeps the tasks of a service together, so that they can share their candidates.
    tasks.sort_by_cached_key(|task| {
        let has_choice = state.data_node(task).is_none();
        (
            has_choice,
            task.meta.created_at,
            task.service_id,
            task.slot,
            task.id,
        )
    });

    let mut last_candidates: Option<Candidates<'_>> = None;
    for task in tasks {
        // A task stays `New` until it has its addresses, and is only assigned to a node in a later plan.
        if task.status.state == TaskState::New {
            if can_allocate(state, task, plan.now) {
                plan.schedule(task, PlanStep::Allocate { task: task.id });
            } else if let Some(err) = state.fixed_address_obstacle(task)
                && err != task.status.err
            {
                let step = PlanStep::SetStatus {
                    task: task.id,
                    state: None,
                    message: task.status.message.clone(),
                    err,
                };
                plan.schedule(task, step);
            }
            continue;
        }

        let demand = Demand::new(state, task);
        let assigned = match Return::of(plan, &demand) {
            Some(Return::Now(node)) => {
                plan.loads.add(node, task);
                last_candidates = None;
                Ok(node)
            }
            Some(Return::Later(wait)) => Err(wait.begin(plan, task)),
            None => {
                let mut candidates = match last_candidates.take() {
                    Some(candidates) if candidates.are_for(&demand) => candidates,
                    Some(_) | None => Candidates::new(state, &plan.loads, demand),
                };
                let assigned = candidates.assign(state, &mut plan.loads, task);
                last_candidates = Some(candidates);
                assigned
            }
        };

        let step = match assigned {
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
            // The task's status already shows this reason.
            Err(_) => continue,
        };
        plan.schedule(task, step);
    }
}

/// Adds the times at which the service's unassigned tasks stop waiting for a node or a quarantine.
pub(super) fn deadlines(
    state: &State,
    service_tasks: &ServiceWithTasks<'_>,
    now: Timestamp,
    deadlines: &mut Vec<Timestamp>,
) {
    for task in service_tasks.tasks().filter(|task| task.is_unassigned()) {
        // A pending task has its addresses, but its node may still need one.
        if task.status.state == TaskState::Pending {
            local_data::deadlines(state, task, deadlines);
            for attachment in &task.networks {
                let free_at_ms = state
                    .ipam()
                    .next_free_at_ms(&network_key(attachment.network_id));
                deadlines.extend(free_at_ms.and_then(Timestamp::from_unsigned_millis));
            }
            continue;
        }

        let requests = task_and_node_requests(state, service_tasks.service, task);
        let check = state.check_available(now, requests);
        if let Err(
            IpamError::AddressesExhausted {
                free_at_ms: Some(free_at_ms),
                ..
            }
            | IpamError::Quarantined { free_at_ms, .. },
        ) = check
        {
            deadlines.extend(Timestamp::from_unsigned_millis(free_at_ms));
        }
    }
}

/// The nodes that are suitable for a series of tasks with the same specification. Keeping them ranked
/// avoids checking every node for every task.
///
/// Suspected nodes come last. Otherwise, the best node is the one with, in this order:
///
/// 1. the fewest recent failures of the service;
/// 2. the fewest tasks of the service on nodes with the same values for the labels of the placement
///    preferences;
/// 3. the fewest tasks of the service;
/// 4. the fewest tasks;
/// 5. the earliest join: ids are random, and the same commands should give the same placement.
struct Candidates<'a> {
    /// The demand of the first task in the series.
    demand: Demand<'a>,
    /// The suitable nodes, grouped by placement preference. Without preferences there is a single
    /// group.
    groups: Vec<NodeGroup>,
    /// The number of the service's tasks in each branch: on the nodes that agree in the first
    /// label, in the first two, and so on.
    branch_tasks: Vec<u64>,
    /// Why there is no suitable node.
    explanation: Option<String>,
}

/// What a task needs from its node.
#[derive(Clone, Copy)]
struct Demand<'a> {
    task: &'a Task,
    /// The task that will stop before this one starts, so its ports and resources are considered free.
    predecessor: Option<&'a Task>,
    /// Always false in a swarm without any engine, because a custom runtime may have images of its own.
    needs_engine: bool,
    /// The name of the only host that has the data of a migrated replica.
    data_host: Option<&'a str>,
    /// The suspected node whose task this one stands in for.
    suspect: Option<NodeId>,
}

/// Nodes that agree in all labels of the placement preferences.
struct NodeGroup {
    /// An index into [`Candidates::branch_tasks`] for each preference.
    branches: Vec<usize>,
    /// A node that becomes unsuitable is dropped for good, since a plan only ever adds load.
    nodes: BTreeSet<Rank>,
}

/// The order of the nodes of a group, the best one first.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
struct Rank {
    is_suspected: bool,
    failures: usize,
    service_tasks: u64,
    tasks: u64,
    created_at: Timestamp,
    id: NodeId,
}

impl<'a> Demand<'a> {
    fn new(state: &'a State, task: &'a Task) -> Self {
        Self {
            task,
            predecessor: predecessor(state, task),
            needs_engine: state.has_container_engine() && task.spec.needs_engine(),
            data_host: data_host(state, task),
            suspect: replaced_suspect(state, task),
        }
    }

    fn has_data_on(&self, node: &Node) -> bool {
        self.data_host.is_none_or(|host| node.owns_hostname(host))
    }

    fn permits(&self, node: &Node) -> bool {
        meets_constraints(node, self.task.spec.constraints()) && self.has_data_on(node)
    }

    fn load_on<'l>(&self, loads: &'l Loads, node: &Node) -> Cow<'l, Load> {
        match self.predecessor {
            Some(old) if old.node_id == Some(node.id) => Cow::Owned(loads.on(node.id).without(old)),
            Some(_) | None => Cow::Borrowed(loads.on(node.id)),
        }
    }
}

impl<'a> Candidates<'a> {
    fn new(state: &State, loads: &Loads, demand: Demand<'a>) -> Self {
        let task = demand.task;
        let preferences = task
            .spec
            .placement
            .iter()
            .flat_map(|placement| &placement.preferences);
        let keys = preferences
            .filter_map(|preference| Some(&preference.spread.as_ref()?.spread_descriptor));

        // The preferences form a tree. A branch is identified by its parent and its label's value.
        let mut branch_indexes = BTreeMap::new();
        let mut branch_tasks = Vec::new();
        let mut groups: BTreeMap<Vec<usize>, BTreeSet<Rank>> = BTreeMap::new();
        for node in permitted_nodes(state, task) {
            let mut branches: Vec<usize> = Vec::new();
            for key in keys.clone() {
                let parent = branches.last().copied();
                let index = *branch_indexes
                    .entry((parent, label(node, key)))
                    .or_insert_with(|| {
                        branch_tasks.push(0);
                        branch_tasks.len() - 1
                    });
                branches.push(index);
            }

            // Tasks on unsuitable nodes count for their branch too, unless they are being replaced.
            if node.status.state != NodeState::Down && demand.suspect != Some(node.id) {
                let service_tasks = demand.load_on(loads, node).of(task.service_id);
                add_tasks(&mut branch_tasks, &branches, service_tasks);
            }

            if unfit_reason(state, loads, &demand, node).is_none() {
                groups
                    .entry(branches)
                    .or_default()
                    .insert(Rank::new(loads, &demand, node));
            }
        }

        let groups = groups
            .into_iter()
            .map(|(branches, nodes)| NodeGroup { branches, nodes })
            .collect();
        Self {
            demand,
            groups,
            branch_tasks,
            explanation: None,
        }
    }

    /// Whether this ranking can be reused for another task. It cannot if either task has a predecessor, because
    /// that changes how loaded the predecessor's node appears.
    fn are_for(&self, demand: &Demand<'_>) -> bool {
        let first = self.demand.task;
        first.service_id == demand.task.service_id
            && first.spec_version == demand.task.spec_version
            && first.node_id == demand.task.node_id
            && self.demand.data_host == demand.data_host
            && self.demand.suspect == demand.suspect
            && self.demand.predecessor.or(demand.predecessor).is_none()
    }

    /// Selects the best node for a task and adds the task to its load.
    fn assign(&mut self, state: &State, loads: &mut Loads, task: &Task) -> Result<NodeId, String> {
        let demand = Demand {
            task,
            ..self.demand
        };
        while let Some(group) = best_group(&mut self.groups, &self.branch_tasks) {
            // Earlier tasks in this plan may have filled the node, in which case it is not put back.
            let Some(node) = group.nodes.pop_first().and_then(|best| state.node(best.id)) else {
                continue;
            };
            if unfit_reason(state, loads, &demand, node).is_some() {
                continue;
            }

            // Put the node back with its new rank, so that the next task of the series sees the added load.
            loads.add(node.id, task);
            add_tasks(&mut self.branch_tasks, &group.branches, 1);
            group.nodes.insert(Rank::new(loads, &demand, node));
            return Ok(node.id);
        }

        let reason = self
            .explanation
            .get_or_insert_with(|| explanation(state, loads, &demand));
        Err(reason.clone())
    }
}

impl NodeGroup {
    /// The number of the service's tasks in each of its branches, the widest branch first.
    fn tasks_per_branch(&self, branch_tasks: &[u64]) -> impl Iterator<Item = u64> {
        self.branches
            .iter()
            .filter_map(|branch| branch_tasks.get(*branch).copied())
    }
}

impl Rank {
    fn new(loads: &Loads, demand: &Demand<'_>, node: &Node) -> Self {
        let task = demand.task;
        let load = demand.load_on(loads, node);
        Self {
            is_suspected: node.status.is_suspected,
            failures: loads.recent_failures(node.id, task),
            service_tasks: load.of(task.service_id),
            tasks: load.tasks,
            created_at: node.meta.created_at,
            id: node.id,
        }
    }
}

/// Returns the hostname of the node that has the data of the task's slot, if the task needs that data.
fn data_host<'s>(state: &'s State, task: &Task) -> Option<&'s str> {
    // The label stays when the mounts are removed, because a rollback can bring them back.
    let mut storage = task.spec.mounts().iter().map(Storage::of);
    if !storage.any(Storage::is_tied_to_host) {
        return None;
    }

    let service = state.service(task.service_id)?;
    service.spec.data_hosts().remove(&task.slot)
}

/// The node whose suspicion is the reason for this task. The successor in an update has another reason.
fn replaced_suspect(state: &State, task: &Task) -> Option<NodeId> {
    let service = state.service(task.service_id)?;
    if service.spec.mode.is_global() {
        return None;
    }

    state
        .tasks
        .find(&Key::Slot(service.id, task.slot))
        .find(|old| old.is_live() && state.is_suspected(old) && !is_dirty(state, service, old))?
        .node_id
}

/// The node of a task of a global service, or all nodes.
fn permitted_nodes<'s>(state: &'s State, task: &Task) -> impl Iterator<Item = &'s Node> + use<'s> {
    let (preset, all) = match task.node_id {
        Some(node) => (state.node(node), None),
        None => (None, Some(state.nodes().values())),
    };
    preset.into_iter().chain(all.into_iter().flatten())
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

    // Suspicion and recent failures take precedence over placement preferences, and those over the rest of the rank.
    let best = candidates.min_by(|(rank_a, group_a), (rank_b, group_b)| {
        let tasks_a = group_a.tasks_per_branch(branch_tasks);
        let tasks_b = group_b.tasks_per_branch(branch_tasks);
        rank_a
            .is_suspected
            .cmp(&rank_b.is_suspected)
            .then(rank_a.failures.cmp(&rank_b.failures))
            .then_with(|| tasks_a.cmp(tasks_b))
            .then_with(|| rank_a.cmp(rank_b))
    });
    best.map(|(_, group)| group)
}

/// Whether a pending task has no suitable node, and would have one without the host-mode ports,
/// generic resources or replicas of its own service.
pub(super) fn is_blocked_by_service(state: &State, loads: &Loads, task: &Task) -> bool {
    let demand = Demand::new(state, task);
    let mut is_blocked = false;
    for node in permitted_nodes(state, task) {
        match unfit_reason(state, loads, &demand, node) {
            None => return false,
            Some(UnfitReason::HostPort | UnfitReason::MaxReplicas) => {
                is_blocked |= loads.on(node.id).of(task.service_id) > 0;
            }
            Some(UnfitReason::Resources) if task.spec.has_generic_resources() => {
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
    NoRuntime,
    /// Down, paused or drained.
    Unschedulable,
    Resources,
    Constraints,
    Platform,
    NoEngine,
    FailedEngine,
    HostPort,
    MaxReplicas,
    Addresses,
}

fn unfit_reason(
    state: &State,
    loads: &Loads,
    demand: &Demand<'_>,
    node: &Node,
) -> Option<UnfitReason> {
    let task = demand.task;
    let load = demand.load_on(loads, node);
    let engine = node.description.container_engine.as_ref();

    if node.description.has_no_runtime {
        Some(UnfitReason::NoRuntime)
    } else if !node.is_schedulable() || demand.suspect == Some(node.id) {
        Some(UnfitReason::Unschedulable)
    } else if !has_resources(&load, task, node) {
        Some(UnfitReason::Resources)
    } else if !demand.permits(node) {
        Some(UnfitReason::Constraints)
    } else if !supports_platform(task, node) {
        Some(UnfitReason::Platform)
    } else if demand.needs_engine && engine.is_none() {
        Some(UnfitReason::NoEngine)
    } else if demand.needs_engine && engine.is_some_and(|engine| engine.failure.is_some()) {
        Some(UnfitReason::FailedEngine)
    } else if !has_host_ports(&load, task) {
        Some(UnfitReason::HostPort)
    } else if !allows_replica(&load, task) {
        Some(UnfitReason::MaxReplicas)
    } else if !can_attach(state, loads.now, task, node) {
        Some(UnfitReason::Addresses)
    } else {
        None
    }
}

fn supports_platform(task: &Task, node: &Node) -> bool {
    let placement = task.spec.placement.as_ref();
    placement.is_none_or(|placement| placement.permits(&node.description.platform))
}

fn has_host_ports(load: &Load, task: &Task) -> bool {
    host_ports(task).all(|port| !load.host_ports.contains(&port))
}

fn allows_replica(load: &Load, task: &Task) -> bool {
    let placement = task.spec.placement.as_ref();
    let max_replicas = placement.map_or(0, |placement| placement.max_replicas);
    max_replicas == 0 || load.of(task.service_id) < max_replicas
}

fn has_resources(load: &Load, task: &Task, node: &Node) -> bool {
    let needed = task.spec.reservations();
    let total = &node.description.resources;
    let has_generic = needed.generic_counts().iter().all(|(kind, count)| {
        let offered = total.generic_counts().remove(kind).unwrap_or(0);
        let reserved = load.generic.get(kind).copied().unwrap_or(0);
        *count <= offered.saturating_sub(reserved)
    });

    has_generic
        && fits(needed.nano_cpus, load.nano_cpus, total.nano_cpus)
        && fits(needed.memory_bytes, load.memory_bytes, total.memory_bytes)
}

/// A task without a reservation also fits on a node that is overcommitted.
fn fits(needed: i64, reserved: i64, total: i64) -> bool {
    needed <= 0 || reserved.saturating_add(needed) <= total
}

/// Docker's message for a task without a suitable node, with the most frequent reason first.
fn explanation(state: &State, loads: &Loads, demand: &Demand<'_>) -> String {
    let task = demand.task;
    let mut unfit_nodes: BTreeMap<UnfitReason, usize> = BTreeMap::new();
    for node in permitted_nodes(state, task).filter(|node| demand.has_data_on(node)) {
        if let Some(reason) = unfit_reason(state, loads, demand, node) {
            *unfit_nodes.entry(reason).or_default() += 1;
        }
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
            UnfitReason::NoRuntime => format!("no task runtime on {nodes}"),
            UnfitReason::Unschedulable => format!("{nodes} not available for new tasks"),
            UnfitReason::Resources => format!("insufficient resources on {nodes}"),
            UnfitReason::Constraints => format!("scheduling constraints not satisfied on {nodes}"),
            UnfitReason::Platform => format!("unsupported platform on {nodes}"),
            UnfitReason::NoEngine => format!("no container engine on {nodes}"),
            UnfitReason::FailedEngine => format!("the container engine has failed on {nodes}"),
            UnfitReason::HostPort => format!("host-mode port already in use on {nodes}"),
            UnfitReason::MaxReplicas => "max replicas per node limit exceed".to_owned(),
            UnfitReason::Addresses => format!("no address left for {nodes}"),
        });
    }

    if let Some(host) = demand.data_host {
        let absence = if texts.is_empty() {
            ", which has not joined"
        } else {
            ""
        };
        texts.insert(0, format!("its data is on {host}{absence}"));
        texts.push("see the service's label migrated.nodes".to_owned());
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
    let requests = task_and_node_requests(state, service, task);
    state.check_available(now, requests).is_ok()
}

/// Whether the node has, or can get, its own address in each network of the task.
fn can_attach(state: &State, now: Timestamp, task: &Task, node: &Node) -> bool {
    let mut requests = Vec::new();
    for attachment in &task.networks {
        if !node.attachments.contains_key(&attachment.network_id) {
            let network = network_key(attachment.network_id);
            requests.push(AddressRequest::new(network, node_owner(node.id)));
        }
    }

    requests.is_empty() || state.check_available(now, requests).is_ok()
}
