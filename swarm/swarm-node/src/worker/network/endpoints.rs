//! Endpoint records: how nodes publish the phases of their tasks and attachments in the gossip
//! tables of each network.
//!
//! Records are keyed by workload id. Addresses, names and ports come from the managers, and a record is
//! accepted only from the node that they assigned the workload to in that network, so a node cannot hijack
//! another's traffic. The value carries the few details that only the owner knows; see [`Discovery`].
//!
//! Gossip's `stale` flag is ignored, because workloads keep running without their daemon. [`AbsentMembers`]
//! decides which nodes have failed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use overlay_dataplane::{Endpoint, Phase, State};
use overlay_gossip::{NodeName, Record, RecordChange, TableDiff, tokio::Agent};
use serde::{Deserialize, Serialize};
use swarm_state::{
    AssignedNetwork, AssignedNode, AssignedService, Assignment, ListChanges, NetworkId, NodeId,
    ServiceId, TaskId,
    object::{AttachmentGrant, NetworkAttachment, Task},
    spec::EndpointMode,
    worker::{AbsentMembers, EndpointPhase},
};

use super::{describe, discovery::Discovery};
use crate::gossip;

/// A local or remote endpoint, in the form that is saved across restarts.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(in crate::worker) struct SavedEndpoint {
    pub(in crate::worker) node: NodeId,
    pub(in crate::worker) workload: TaskId,
    pub(in crate::worker) network: NetworkId,
    pub(in crate::worker) is_ready: bool,
    pub(in crate::worker) discovery: Discovery,
}

/// Publishes the phase of a local task in some of its networks.
pub(in crate::worker) fn publish_endpoints(
    agent: &Agent,
    task: TaskId,
    networks: &[NetworkId],
    phase: EndpointPhase,
    container: Option<&str>,
) {
    let discoverable = Discovery::of_container(container);

    // Gossip has no phase for "in DNS but not serving", so the record's value carries that distinction.
    let (phase, discovery) = match phase {
        EndpointPhase::Starting => (overlay_gossip::Phase::Starting, Discovery::Hidden),
        EndpointPhase::Discoverable => (overlay_gossip::Phase::Starting, discoverable),
        EndpointPhase::Ready => (overlay_gossip::Phase::Ready, discoverable),
        EndpointPhase::Draining => (overlay_gossip::Phase::Draining, Discovery::Hidden),
        EndpointPhase::Gone => (overlay_gossip::Phase::Gone, Discovery::Hidden),
    };
    publish_record(agent, task, networks, phase, discovery);
}

/// Publishes that a member stays in DNS but receives no connections. A record that has been ready cannot go
/// back to `Starting`, so this is encoded as draining but discoverable.
pub(in crate::worker) fn publish_held_back(agent: &Agent, member: TaskId, networks: &[NetworkId]) {
    let phase = overlay_gossip::Phase::Draining;
    let discovery = Discovery::of_container(None);
    publish_record(agent, member, networks, phase, discovery);
}

fn publish_record(
    agent: &Agent,
    task: TaskId,
    networks: &[NetworkId],
    phase: overlay_gossip::Phase,
    discovery: Discovery,
) {
    for network in networks {
        if let Ok(network) = overlay_gossip::NetworkId::new(network.as_str()) {
            gossip::publish(
                agent,
                network,
                TABLE,
                task.as_str(),
                phase,
                discovery.to_bytes(),
            );
        }
    }
}

