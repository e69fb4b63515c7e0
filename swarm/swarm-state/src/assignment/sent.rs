//! Tracks what a worker has been sent, in order to compute incremental updates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::build::{
    assigned_network, attachments, network_ids, networks_of_tasks, services, services_in,
    set_releases, settings, without_nodes,
};
use super::changes::{AssignmentChanges, ListChanges, address_changes};
use super::shared::SharedParts;
use super::tasks::{configs, secrets, tasks};
use super::types::Assignment;
use crate::apply::GrantsVersion;
use crate::object::AttachmentGrant;
use crate::table::{Affected, Key};
use crate::{
    AssignedNetwork, AssignedNode, AssignedService, ClusterVersion, NetworkId, NodeId, ServiceId,
    State, TaskId,
};

/// The assignment that a worker currently has. The cost of updating it is proportional to what has
/// changed in the state.
#[derive(Debug)]
pub(crate) struct SentAssignment {
    /// Everything except the node list, which sessions share.
    assignment: Assignment,
    nodes: Arc<[AssignedNode]>,
    /// The networks of the node.
    networks: BTreeSet<NetworkId>,
    /// Those of them that its tasks use.
    task_networks: BTreeSet<NetworkId>,
    /// The last log entry that the assignment reflects.
    index: u64,
    /// The last log entry that its released addresses reflect.
    releases_index: u64,
    versions: Versions,
}

/// The versions of the tables whose changes [`RecentChanges`](crate::recent_changes::RecentChanges)
/// does not contain.
#[derive(Clone, Copy, Debug)]
struct Versions {
    nodes: u64,
    networks: u64,
    grants: GrantsVersion,
    secrets: u64,
    configs: u64,
}

/// The networks and grants that may differ between the assignment and the state.
struct Candidates {
    networks: BTreeSet<NetworkId>,
    grants: BTreeSet<TaskId>,
}

impl SentAssignment {
    /// The first assignment of a session; `None` if the node does not exist.
    pub(crate) fn new(state: &State, node: NodeId, shared: &mut SharedParts) -> Option<Self> {
        let assignment = without_nodes(state, node, shared)?;
        Some(Self {
            networks: network_ids(state, &assignment),
            task_networks: networks_of_tasks(&assignment),
            assignment,
            nodes: Arc::clone(&shared.nodes(state).all),
            index: state.index,
            versions: Versions::of(state),
            releases_index: state.index,
        })
    }

