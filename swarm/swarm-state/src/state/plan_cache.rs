//! Lets a plan skip the services that cannot need any steps, so that its cost depends on what has
//! changed rather than on the size of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::loads::Loads;
use crate::object::Node;
use crate::table::{Affected, Key};
use crate::{NodeId, ServiceId, State, Timestamp};

/// Remembers which services are settled. This is only a cache, so a clone of the state starts with an
/// empty one and comparisons ignore it.
#[derive(Default)]
pub(crate) struct PlanCache(Mutex<Memory>);

/// The content of [`PlanCache`].
#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// `None` before the first plan.
    conditions: Option<Conditions>,
    /// Services that may need steps, including removed ones.
    pub(crate) pending: BTreeSet<ServiceId>,
    /// When each settled service has to be looked at again.
    due: BTreeSet<(Timestamp, ServiceId)>,
    pub(crate) loads: Loads,
    /// Nodes whose tasks have changed since `loads` was computed.
    affected_nodes: BTreeSet<NodeId>,
    /// The nodes at the time of the last plan.
    nodes: BTreeMap<NodeId, Arc<Node>>,
}

/// Counters that change whenever an address or a node may have become available for a waiting task.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Conditions {
    nodes: u64,
    networks: u64,
    releases: u64,
    acknowledged_releases: u64,
    history_limit: Option<usize>,
    heartbeat_period: Duration,
}

impl PlanCache {
    /// Notes that objects belonging to these services and nodes have changed.
    pub(crate) fn record(&mut self, affected: BTreeSet<Affected>) {
        let memory = self.0.get_mut().unwrap_or_else(PoisonError::into_inner);

        // The first plan examines everything, so there is no need to track changes until then.
        if memory.conditions.is_none() {
            return;
        }

        for Affected { service, node } in affected {
            memory.pending.extend(service);
            memory.affected_nodes.extend(node);
        }

        // Only planning drains the set, so it would grow without bound on a manager that is no longer
        // the leader.
        if memory.pending.len() > MAX_PENDING {
            *memory = Memory::default();
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Memory> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Clone for PlanCache {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for PlanCache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for PlanCache {}

impl fmt::Debug for PlanCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PlanCache").finish_non_exhaustive()
    }
}

impl Memory {
    /// Marks the services as pending that are affected by a change or have reached a deadline.
    pub(crate) fn refresh(&mut self, state: &State, time: Timestamp) {
        let conditions = Conditions::of(state);
        let Some(before) = self.conditions.replace(conditions) else {
            self.reset(state);
            return;
        };

        if before.history_limit != conditions.history_limit
            || before.heartbeat_period != conditions.heartbeat_period
        {
            self.pending.extend(state.services.keys());
        }
        if before.nodes != conditions.nodes {
            self.compare_nodes(state);
        }

        // Any change of a node's load or of the conditions can make room for unassigned tasks.
        let mut can_assign = before != conditions;
        for node in std::mem::take(&mut self.affected_nodes) {
            can_assign |= self.loads.update(state, node);
        }
        if can_assign {
            for task in state.tasks.find(&Key::Unassigned) {
                self.pending.insert(task.service_id);
            }
        }

        while let Some(&(due_at, service)) = self.due.first()
            && due_at <= time
        {
            self.due.pop_first();
            self.pending.insert(service);
        }
    }

    /// Notes that a service needs no steps until `deadline`, unless something changes.
    pub(crate) fn settle(&mut self, service: ServiceId, deadline: Option<Timestamp>) {
        self.pending.remove(&service);
        if let Some(deadline) = deadline {
            self.due.insert((deadline, service));
        }
    }

    pub(crate) fn next_due(&self) -> Option<Timestamp> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Marks all services as pending, including removed ones that still have tasks.
    fn reset(&mut self, state: &State) {
        self.pending = state.services.keys().copied().collect();
        self.pending
            .extend(state.tasks.values().map(|task| task.service_id));
        self.loads = Loads::of(state);
        self.nodes = nodes(state);
    }

    /// Marks services as pending if they have tasks on a changed node. Any node change also affects all global
    /// services.
    fn compare_nodes(&mut self, state: &State) {
        let nodes = nodes(state);
        let ids: BTreeSet<&NodeId> = nodes.keys().chain(self.nodes.keys()).collect();

        let mut is_changed = false;
        for id in ids {
            if !is_same(nodes.get(id), self.nodes.get(id)) {
                is_changed = true;
                self.pending
                    .extend(state.tasks_on(*id).map(|task| task.service_id));
            }
        }

        if is_changed {
            let global = state
                .services
                .values()
                .filter(|service| service.spec.mode.is_global());
            self.pending.extend(global.map(|service| service.id));
        }

        self.nodes = nodes;
    }
}

impl Conditions {
    fn of(state: &State) -> Self {
        Self {
            nodes: state.nodes.version(),
            networks: state.networks.version(),
            releases: state.ipam.release_seq(),
            acknowledged_releases: state.ipam.quarantine_clock().acked_seq,
            history_limit: state.history_limit(),
            heartbeat_period: state.heartbeat_period(),
        }
    }
}

fn nodes(state: &State) -> BTreeMap<NodeId, Arc<Node>> {
    state
        .nodes
        .keys()
        .filter_map(|id| Some((*id, state.nodes.share(id)?)))
        .collect()
}

/// Whether two versions of a node are equal in everything that plans depend on.
fn is_same(a: Option<&Arc<Node>>, b: Option<&Arc<Node>>) -> bool {
    match (a, b) {
        (Some(a), Some(b)) => {
            Arc::ptr_eq(a, b)
                || (&a.spec, &a.status, &a.description) == (&b.spec, &b.status, &b.description)
        }
        (None, None) => true,
        (Some(_), None) | (None, Some(_)) => false,
    }
}

/// The cache is discarded when more services than this are pending.
const MAX_PENDING: usize = 100_000;
