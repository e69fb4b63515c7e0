//! Decides whether a node can take an assignment from managers whose state may be older than its own.
//!
//! An assignment ends every workload that it does not list, so after a restore it would end those that are
//! newer than the backup. A returning node therefore first reports what it runs. The managers do not have to
//! trust that report: its attachments are checked like any other request, and its tasks can only put the node
//! itself on [hold](crate::object::Hold).

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::object::{Node, TaskState, TaskStatus};
use crate::table::Key;
use crate::{Assignment, AttachRequest, NodeId, Operation, RequestError, ServiceId, State, TaskId};

/// What a node runs.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct RunningWorkloads {
    /// The names of its tasks' services.
    pub services: BTreeMap<ServiceId, String>,
    /// Its attachments, with the addresses that they use.
    pub attachments: Vec<AttachRequest>,
    /// The subnets of their networks, for the operator who has to create one again.
    pub subnets: BTreeMap<String, Vec<IpNet>>,
}

impl RunningWorkloads {
    /// Describes a node by its last assignment, its tasks' latest statuses and its running attachments.
    pub fn new(
        assignment: &Assignment,
        statuses: &BTreeMap<TaskId, TaskStatus>,
        attachments: Vec<AttachRequest>,
    ) -> Self {
        let mut running = Self::default();
        for assigned in &assignment.tasks {
            let task = &assigned.task;
            let state = statuses.get(&task.id).unwrap_or(&task.status).state;
            if task.should_run() && (TaskState::Starting..=TaskState::Running).contains(&state) {
                running
                    .services
                    .insert(task.service_id, assigned.service_name.clone());
            }
        }

        // Networks and services go by name, because they have new ids once they are created again.
        for request in attachments {
            if let Some(grant) = assignment.attachment(request.id)
                && let Some(network) = assignment
                    .networks
                    .iter()
                    .find(|network| network.id == grant.interface.network_id)
            {
                let subnets = network.subnets.iter().map(|subnet| subnet.net).collect();
                running.subnets.insert(network.name.clone(), subnets);
                running.attachments.push(AttachRequest {
                    network: network.name.clone(),
                    service: request
                        .service
                        .map(|term| grant.service_name.clone().unwrap_or(term)),
                    addresses: grant.interface.addresses.iter().map(IpNet::addr).collect(),
                    mac: Some(grant.interface.mac),
                    replaces: None,
                    ..request
                });
            }
        }
        running
    }

    /// The services whose tasks an assignment would stop, although no operator has decided that.
    pub fn unknown_services(&self, state: &State, node: &Node) -> Vec<&str> {
        if node.status.is_drained_to_return {
            return Vec::new();
        }

        self.services
            .iter()
            .filter(|(id, name)| state.service(**id).is_none() && !state.services.has_name(name))
            .filter(|(id, _)| !state.removed_services.contains_key(id))
            .map(|(_, name)| name.as_str())
            .collect()
    }

    /// Returns the operation that asks for one of the attachments again, or `None` if the state has it.
    ///
    /// # Errors
    ///
    /// The request is malformed, or its network or service is not available to this node.
    pub fn reattach(
        &self,
        state: &State,
        node: NodeId,
        request: &AttachRequest,
    ) -> Result<Option<Operation>, RequestError> {
        request.check()?;
        if state
            .attachments
            .get(&request.id)
            .is_some_and(|grant| grant.node_id == node && request.is_confirmed_by(grant))
        {
            return Ok(None);
        }

        // A request for an address that the node has reserved is accepted even if its service does not exist.
        // The workload would then lose that service's policy, so check the service here.
        let network = state.network_to_attach(node, request)?.id;
        if let Some(service) = &request.service {
            state.attachable_service(service)?;
        }

        // The restored state may list an earlier workload of this node with the same IP or MAC address, which
        // would block the request. The node cannot release it before it has a session, so detach it in the same
        // operation.
        let in_use: BTreeSet<TaskId> = self.attachments.iter().map(|running| running.id).collect();
        let predecessors = state
            .grants(&Key::Node(node))
            .filter(|grant| grant.interface.network_id == network && !in_use.contains(&grant.id))
            .filter(|grant| {
                request.mac == Some(grant.interface.mac)
                    || grant
                        .interface
                        .addresses
                        .iter()
                        .any(|held| request.addresses.contains(&held.addr()))
            });

        Ok(Some(Operation::UpdateAttachments {
            node,
            detach: predecessors.map(|grant| grant.id).collect(),
            attach: vec![request.clone()],
        }))
    }
}
