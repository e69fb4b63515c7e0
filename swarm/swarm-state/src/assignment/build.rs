//! Builds a complete assignment from the state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::CowList;
use super::nodes::nodes;
use super::shared::SharedParts;
use super::tasks::{configs, secrets, tasks};
use super::types::{AssignedNetwork, AssignedService, Assignment};
use crate::object::{AttachmentGrant, Network};
use crate::quarantine::PendingReleases;
use crate::spec::{Dispatcher, NodeRole};
use crate::table::Key;
use crate::{NetworkId, NodeId, ServiceId, State};

/// The assignment of a node; `None` if the node does not exist.
pub fn assignment(state: &State, node: NodeId) -> Option<Assignment> {
    let mut assignment = without_nodes(state, node, &mut SharedParts::default())?;
    assignment.nodes = nodes(state).into();
    Some(assignment)
}

pub(super) fn without_nodes(
    state: &State,
    node: NodeId,
    shared: &mut SharedParts,
) -> Option<Assignment> {
    let mut assignment = settings(state, node)?;
    set_releases(&mut assignment, state);
    assignment.addresses = state.node(node)?.attachments.clone();
    assignment.tasks = tasks(state, node).into();

    // A node gets only the networks, keys and secrets that its own tasks and attachments need.
    let networks = network_ids(state, &assignment);
    assignment.networks = assigned_networks(state, &networks);
    assignment.services = services(state, &networks, shared);
    assignment.attachments = attachments(state, &networks);
    assignment.secrets = secrets(state, &assignment.tasks).into();
    assignment.configs = configs(state, &assignment.tasks).into();

    let nodes = shared.nodes(state);
    assignment.managers.clone_from(&nodes.managers);
    Some(assignment)
}

/// Builds the assignment's scalar fields. The lists and addresses are left empty for the caller to fill in.
pub(super) fn settings(state: &State, node: NodeId) -> Option<Assignment> {
    let cluster = state.cluster()?;
    let target = state.node(node)?;
    let is_promoted = target.spec.role == NodeRole::Manager && target.manager.is_none();
    let heartbeat_period = cluster.spec.dispatcher.heartbeat_period.duration();

    Some(Assignment {
        node,
        desired_role: target.spec.role,
        role: target.role,
        availability: target.spec.availability,
        addresses: BTreeMap::new(),
        tasks: CowList::default(),
        attachments: Vec::new(),
        networks: Vec::new(),
        services: Vec::new(),
        secrets: CowList::default(),
        configs: CowList::default(),
        managers: Vec::new(),
        nodes: CowList::default(),
        trust_root: cluster.root_ca.certificate.clone(),
        certificate_issuer: cluster.root_ca.issuer().certificate.clone(),
        gossip_keys: cluster.gossip_keys.clone(),
        data_path_port: cluster.data_path_port,
        has_long_heartbeat: heartbeat_period > Dispatcher::DEFAULT_PERIOD.duration(),
        quarantined: Vec::new(),
        detached_networks: Vec::new(),
        release_seq: None,
        worker_at: is_promoted.then_some(target.meta.version),
        epoch: cluster.epoch,
        replaced_managers: cluster.replaced_managers.clone(),
        engine_networks: state.engine_networks.clone(),
    })
}

/// Sets the releases that the node has to acknowledge.
pub(super) fn set_releases(assignment: &mut Assignment, state: &State) {
    let pending = PendingReleases::of_node(state, assignment.node);
    assignment.quarantined = pending.addresses;
    assignment.detached_networks = pending.networks;
    assignment.release_seq = pending.release_seq;
}

/// The networks of the node: the ingress network, and those of its tasks and attachments.
pub(super) fn network_ids(state: &State, assignment: &Assignment) -> BTreeSet<NetworkId> {
    let mut ids = networks_of_tasks(assignment);
    if let Some(ingress) = state.ingress() {
        ids.insert(ingress.id);
    }
    for attachment in state.grants(&Key::Node(assignment.node)) {
        ids.insert(attachment.interface.network_id);
    }
    ids
}

pub(super) fn networks_of_tasks(assignment: &Assignment) -> BTreeSet<NetworkId> {
    assignment
        .tasks
        .iter()
        .flat_map(|assigned| &assigned.task.networks)
        .map(|attachment| attachment.network_id)
        .collect()
}

pub(super) fn attachments(
    state: &State,
    networks: &BTreeSet<NetworkId>,
) -> Vec<Arc<AttachmentGrant>> {
    let mut attachments = Vec::new();
    for network in networks {
        attachments.extend(state.grants(&Key::Network(*network)).cloned());
    }

    // A member of a service with published ports is in two networks.
    attachments.sort_by_key(|attachment| attachment.id);
    attachments.dedup_by_key(|attachment| attachment.id);
    attachments
}

fn assigned_networks(state: &State, networks: &BTreeSet<NetworkId>) -> Vec<Arc<AssignedNetwork>> {
    networks
        .iter()
        .filter_map(|id| state.network(*id))
        .map(assigned_network)
        .collect()
}

pub(super) fn assigned_network(network: &Network) -> Arc<AssignedNetwork> {
    Arc::new(AssignedNetwork {
        id: network.id,
        name: network.spec.name.clone(),
        created_at: network.meta.created_date(),
        labels: network.spec.labels.clone(),
        vni: network.vni,
        subnets: network.subnets.clone(),
        options: network.driver_options(),
        ingress: network.spec.ingress,
        internal: network.spec.internal,
        attachable: network.spec.attachable,
        data_plane: network.data_plane,
        keyring: network.keys.as_ref().map(|keys| keys.keyring.clone()),
    })
}

pub(super) fn services(
    state: &State,
    networks: &BTreeSet<NetworkId>,
    shared: &mut SharedParts,
) -> Vec<Arc<AssignedService>> {
    let mut ids = services_in(state, networks);
    ids.extend(
        state
            .services
            .find(&Key::Published)
            .map(|service| service.id),
    );

    ids.into_iter()
        .filter_map(|id| shared.service(state, id, networks))
        .collect()
}

pub(super) fn services_in(state: &State, networks: &BTreeSet<NetworkId>) -> BTreeSet<ServiceId> {
    let mut ids = BTreeSet::new();
    for network in networks {
        let key = Key::Network(*network);
        ids.extend(state.services.find(&key).map(|service| service.id));

        // Tasks stay in a network for a while after their service has left it or has been removed.
        ids.extend(state.tasks.find(&key).map(|task| task.service_id));
    }
    ids
}
