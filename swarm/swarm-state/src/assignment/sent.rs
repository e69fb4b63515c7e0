//! Tracks what a worker has been sent, in order to compute incremental updates.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::build::{
    assigned_networks, attachments, network_ids, services, set_releases, settings, without_nodes,
};
use super::changes::{AssignmentChanges, ListChanges};
use super::shared::SharedParts;
use super::tasks::{configs, secrets, tasks};
use super::types::Assignment;
use crate::table::Affected;
use crate::{AssignedNode, AssignedService, NetworkId, NodeId, ServiceId, State};

/// The assignment that a worker currently has. The cost of updating it is proportional to what has
/// changed in the state.
#[derive(Debug)]
pub(crate) struct SentAssignment {
    /// Everything except the node list, which sessions share.
    assignment: Assignment,
    nodes: Arc<[AssignedNode]>,
    /// The last log entry that the assignment reflects.
    index: u64,
    /// The last log entry that its released addresses reflect.
    releases_index: u64,
    versions: Versions,
}

/// The versions of the tables whose changes [`RecentChanges`](crate::recent_changes::RecentChanges)
/// does not contain.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Versions {
    networks: u64,
    attachments: u64,
    secrets: u64,
    configs: u64,
}

impl SentAssignment {
    /// The first assignment of a session; `None` if the node does not exist.
    pub(crate) fn new(state: &State, node: NodeId, shared: &mut SharedParts) -> Option<Self> {
        Some(Self {
            assignment: without_nodes(state, node, shared)?,
            nodes: Arc::clone(&shared.nodes(state).all),
            index: state.index,
            versions: Versions::of(state),
            releases_index: state.index,
        })
    }

    pub(crate) fn to_assignment(&self) -> Assignment {
        Assignment {
            nodes: self.nodes.to_vec(),
            ..self.assignment.clone()
        }
    }

    /// Brings everything except the node list up to date, and returns the changes. Returns `None` if
    /// the node no longer exists.
    ///
    /// Released addresses change often and are not urgent, so they are only included if `with_releases`
    /// is set.
    pub(crate) fn update(
        &mut self,
        state: &State,
        shared: &mut SharedParts,
        with_releases: bool,
    ) -> Option<AssignmentChanges> {
        // Nothing can have changed unless the log has advanced, either since the last update or, if releases
        // are requested, since they were last included.
        let with_releases = with_releases && self.releases_index != state.index;
        if with_releases {
            self.releases_index = state.index;
        } else if self.index == state.index {
            return Some(AssignmentChanges::default());
        }

        let node = self.assignment.node;
        let versions = Versions::of(state);
        let before = std::mem::replace(&mut self.versions, versions);

        // `None` means that the history does not go back far enough, so everything has to be compared.
        let affected = state.recent_changes.after(self.index);
        self.index = state.index;

        let mut changes = AssignmentChanges::default();
        let next_settings = self.next_settings(state, shared, with_releases)?;
        changes.settings = self.replace_settings(next_settings);

        let current = &mut self.assignment;

        let networks_before: BTreeSet<NetworkId> =
            current.networks.iter().map(|network| network.id).collect();
        let own_tasks_changed = affected
            .as_ref()
            .is_none_or(|affected| concerns_tasks(current, affected));
        if own_tasks_changed {
            changes.tasks = ListChanges::replace(&mut current.tasks, tasks(state, node));
        }

        // The remaining lists follow from the node's tasks and attachments.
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

        if networks != networks_before || before.attachments != versions.attachments {
            changes.attachments =
                ListChanges::replace(&mut current.attachments, attachments(state, &networks));
        }

        // A node sees each service only within its own networks, so if those change, any service can.
        changes.services = match affected {
            Some(affected) if networks == networks_before => {
                self.update_services(state, shared, &affected, &networks)
            }
            Some(_) | None => {
                ListChanges::replace(&mut current.services, services(state, &networks, shared))
            }
        };

        Some(changes)
    }

    /// Updates the list of nodes, which [`update`](Self::update) leaves alone, and returns its changes.
    pub(crate) fn update_nodes(
        &mut self,
        state: &State,
        shared: &mut SharedParts,
    ) -> ListChanges<NodeId, AssignedNode> {
        let next = &shared.nodes(state).all;
        if Arc::ptr_eq(&self.nodes, next) {
            return ListChanges::default();
        }

        let former = std::mem::replace(&mut self.nodes, Arc::clone(next));
        ListChanges::between(&former, next)
    }

    /// Computes everything except the lists. Returns `None` if the node no longer exists.
    fn next_settings(
        &self,
        state: &State,
        shared: &mut SharedParts,
        with_releases: bool,
    ) -> Option<Assignment> {
        let current = &self.assignment;
        let mut next = settings(state, current.node)?;
        let nodes = shared.nodes(state);
        next.managers.clone_from(&nodes.managers);

        if with_releases {
            set_releases(&mut next, state);
        } else {
            next.quarantined.clone_from(&current.quarantined);
            next.detached_networks
                .clone_from(&current.detached_networks);
            next.release_seq = current.release_seq;
        }

        Some(next)
    }

    /// Replaces everything except the lists. Returns the settings if they have changed.
    fn replace_settings(&mut self, next: Assignment) -> Option<Box<Assignment>> {
        let mut previous = std::mem::replace(&mut self.assignment, next.clone());
        self.assignment.take_lists(&mut previous);

        // Neither side has its lists at this point, so this compares only the settings.
        if previous == next {
            None
        } else {
            Some(Box::new(next))
        }
    }

    /// Updates only the affected services, and returns their changes.
    fn update_services(
        &mut self,
        state: &State,
        shared: &mut SharedParts,
        affected: &BTreeSet<Affected>,
        networks: &BTreeSet<NetworkId>,
    ) -> ListChanges<ServiceId, Arc<AssignedService>> {
        let ids: BTreeSet<ServiceId> = affected
            .iter()
            .filter_map(|affected| affected.service)
            .collect();

        let mut changes = ListChanges::default();
        for id in ids {
            let next = shared.service(state, id, networks);
            changes.compare_item(&self.assignment.services, id, next);
        }

        changes.clone().apply(&mut self.assignment.services);
        changes
    }
}

impl Versions {
    fn of(state: &State) -> Self {
        Self {
            networks: state.networks.version(),
            // Both versions only ever grow, so their sum changes whenever either does.
            attachments: state.attachments.version() + state.reservations.version(),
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