/// An incremental join of the gossip records with the workloads in the assignment.
#[derive(Debug, Default)]
pub(super) struct EndpointIndex {
    workloads: BTreeMap<TaskId, Assigned>,
    /// The services in DNS round-robin mode.
    round_robin: BTreeSet<ServiceId>,
    /// The known records of each network.
    pub(super) tables: BTreeMap<NetworkId, TableDiff>,
    /// The networks whose tables are new, and so have to be read even if gossip reports no change.
    unread: BTreeSet<NetworkId>,
    /// See [`Agent::changed_networks`].
    cursor: u64,
    /// All known endpoints of assigned workloads.
    pub(super) to_save: BTreeMap<(TaskId, NetworkId), SavedEndpoint>,
    /// Endpoints saved by the previous daemon that no live record has replaced yet.
    saved: BTreeMap<(TaskId, NetworkId), SavedEndpoint>,
    pub(super) absent: AbsentMembers,
    /// The ingress network, if it has keys.
    encrypted_ingress: Option<NetworkId>,
}

/// A workload of any node in the assignment.
#[derive(Debug)]
enum Assigned {
    /// The task's service and its index in that service's task list.
    Task(Arc<AssignedService>, usize),
    Attachment(Arc<AttachmentGrant>),
}

impl EndpointIndex {
    /// Drops the tables of removed networks and starts tracking new ones.
    pub(super) fn update_networks(
        &mut self,
        changes: &ListChanges<NetworkId, Arc<AssignedNetwork>>,
    ) {
        for id in &changes.removed {
            self.encrypted_ingress.take_if(|ingress| ingress == id);
            self.unread.remove(id);
            if let Some(table) = self.tables.remove(id) {
                for saved in table.records().iter().filter_map(to_saved) {
                    self.refresh_to_save(saved.workload, *id);
                }
            }
        }

        for network in &changes.changed {
            if network.ingress {
                self.encrypted_ingress = network.keyring.is_some().then_some(network.id);
            }
            if !self.tables.contains_key(&network.id)
                && let Ok(id) = overlay_gossip::NetworkId::new(network.id.as_str())
            {
                self.tables.insert(network.id, TableDiff::new(&id, TABLE));
                self.unread.insert(network.id);
            }
        }
    }

    /// Updates the services and attachments that have changed since the `former` assignment, along with their
    /// endpoints.
    pub(super) fn set_members(
        &mut self,
        state: &mut State,
        former: Option<&Assignment>,
        assignment: &Assignment,
    ) {
        let former_services = former.map_or(&[][..], |former| &former.services);
        let former_attachments = former.map_or(&[][..], |former| &former.attachments);
        let added_services = not_in(&assignment.services, former_services, |service| service.id);
        let former_round_robin = self.round_robin.clone();

        // Apply removals first, because a new workload may reuse an old one's address.
        for attachment in not_in(former_attachments, &assignment.attachments, |attachment| {
            attachment.id
        }) {
            self.remove(state, attachment.id);
        }

        // A service that has merely changed appears here as well. Its tasks are removed now and added again
        // below.
        for service in not_in(former_services, &assignment.services, |service| service.id) {
            self.round_robin.remove(&service.id);
            for task in &service.tasks {
                self.remove(state, task.id);
            }
            if assignment.service(service.id).is_none() {
                state.remove_service(service.id.as_str());
            }
        }

        for service in added_services {
            let mut described = describe::service(service);

            // The managers may no longer know the stack, whose permissions the stopping tasks still need.
            if service.is_removed
                && let Some((_, known)) = state
                    .services()
                    .find(|(id, _)| id.as_str() == service.id.as_str())
            {
                described.stack.clone_from(&known.stack);
            }

            state.set_service(service.id.as_str(), described);
            if service.mode == EndpointMode::Dnsrr {
                self.round_robin.insert(service.id);
            }
            for (position, task) in service.tasks.iter().enumerate() {
                self.insert(
                    state,
                    task.id,
                    Assigned::Task(Arc::clone(service), position),
                );
            }
        }

        for attachment in not_in(&assignment.attachments, former_attachments, |attachment| {
            attachment.id
        }) {
            self.insert(
                state,
                attachment.id,
                Assigned::Attachment(Arc::clone(attachment)),
            );
        }

        // A change of endpoint mode also affects members that have not changed themselves.
        let has_affected_members = self
            .round_robin
            .symmetric_difference(&former_round_robin)
            .any(|id| {
                assignment
                    .attachments
                    .iter()
                    .any(|attachment| attachment.service_id == Some(*id))
            });
        if has_affected_members {
            self.apply_all(state);
        }
    }

