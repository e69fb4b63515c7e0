//! The assignment that a worker has got, and its next changes.

use std::collections::BTreeSet;

use super::changes::{AssignmentChanges, ListChanges};
use super::{
    Assignment, assigned_networks, assigned_service, assignment, configs, network_ids, nodes,
    secrets,
};
use super::{managers, set_releases, settings, tasks};
use crate::table::{Affected, Key};
use crate::{NodeId, State};

/// The assignment that a worker has got. An update costs only what has changed in the state since
/// then.
#[derive(Debug)]
pub(crate) struct SentAssignment {
    assignment: Assignment,
    /// The last entry of the log that it takes into account.
    index: u64,
    versions: Versions,
}

/// The versions of the tables whose changes [`RecentChanges`](crate::recent_changes::RecentChanges)
/// does not contain.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Versions {
    nodes: u64,
    networks: u64,
    containers: u64,
    secrets: u64,
    configs: u64,
}

impl SentAssignment {
    /// The first assignment of a session; `None` if the node does not exist.
    pub(crate) fn new(state: &State, node: NodeId) -> Option<Self> {
        let assignment = assignment(state, node)?;
        Some(Self {
            assignment,
            index: state.index,
            versions: Versions::of(state),
        })
    }

    pub(crate) const fn assignment(&self) -> &Assignment {
        &self.assignment
    }

    /// Updates the assignment and returns the changes; `None` if the node does not exist any more.
    ///
    /// Released addresses change often and are not urgent. Their changes are left out unless
    /// `with_releases`.
    pub(crate) fn update(
        &mut self,
        state: &State,
        with_releases: bool,
    ) -> Option<AssignmentChanges> {
        let node = self.assignment.node;
        let versions = Versions::of(state);
        let before = std::mem::replace(&mut self.versions, versions);
        let affected = state.recent_changes.after(self.index);
        self.index = state.index;
        let mut changes = AssignmentChanges::default();

        let mut next = settings(state, node)?;
        let current = &mut self.assignment;
        next.managers = if before.nodes == versions.nodes {
            current.managers.clone()
        } else {
            managers(state)
        };
        if with_releases {
            set_releases(&mut next, state);
        } else {
            next.quarantined.clone_from(&current.quarantined);
            next.detached_networks
                .clone_from(&current.detached_networks);
            next.release_seq = current.release_seq;
        }
        let mut previous = std::mem::replace(current, next.clone());
        current.take_lists(&mut previous);
        changes.settings = (previous != next).then(|| Box::new(next));

        if before.nodes != versions.nodes {
            changes.nodes = ListChanges::replace(&mut current.nodes, nodes(state));
        }
        let networks_before = network_ids(state, current);
        if before.containers != versions.containers {
            let containers = state.containers.find(&Key::Node(node)).cloned().collect();
            changes.containers = ListChanges::replace(&mut current.containers, containers);
        }
        let own_tasks_changed = affected
            .as_ref()
            .is_none_or(|affected| concerns_tasks(current, affected));
        if own_tasks_changed {
            changes.tasks = ListChanges::replace(&mut current.tasks, tasks(state, node));
        }
        if own_tasks_changed || before.secrets != versions.secrets {
            changes.secrets =
                ListChanges::replace(&mut current.secrets, secrets(state, &current.tasks));
        }
        if own_tasks_changed || before.configs != versions.configs {
            changes.configs =
                ListChanges::replace(&mut current.configs, configs(state, &current.tasks));
        }
        let networks = network_ids(state, current);
        if networks != networks_before || before.networks != versions.networks {
            changes.networks =
                ListChanges::replace(&mut current.networks, assigned_networks(state, &networks));
        }
        match affected {
            Some(affected) if networks == networks_before => {
                let services: BTreeSet<_> = affected
                    .iter()
                    .filter_map(|affected| affected.service)
                    .collect();
                for id in services {
                    let next = assigned_service(state, id, &networks);
                    changes.services.compare_item(&current.services, id, next);
                }
                changes.services.clone().apply(&mut current.services);
            }
            _ => {
                changes.services =
                    ListChanges::replace(&mut current.services, super::services(state, &networks));
            }
        }
        Some(changes)
    }
}

impl Versions {
    fn of(state: &State) -> Self {
        Self {
            nodes: state.nodes.version(),
            networks: state.networks.version(),
            containers: state.containers.version(),
            secrets: state.secrets.version(),
            configs: state.configs.version(),
        }
    }
}

/// Whether changes concern the tasks of the node, or their services.
fn concerns_tasks(current: &Assignment, affected: &BTreeSet<Affected>) -> bool {
    let services: BTreeSet<_> = current
        .tasks
        .iter()
        .map(|assigned| assigned.task.service_id)
        .collect();
    affected.iter().any(|affected| {
        affected.node == Some(current.node)
            || affected.service.is_some_and(|id| services.contains(&id))
    })
}
