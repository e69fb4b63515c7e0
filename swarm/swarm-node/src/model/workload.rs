//! The workloads of all nodes.

use std::{collections::BTreeMap, net::IpAddr};

use ipnet::IpNet;
use overlay_dataplane::Phase;
use serde::{Deserialize, Serialize};
use swarm_state::{Assignment, NetworkId, State, TaskId, object};

use super::Id;

/// An attachment or task on any node, in one network. A workload in two networks is listed twice.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
#[non_exhaustive]
pub struct Workload {
    /// The id of the attachment or task.
    pub id: Id,
    /// The workload's DNS name.
    pub name: String,
    /// The attachment's owner, or `None` for a task.
    pub owner: Option<String>,
    /// The node that the workload runs on.
    pub node: Id,
    /// The name of the network.
    pub network: String,
    /// One address for each IP version of the network.
    pub addresses: Vec<IpAddr>,
    /// The name of the service that the workload is a member of.
    pub service: Option<String>,
    /// Whether the workload should get new connections: it is ready, and its node is not down.
    ///
    /// In a network that this node has [exposed](crate::Node::expose) or has workloads in, this follows the
    /// node's own load balancer, so it is also false while this node cannot reach the workload's host and
    /// the service has other members to use. Elsewhere it is the managers' view, which lags by a moment and takes a
    /// new attachment for ready until its node has reported.
    pub is_ready: bool,
}

impl Workload {
    /// Returns the workloads in all networks that accept attachments, ordered by network and name.
    pub(crate) fn all_in(state: &State) -> Vec<Self> {
        let mut all: Vec<Self> = state
            .attachments()
            .values()
            .filter(|attachment| !attachment.is_for_host())
            .filter_map(|attachment| {
                let network = attachable_name(state, &attachment.interface)?;
                let is_ready = state.member_obstacle(attachment).is_none();
                Some(Self::of_attachment(attachment, network, is_ready))
            })
            .collect();
        for task in state.tasks().values().filter(|task| !task.has_ended()) {
            all.extend(
                task.networks
                    .iter()
                    .filter_map(|interface| Self::of_task(state, task, interface)),
            );
        }

        all.sort_by(|a, b| (&a.network, &a.name).cmp(&(&b.network, &b.name)));
        all
    }

    /// Returns the workloads in those of a node's own networks that accept attachments.
    pub(crate) fn all_assigned(
        assignment: &Assignment,
        plane: &overlay_dataplane::State,
    ) -> Vec<Self> {
        let names: BTreeMap<_, _> = assignment
            .networks
            .iter()
            .filter(|network| network.attachable && !network.ingress)
            .map(|network| (network.id, network.name.as_str()))
            .collect();

        let mut all = Vec::new();
        for grant in &assignment.attachments {
            // Without a leader, a workload restarts on its reservation, and only gossip tells us so. One on a
            // spare address has no name or service until a leader has confirmed them.
            let phase = phase(plane, grant.id, &grant.interface);
            let has_restarted = phase != Phase::Gone && !grant.name.is_empty();
            if (grant.is_active() || has_restarted)
                && !grant.is_for_host()
                && let Some(&network) = names.get(&grant.interface.network_id)
            {
                let is_ready = is_in_rotation(plane, grant.id, grant.interface.network_id);
                all.push(Self::of_attachment(grant, network.to_owned(), is_ready));
            }
        }

        for service in &assignment.services {
            for task in &service.tasks {
                all.extend(task.networks.iter().filter_map(|interface| {
                    Some(Self {
                        network: names.get(&interface.network_id)?.to_string(),
                        id: Id(task.id.into()),
                        name: task.container_name.clone(),
                        owner: None,
                        node: Id(task.node.into()),
                        addresses: interface.addresses.iter().map(IpNet::addr).collect(),
                        service: (!service.is_removed).then(|| service.name.clone()),
                        is_ready: is_in_rotation(plane, task.id, interface.network_id),
                    })
                }));
            }
        }
        all
    }

    /// Takes the readiness from this node's load balancer.
    pub(crate) fn refresh_readiness(
        &mut self,
        plane: &overlay_dataplane::State,
        network: NetworkId,
    ) {
        self.is_ready = is_in_rotation(plane, TaskId::new(self.id.0), network);
    }

    fn of_attachment(
        attachment: &object::AttachmentGrant,
        network: String,
        is_ready: bool,
    ) -> Self {
        Self {
            network,
            id: Id(attachment.id.into()),
            name: attachment.name.clone(),
            owner: Some(attachment.owner.clone()),
            node: Id(attachment.node_id.into()),
            addresses: attachment
                .interface
                .addresses
                .iter()
                .map(IpNet::addr)
                .collect(),
            service: attachment.service_id.and(attachment.service_name.clone()),
            is_ready,
        }
    }

    fn of_task(
        state: &State,
        task: &object::Task,
        interface: &object::NetworkAttachment,
    ) -> Option<Self> {
        let node = state.node(task.node_id?)?;
        Some(Self {
            network: attachable_name(state, interface)?,
            id: Id(task.id.into()),
            name: task.container_name(),
            owner: None,
            node: Id(node.id.into()),
            addresses: interface.addresses.iter().map(IpNet::addr).collect(),
            service: state
                .service(task.service_id)
                .map(|service| service.spec.name.clone()),
            is_ready: [task.status.state, task.desired_state] == [object::TaskState::Running; 2]
                && node.may_be_running(),
        })
    }
}

/// Workers may only learn about the networks that they could enter anyway.
fn attachable_name(state: &State, interface: &object::NetworkAttachment) -> Option<String> {
    let network = state.network(interface.network_id)?;
    (network.spec.attachable && !network.is_ingress()).then(|| network.spec.name.clone())
}

fn phase(
    plane: &overlay_dataplane::State,
    id: TaskId,
    interface: &object::NetworkAttachment,
) -> Phase {
    let endpoint = plane.endpoint(id.as_str(), interface.network_id.as_str());
    endpoint.map_or(Phase::Gone, |endpoint| endpoint.phase)
}

/// Whether the load balancer uses the workload. It avoids a silent host, except for the last members of a service.
fn is_in_rotation(plane: &overlay_dataplane::State, id: TaskId, network: NetworkId) -> bool {
    let endpoint = plane.endpoint(id.as_str(), network.as_str());
    let Some(endpoint) = endpoint.filter(|endpoint| endpoint.phase == Phase::Ready) else {
        return false;
    };
    if !endpoint.is_suspected {
        return true;
    }

    endpoint.service.is_some()
        && !plane.endpoints().any(|(_, other)| {
            other.service == endpoint.service && other.phase == Phase::Ready && !other.is_suspected
        })
}