    fn remove(&mut self, state: &mut State, id: TaskId) {
        let Some(assigned) = self.workloads.remove(&id) else {
            return;
        };

        for network in assigned.networks() {
            state.remove_endpoint(id.as_str(), network.network_id.as_str());
            self.to_save.remove(&(id, network.network_id));
        }
    }

    /// Adds a workload, applying any of its records that arrived ahead of the assignment.
    fn insert(&mut self, state: &mut State, id: TaskId, assigned: Assigned) {
        let owner = assigned
            .node()
            .and_then(|node| NodeName::new(node.as_str()).ok());
        let networks: Vec<NetworkId> = assigned
            .networks()
            .map(|interface| interface.network_id)
            .collect();
        self.workloads.insert(id, assigned);

        for network in networks {
            if let Some(owner) = &owner
                && let Some(table) = self.tables.get(&network)
                && let Some(record) = table.records().get(owner, id.as_str())
            {
                self.apply_record(state, record);
            } else if let Some(record) = self.saved.get(&(id, network)).and_then(to_record) {
                self.apply_record(state, &record);
            }
            self.refresh_to_save(id, network);
        }
    }

    /// Applies the previous daemon's endpoints as though they were gossip records.
    pub(super) fn set_saved(&mut self, state: &mut State, saved: Vec<SavedEndpoint>) {
        let by_key = saved
            .into_iter()
            .map(|endpoint| ((endpoint.workload, endpoint.network), endpoint));
        self.saved = by_key.collect();
        for (id, network) in Vec::from_iter(self.saved.keys().copied()) {
            self.refresh_to_save(id, network);
        }
        self.apply_all(state);
    }

    /// Forgets the saved endpoints of these nodes. Returns the changes to apply.
    pub(super) fn take_saved(&mut self, nodes: &BTreeSet<NodeId>) -> Vec<RecordChange> {
        let mut removals = Vec::new();
        self.saved.retain(|_, saved| {
            let is_outdated = nodes.contains(&saved.node);
            if is_outdated {
                removals.extend(to_record(saved).map(Arc::new).map(RecordChange::Removed));
            }
            !is_outdated && self.workloads.contains_key(&saved.workload)
        });
        removals
    }

    pub(super) fn has_saved(&self) -> bool {
        !self.saved.is_empty()
    }

    fn refresh_to_save(&mut self, id: TaskId, network: NetworkId) {
        match self.known_endpoint(id, network) {
            Some(endpoint) => self.to_save.insert((id, network), endpoint),
            None => self.to_save.remove(&(id, network)),
        };
    }

    /// The endpoint of an assigned workload, from its node's record or else from the previous daemon.
    fn known_endpoint(&self, id: TaskId, network: NetworkId) -> Option<SavedEndpoint> {
        let assigned = self.workloads.get(&id)?;
        assigned
            .networks()
            .find(|interface| interface.network_id == network)?;
        let node = assigned.node()?;

        let owner = NodeName::new(node.as_str()).ok()?;
        if let Some(table) = self.tables.get(&network)
            && let Some(record) = table.records().get(&owner, id.as_str())
        {
            return to_saved(record);
        }

        let saved = self.saved.get(&(id, network));
        saved.filter(|saved| saved.node == node).copied()
    }

    /// Returns the workload's assigned networks, as far as this node takes part in them.
    pub(super) fn networks_of(&self, id: TaskId) -> Vec<NetworkId> {
        let networks = self
            .workloads
            .get(&id)
            .into_iter()
            .flat_map(Assigned::networks);
        networks.map(|interface| interface.network_id).collect()
    }

