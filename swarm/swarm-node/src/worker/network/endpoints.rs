//! Endpoint records: how nodes publish the phases of their tasks in the gossip tables of each
//! network.
//!
//! The key of a record is the task's id, and its value is empty: addresses, names and ports come
//! from the managers. A record counts only if they assigned this task in this network to the
//! record's owner, so no node can claim the traffic of others.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use overlay_dataplane::{Endpoint, Phase, State};
use overlay_gossip::{NodeName, Record, RecordChange, TableDiff, tokio::Agent};
use swarm_state::{AssignedService, Assignment, NetworkId, TaskId};

use super::describe;

/// Publishes the phase of a local task in some of its networks.
pub(in crate::worker) fn publish_endpoints(
    agent: &Agent,
    task: TaskId,
    networks: &[NetworkId],
    phase: overlay_gossip::Phase,
) {
    for network in networks {
        if let Ok(network) = overlay_gossip::NetworkId::new(network.as_str()) {
            agent.publish(network, TABLE, task.as_str(), phase, Bytes::new());
        }
    }
}

/// Joins the records of the gossip with the tasks of the assignment. Only what has changed in either
/// is applied.
#[derive(Debug, Default)]
pub(super) struct Endpoints {
    /// The service of each task in the assignment, and the task's position in it.
    tasks: BTreeMap<TaskId, (Arc<AssignedService>, usize)>,
    /// The known records of each network.
    pub(super) tables: BTreeMap<NetworkId, TableDiff>,
}

impl Endpoints {
    /// Forgets the records of former networks, and begins to read those of new ones.
    pub(super) fn set_networks(&mut self, assignment: &Assignment) {
        let networks = &assignment.networks;
        self.tables
            .retain(|id, _| networks.iter().any(|network| network.id == *id));

        for network in networks {
            if let Ok(id) = overlay_gossip::NetworkId::new(network.id.as_str()) {
                let new_table = || TableDiff::new(&id, TABLE);
                self.tables.entry(network.id).or_insert_with(new_table);
            }
        }
    }

    /// Describes the services that differ from the `former` ones again, with their endpoints.
    pub(super) fn set_services(
        &mut self,
        state: &mut State,
        former: &[Arc<AssignedService>],
        assignment: &Assignment,
    ) {
        let added = services_not_in(&assignment.services, former);

        for service in services_not_in(former, &assignment.services) {
            for task in &service.tasks {
                self.tasks.remove(&task.id);
                for attachment in &task.networks {
                    state.remove_endpoint(task.id.as_str(), attachment.network_id.as_str());
                }
            }

            if added.binary_search_by_key(&service.id, |it| it.id).is_err() {
                state.remove_service(service.id.as_str());
            }
        }

        for service in added {
            state.set_service(service.id.as_str(), describe::service(service));
            for (position, task) in service.tasks.iter().enumerate() {
                self.tasks.insert(task.id, (Arc::clone(service), position));
            }
            self.apply_records_of(state, service);
        }
    }

    /// Reads the records that have changed since the last call.
    pub(super) fn read(&mut self, agent: &Agent) -> Vec<RecordChange> {
        let mut changes = Vec::new();
        for (network, table) in &mut self.tables {
            if let Ok(network) = overlay_gossip::NetworkId::new(network.as_str()) {
                changes.extend(table.update(agent.records(&network, TABLE)));
            }
        }
        changes
    }

    /// Applies changed records. Ignores those that the managers do not confirm.
    pub(super) fn apply(&self, state: &mut State, changes: Vec<RecordChange>) {
        for change in changes {
            match change {
                RecordChange::Added(record) | RecordChange::Changed { new: record, .. } => {
                    self.apply_record(state, &record);
                }
                RecordChange::Removed(record) => {
                    if self.endpoint(&record).is_some() {
                        state.remove_endpoint(record.key.as_str(), record.network.as_str());
                    }
                }
            }
        }
    }

    /// Applies all known records again.
    pub(super) fn apply_all(&self, state: &mut State) {
        for table in self.tables.values() {
            for record in table.records().iter() {
                self.apply_record(state, record);
            }
        }
    }

    fn apply_records_of(&self, state: &mut State, service: &AssignedService) {
        for task in &service.tasks {
            let Ok(owner) = NodeName::new(task.node.as_str()) else {
                continue;
            };

            for attachment in &task.networks {
                if let Some(table) = self.tables.get(&attachment.network_id)
                    && let Some(record) = table.records().get(&owner, task.id.as_str())
                {
                    self.apply_record(state, record);
                }
            }
        }
    }

    fn apply_record(&self, state: &mut State, record: &Record) {
        let Some(endpoint) = self.endpoint(record) else {
            return;
        };

        if let Err(error) = state.set_endpoint(record.key.as_str(), endpoint) {
            tracing::debug!(task = record.key, %error, "the data plane refuses an endpoint");
        }
    }

    /// `None` if the managers did not assign such a task in this network to the record's owner.
    pub(super) fn endpoint(&self, record: &Record) -> Option<Endpoint> {
        let (service, position) = self.tasks.get(&record.key.parse().ok()?)?;
        let task = service.tasks.get(*position)?;
        if task.node.as_str() != record.owner.as_str() {
            return None;
        }

        let mut attachments = task.networks.iter();
        let attachment =
            attachments.find(|it| it.network_id.as_str() == record.network.as_str())?;

        let mut endpoint = Endpoint::new(task.node.as_str(), describe::interface(attachment))
            .member_of(service.id.as_str());
        endpoint.name = Some(task.container_name.clone());
        endpoint.aliases.clone_from(&attachment.aliases);
        endpoint.phase = phase(record);
        Some(endpoint)
    }
}

/// A task of a failed node gets no new connections. It keeps its FDB entry, because it may still
/// run and have connections.
const fn phase(record: &Record) -> Phase {
    if record.stale {
        return Phase::Gone;
    }

    match record.phase {
        overlay_gossip::Phase::Starting => Phase::Starting,
        overlay_gossip::Phase::Ready => Phase::Ready,
        overlay_gossip::Phase::Draining => Phase::Draining,
        overlay_gossip::Phase::Gone => Phase::Gone,
    }
}

/// The services that `others` lacks or has in another form. Both lists are sorted by id.
fn services_not_in<'a>(
    services: &'a [Arc<AssignedService>],
    others: &[Arc<AssignedService>],
) -> Vec<&'a Arc<AssignedService>> {
    let mut others = others.iter().peekable();
    let mut missing = Vec::new();

    for service in services {
        // Unchanged services share their memory, so they are recognised without reading them.
        while others
            .peek()
            .is_some_and(|it| !Arc::ptr_eq(it, service) && it.id < service.id)
        {
            others.next();
        }
        if others.next_if(|other| *other == service).is_none() {
            missing.push(service);
        }
    }
    missing
}

/// The name of the table.
const TABLE: &str = "endpoints";