    pub(crate) fn to_assignment(&self) -> Assignment {
        Assignment {
            nodes: self.nodes.to_vec().into(),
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
        let has_node_changed = state
            .nodes
            .changed_since(before.nodes)
            .is_none_or(|mut changed| affected.is_none() || changed.any(|id| *id == node));
        self.replace_settings(state, next_settings, has_node_changed, &mut changes)?;

        let current = &mut self.assignment;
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

        let recent = affected.as_ref().and_then(|_| before.candidates(state));
        let mut candidates = recent.unwrap_or_else(|| self.all_candidates(state));
        if !changes.tasks.is_empty() {
            let next = networks_of_tasks(&self.assignment);
            candidates.networks.extend(&self.task_networks ^ &next);
            self.task_networks = next;
        }
        self.add_networks_of_own_grants(state, &mut candidates);

        // A node sees grants and services only within its own networks, so those of a network that it has
        // entered or left change too.
        let crossed = self.update_membership(state, &candidates.networks);
        for network in &crossed {
            let grants = state.grants(&Key::Network(*network));
            candidates.grants.extend(grants.map(|grant| grant.id));
        }

        changes.networks = self.update_networks(state, candidates.networks);
        changes.attachments = self.update_grants(state, candidates.grants);
        changes.services = if let Some(affected) = affected {
            let mut ids = services_in(state, &crossed);
            ids.extend(affected.iter().filter_map(|affected| affected.service));
            self.update_services(state, shared, ids)
        } else {
            let next = services(state, &self.networks, shared);
            ListChanges::replace(&mut self.assignment.services, next)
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

    /// Replaces everything except the lists, and adds the difference to `changes`. Returns `None` if the
    /// node no longer exists.
    fn replace_settings(
        &mut self,
        state: &State,
        mut next: Assignment,
        has_node_changed: bool,
        changes: &mut AssignmentChanges,
    ) -> Option<()> {
        let addresses = &state.node(next.node)?.attachments;
        let changed_addresses = if has_node_changed {
            address_changes(&self.assignment.addresses, addresses)
        } else {
            BTreeMap::new()
        };
        let has_new_addresses = !changed_addresses.is_empty();

        let mut previous = std::mem::replace(&mut self.assignment, next.clone());
        self.assignment.take_lists(&mut previous);
        self.assignment.addresses = std::mem::take(&mut previous.addresses);
        if has_new_addresses {
            self.assignment.addresses.clone_from(addresses);
        }

        // Neither side has its lists at this point, so this compares only the settings.
        let has_new_settings = previous != next;
        if !has_new_settings && !has_new_addresses {
            return Some(());
        }

        if state.has_reached(ClusterVersion::V0_4) {
            changes.addresses = Some(changed_addresses);
            changes.settings = has_new_settings.then(|| Box::new(next));
        } else {
            next.addresses.clone_from(addresses);
            changes.settings = Some(Box::new(next));
        }
        Some(())
    }

    /// Everything that the node has, or should have.
    fn all_candidates(&self, state: &State) -> Candidates {
        let networks = network_ids(state, &self.assignment);
        let next = attachments(state, &networks);
        let grants = self.assignment.attachments.iter().chain(&next);
        Candidates {
            grants: grants.map(|grant| grant.id).collect(),
            networks: &networks | &self.networks,
        }
    }

    /// A node enters a network with its first grant there, and leaves it with its last one.
    fn add_networks_of_own_grants(&self, state: &State, candidates: &mut Candidates) {
        for id in &candidates.grants {
            let former = self.assignment.attachment(*id).cloned();
            for grant in former.into_iter().chain(state.grant(*id)) {
                if grant.node_id == self.assignment.node {
                    candidates.networks.insert(grant.interface.network_id);
                }
            }
        }
    }

    /// Returns those of the `candidates` that the node has entered or left.
    fn update_membership(
        &mut self,
        state: &State,
        candidates: &BTreeSet<NetworkId>,
    ) -> BTreeSet<NetworkId> {
        let mut crossed = BTreeSet::new();
        for &id in candidates {
            let is_member = self.task_networks.contains(&id)
                || state.has_grants_in(self.assignment.node, id)
                || state.ingress().is_some_and(|ingress| ingress.id == id);
            let has_crossed = if is_member {
                self.networks.insert(id)
            } else {
                self.networks.remove(&id)
            };
            if has_crossed {
                crossed.insert(id);
            }
        }
        crossed
    }

    fn update_networks(
        &mut self,
        state: &State,
        ids: BTreeSet<NetworkId>,
    ) -> ListChanges<NetworkId, Arc<AssignedNetwork>> {
        ListChanges::refresh(&mut self.assignment.networks, ids, |id| {
            let network = state.network(id).filter(|_| self.networks.contains(&id));
            network.map(assigned_network)
        })
    }

    fn update_grants(
        &mut self,
        state: &State,
        ids: BTreeSet<TaskId>,
    ) -> ListChanges<TaskId, Arc<AttachmentGrant>> {
        ListChanges::refresh(&mut self.assignment.attachments, ids, |id| {
            state.grant(id).filter(|grant| {
                grant
                    .networks()
                    .any(|interface| self.networks.contains(&interface.network_id))
            })
        })
    }

    fn update_services(
        &mut self,
        state: &State,
        shared: &mut SharedParts,
        ids: BTreeSet<ServiceId>,
    ) -> ListChanges<ServiceId, Arc<AssignedService>> {
        ListChanges::refresh(&mut self.assignment.services, ids, |id| {
            shared.service(state, id, &self.networks)
        })
    }
}

impl Versions {
    fn of(state: &State) -> Self {
        Self {
            nodes: state.nodes.version(),
            networks: state.networks.version(),
            grants: state.grants_version(),
            secrets: state.secrets.version(),
            configs: state.configs.version(),
        }
    }

    /// What has changed since these versions, or `None` if the tables do not remember.
    fn candidates(self, state: &State) -> Option<Candidates> {
        let networks = state.networks.changed_since(self.networks)?;
        Some(Candidates {
            networks: networks.copied().collect(),
            grants: state.grants_changed_since(self.grants)?,
        })
    }
}

/// Whether changes concern the tasks of the node, or their services.
fn concerns_tasks(current: &Assignment, affected: &BTreeSet<Affected>) -> bool {
    if affected.is_empty() {
        return false;
    }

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