    /// Whether a node has published a record of this workload.
    pub(super) fn has_record(&self, network: NetworkId, owner: NodeId, id: TaskId) -> bool {
        let (Some(table), Ok(owner)) = (self.tables.get(&network), NodeName::new(owner.as_str()))
        else {
            return false;
        };
        table.records().get(&owner, id.as_str()).is_some()
    }

    /// Reads the records that have changed since the last call.
    pub(super) fn read(&mut self, agent: &Agent) -> Vec<RecordChange> {
        let mut networks = std::mem::take(&mut self.unread);
        match agent.changed_networks(&mut self.cursor) {
            Some(changed) => networks.extend(
                changed
                    .iter()
                    .filter_map(|network| network.as_str().parse::<NetworkId>().ok()),
            ),
            None => networks.extend(self.tables.keys()),
        }

        let mut changes = Vec::new();
        for network in networks {
            if let Some(table) = self.tables.get_mut(&network)
                && let Ok(network) = overlay_gossip::NetworkId::new(network.as_str())
            {
                changes.extend(table.update(agent.records(&network, TABLE)));
            }
        }
        changes
    }

    /// Applies changed records, ignoring any that don't match the assignment.
    pub(super) fn apply(&mut self, state: &mut State, changes: Vec<RecordChange>) {
        for change in changes {
            let (RecordChange::Added(record)
            | RecordChange::Changed { new: record, .. }
            | RecordChange::Removed(record)) = &change;
            let saved = to_saved(record);

            match change {
                RecordChange::Added(record) | RecordChange::Changed { new: record, .. } => {
                    tracing::debug!(id = %record.key, owner = %record.owner, phase = ?record.phase, "an endpoint has changed");
                    self.replace_saved(&record);
                    self.apply_record(state, &record);
                }
                RecordChange::Removed(record) => {
                    // Check the owner of a removal too, or a node could delete another's endpoint by
                    // withdrawing a record with the same key.
                    if self.endpoint(&record).is_some() {
                        tracing::debug!(id = %record.key, owner = %record.owner, "an endpoint is gone");
                        state.remove_endpoint(record.key.as_str(), record.network.as_str());
                    }
                }
            }

            if let Some(saved) = saved {
                self.refresh_to_save(saved.workload, saved.network);
            }
        }
    }

    /// Reapplies the records of nodes that have gone out of rotation or come back.
    pub(super) fn set_absent_members(&mut self, state: &mut State, absent: &AbsentMembers) {
        let former = std::mem::replace(&mut self.absent, absent.clone());

        self.apply_of_owners(state, |owner| {
            former.gets_traffic(owner) != absent.gets_traffic(owner)
                || former.without_daemon.contains(&owner) != absent.without_daemon.contains(&owner)
                || former.gone.contains(&owner) != absent.gone.contains(&owner)
        });
    }

    /// Applies the records of the nodes that are new or have changed. Both lists are sorted by id.
    pub(super) fn apply_of_changed_nodes(
        &self,
        state: &mut State,
        former: &[AssignedNode],
        present: &[AssignedNode],
    ) {
        let mut changed = BTreeSet::new();
        for node in present {
            let position = former.binary_search_by_key(&node.id, |known| known.id);
            let is_unchanged = position.is_ok_and(|at| former.get(at) == Some(node));
            if !is_unchanged {
                changed.insert(node.id);
            }
        }

        if !changed.is_empty() {
            self.apply_of_owners(state, |owner| changed.contains(&owner));
        }
    }

    /// Applies all known records again.
    fn apply_all(&self, state: &mut State) {
        self.apply_of_owners(state, |_| true);
    }

    fn apply_of_owners(&self, state: &mut State, is_selected: impl Fn(NodeId) -> bool) {
        let saved: Vec<Record> = self.saved.values().filter_map(to_record).collect();
        let records = self
            .tables
            .values()
            .flat_map(|table| table.records().iter());

        for record in saved.iter().chain(records) {
            if record.owner.as_str().parse().is_ok_and(&is_selected) {
                self.apply_record(state, record);
            }
        }
    }

