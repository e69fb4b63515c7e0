//! Passes a new assignment to the data plane, describing only what has changed in it.

use std::{collections::BTreeSet, mem, sync::Arc};

use overlay_dataplane::State;
use swarm_io::is_new_failure;
use swarm_state::{AssignedNetwork, Assignment, ListChanges, NetworkId, TaskId};

use super::{Described, describe};
use crate::worker::config::WorkerConfig;

/// The differences between two assignments, as far as the data plane has to know them.
pub(super) struct Differences<'a> {
    former: Option<&'a Assignment>,
    present: &'a Assignment,
    networks: ListChanges<NetworkId, Arc<AssignedNetwork>>,
    /// The node's tasks, and the attachments of all nodes, that were added, changed or removed.
    workloads: BTreeSet<TaskId>,
    has_new_hosts: bool,
    has_new_services: bool,
}

impl<'a> Differences<'a> {
    pub(super) fn between(former: Option<&'a Assignment>, present: &'a Assignment) -> Self {
        let Some(before) = former else {
            return Self {
                former,
                present,
                networks: ListChanges::between(&[], &present.networks),
                workloads: BTreeSet::new(),
                has_new_hosts: true,
                has_new_services: true,
            };
        };

        let tasks = ListChanges::between(&before.tasks, &present.tasks);
        let attachments = ListChanges::between(&before.attachments, &present.attachments);
        Self {
            former,
            present,
            networks: ListChanges::between(&before.networks, &present.networks),
            workloads: tasks.ids().chain(attachments.ids()).collect(),
            has_new_hosts: before.nodes != present.nodes
                || before.managers != present.managers
                || before.data_path_port != present.data_path_port,
            has_new_services: before.services != present.services,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.networks.is_empty()
            && self.workloads.is_empty()
            && !self.has_new_hosts
            && !self.has_new_services
    }

    /// Whether workloads can be affected that have not changed themselves. A node enters and leaves a network
    /// together with its workloads there, except for the ingress network.
    fn concerns_all_workloads(&self) -> bool {
        let Some(former) = self.former else {
            return true;
        };

        self.networks
            .ids()
            .any(|id| match (former.network(id), self.present.network(id)) {
                (Some(network), None) | (None, Some(network)) => network.ingress,
                (Some(_), Some(_)) | (None, None) => true,
            })
    }
}

impl Described {
    pub(super) fn apply_update(
        &mut self,
        state: &mut State,
        update: &Differences<'_>,
        config: &WorkerConfig,
    ) {
        let assignment = update.present;

        // What a workload without addresses may reach depends on the networks that it was in, which may go too.
        let (lost, others) = self
            .workloads_to_describe(update)
            .into_iter()
            .partition(|id| {
                let local = self.workloads.get(id);
                local.is_some_and(|local| local.has_lost_addresses(*id, assignment))
            });
        self.describe_workloads(state, assignment, lost);

        // Endpoints and workloads refer to hosts and networks, so these come first.
        if update.has_new_hosts {
            self.profiles.set_nodes(assignment);
            describe::set_ports(state, assignment, config);
            self.has_new_profiles = true;
        }
        if update.has_new_hosts || !update.networks.is_empty() {
            self.apply_profiles(state, config);
        }
        self.update_networks(state, update);
        self.endpoints.set_members(state, update.former, assignment);

        // Records are ignored while their node has no address, so retry them for nodes that have changed.
        if update.has_new_hosts
            && let Some(former) = update.former
        {
            self.endpoints
                .apply_of_changed_nodes(state, &former.nodes, &assignment.nodes);
        }

        self.describe_workloads(state, assignment, others);
    }

    fn describe_workloads(&mut self, state: &mut State, assignment: &Assignment, ids: Vec<TaskId>) {
        for task in ids {
            let Some(local) = self.workloads.get(&task) else {
                continue;
            };

            let workload = local.describe(task, Some(assignment), state);
            if let Err(error) = state.set_workload(task.as_str(), workload) {
                if is_new_failure(task, &error) {
                    tracing::warn!(%task, %error, "the data plane rejected a workload");
                }
                self.rejected.insert(task);
            }
        }
    }

    /// May include workloads of other nodes.
    fn workloads_to_describe(&mut self, update: &Differences<'_>) -> BTreeSet<TaskId> {
        let mut ids = mem::take(&mut self.rejected);
        if update.concerns_all_workloads() {
            ids.extend(self.workloads.keys());
            return ids;
        }

        ids.extend(&update.workloads);
        if update.has_new_services {
            // An attachment that is not a member yet gets the policy of the service that it has asked to join.
            for (id, local) in &self.workloads {
                if let Some(settings) = &local.attachment
                    && settings.service.is_some()
                    && let Some(grant) = update.present.attachment(*id)
                    && grant.service_id.is_none()
                {
                    ids.insert(*id);
                }
            }
        }
        ids
    }

    fn update_networks(&mut self, state: &mut State, update: &Differences<'_>) {
        // Remove old networks first, because a new one may reuse a VNI.
        for id in &update.networks.removed {
            state.remove_network(id.as_str());
        }

        let mut ids = mem::take(&mut self.rejected_networks);
        ids.extend(update.networks.ids());
        for id in ids {
            if let Some(network) = update.present.network(id)
                && !describe::set_network(state, update.present.node, network)
            {
                self.rejected_networks.insert(id);
            }
        }

        self.endpoints.update_networks(&update.networks);
    }
}