    /// Forgets the saved endpoint that a live record supersedes. Only a record from the same node does.
    fn replace_saved(&mut self, record: &Record) {
        let Some(new) = to_saved(record) else {
            return;
        };

        let key = (new.workload, new.network);
        if self
            .saved
            .get(&key)
            .is_some_and(|saved| saved.node == new.node)
        {
            self.saved.remove(&key);
        }
    }

    fn apply_record(&self, state: &mut State, record: &Record) {
        let Some(endpoint) = self.endpoint(record) else {
            return;
        };

        if let Err(error) = state.set_endpoint(record.key.as_str(), endpoint) {
            tracing::debug!(task = record.key, %error, "the data plane rejected an endpoint");
        }
    }

    /// `None` if the managers did not assign such a workload in this network to the record's owner.
    pub(super) fn endpoint(&self, record: &Record) -> Option<Endpoint> {
        let assigned = self.workloads.get(&record.key.parse().ok()?)?;
        let node = assigned.node()?;
        if node.as_str() != record.owner.as_str() {
            return None;
        }

        let network = assigned
            .networks()
            .find(|interface| interface.network_id.as_str() == record.network.as_str())?;

        let mut endpoint = Endpoint::new(node.as_str(), describe::interface(network));
        endpoint.aliases.clone_from(&network.aliases);
        endpoint.phase = phase(record);
        assigned.complete(&mut endpoint, record);

        // Clients of a service in DNS round-robin mode connect to whatever its name resolves to, so a
        // member that does not listen keeps only its own names.
        if let Assigned::Attachment(member) = assigned
            && endpoint.phase == Phase::Discoverable
            && member
                .service_id
                .is_some_and(|id| self.round_robin.contains(&id))
        {
            endpoint.is_unlisted = true;
        }

        let short_id = Discovery::parse(&record.value).short_id();
        endpoint.hostnames.extend(short_id);

        // Mark a failed node's endpoint as gone rather than removing it. It keeps its FDB entry that way, in
        // case it is still running and has open connections.
        if self.absent.gone.contains(&node) {
            endpoint.phase = Phase::Gone;
        }

        // An encrypted routing mesh reaches a workload only through the daemon of its node.
        let lacks_daemon = self.encrypted_ingress == Some(network.network_id)
            && self.absent.without_daemon.contains(&node);
        endpoint.is_suspected = lacks_daemon || !self.absent.gets_traffic(node);
        Some(endpoint)
    }
}

impl Assigned {
    fn node(&self) -> Option<NodeId> {
        match self {
            Self::Task(service, position) => Some(service.tasks.get(*position)?.node),
            Self::Attachment(attachment) => Some(attachment.node_id),
        }
    }

    fn networks(&self) -> Box<dyn Iterator<Item = &NetworkAttachment> + '_> {
        match self {
            Self::Task(service, position) => {
                let task = service.tasks.get(*position);
                Box::new(task.into_iter().flat_map(|task| &task.networks))
            }
            Self::Attachment(attachment) => Box::new(attachment.networks()),
        }
    }

    /// Fills in the fields that differ between tasks and attachments.
    fn complete(&self, endpoint: &mut Endpoint, record: &Record) {
        match self {
            Self::Task(service, position) => {
                let task = service.tasks.get(*position);
                endpoint.name = task.map(|task| task.container_name.clone());
                endpoint.hostnames.extend(task.map(|task| {
                    let specified = task.hostname.clone();
                    specified.unwrap_or_else(|| Task::default_hostname(task.id))
                }));
                endpoint.service = Some(service.id.as_str().into());

                // A new service may take the name before this task's node has heard of the removal.
                // Saved records, which are stale, do not tell a draining task from a starting one.
                let has_started = matches!(endpoint.phase, Phase::Discoverable | Phase::Ready)
                    || (endpoint.phase == Phase::Starting && record.stale);
                if service.is_removed && has_started {
                    endpoint.phase = Phase::Draining;
                }
            }
            Self::Attachment(attachment) => {
                // The managers list the attachment's name as an alias, unless it clashes with a service.
                let position = endpoint
                    .aliases
                    .iter()
                    .position(|alias| *alias == attachment.name);
                endpoint.name = position.map(|at| endpoint.aliases.remove(at));
                endpoint.service = attachment.service_id.map(|id| id.as_str().into());
                endpoint.is_for_host = attachment.is_for_host();

                // A draining task is still used for published ports as a last resort. A drained attachment
                // must receive nothing at all, so map it to a phase that never serves.
                if endpoint.phase == Phase::Draining {
                    endpoint.phase = Phase::Starting;
                }
            }
        }
    }
}

fn to_saved(record: &Record) -> Option<SavedEndpoint> {
    Some(SavedEndpoint {
        node: record.owner.as_str().parse().ok()?,
        workload: record.key.parse().ok()?,
        network: record.network.as_str().parse().ok()?,
        is_ready: record.phase == overlay_gossip::Phase::Ready,
        discovery: Discovery::parse(&record.value),
    })
}

fn to_record(saved: &SavedEndpoint) -> Option<Record> {
    let phase = if saved.is_ready {
        overlay_gossip::Phase::Ready
    } else {
        overlay_gossip::Phase::Starting
    };

    let mut record = Record::new(
        overlay_gossip::NetworkId::new(saved.network.as_str()).ok()?,
        TABLE,
        saved.workload.to_string(),
        NodeName::new(saved.node.as_str()).ok()?,
    );
    record.phase = phase;
    record.value = saved.discovery.to_bytes();
    record.stale = true;
    Some(record)
}

fn phase(record: &Record) -> Phase {
    match record.phase {
        overlay_gossip::Phase::Starting => match Discovery::parse(&record.value) {
            Discovery::Hidden => Phase::Starting,
            Discovery::Discoverable { .. } => Phase::Discoverable,
        },
        overlay_gossip::Phase::Ready => Phase::Ready,
        overlay_gossip::Phase::Draining => match Discovery::parse(&record.value) {
            Discovery::Hidden => Phase::Draining,
            Discovery::Discoverable { .. } => Phase::Discoverable,
        },
        overlay_gossip::Phase::Gone => Phase::Gone,
    }
}

/// Returns the items that are missing from `others` or differ there. Both lists must be sorted by id.
fn not_in<'a, T: Eq, I: Ord>(
    items: &'a [Arc<T>],
    others: &[Arc<T>],
    id: impl Fn(&T) -> I,
) -> Vec<&'a Arc<T>> {
    let mut others = others.iter().peekable();
    let mut missing = Vec::new();

    for item in items {
        // Unchanged items share an `Arc`, so a pointer comparison usually settles it.
        while others
            .peek()
            .is_some_and(|other| !Arc::ptr_eq(other, item) && id(other) < id(item))
        {
            others.next();
        }
        if others.next_if(|other| *other == item).is_none() {
            missing.push(item);
        }
    }
    missing
}

/// The gossip table that holds endpoint records.
pub(super) const TABLE: &str = "endpoints";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::samples::binary_gossip;

    #[test]
    fn the_records_of_version_0_3_keep_their_meaning() {
        assert_records_keep_their_meaning("0.3");
    }

    #[test]
    fn the_records_of_version_0_4_keep_their_meaning() {
        assert_records_keep_their_meaning("0.4");
    }

    fn assert_records_keep_their_meaning(version: &str) {
        let meanings = [
            Discovery::Hidden,
            Discovery::of_container(None),
            Discovery::of_container(Some("3f4e8a1b09cd77")),
        ];
        let samples = binary_gossip(version, TABLE);
        assert_eq!(samples, meanings.map(Discovery::to_bytes));

        for (sample, meaning) in samples.iter().zip(meanings) {
            assert_eq!(Discovery::parse(sample), meaning);
        }
    }
}
