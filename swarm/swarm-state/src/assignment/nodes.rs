//! What every node learns about the others.

use std::net::SocketAddr;

use super::types::AssignedNode;
use crate::spec::NodeState;
use crate::{NodeId, State};

pub(super) fn managers(state: &State) -> Vec<(NodeId, SocketAddr)> {
    state
        .nodes()
        .values()
        .filter_map(|node| Some((node.id, node.manager.as_ref()?.addr)))
        .collect()
}

pub(super) fn nodes(state: &State) -> Vec<AssignedNode> {
    let ingress = state.ingress().map(|ingress| ingress.id);
    let nodes = state.nodes().values().map(|node| AssignedNode {
        id: node.id,
        hostname: node.description.hostname.clone(),
        addr: node.status.addr,
        data_path_addr: node.data_path_addr,
        ingress: ingress.and_then(|network| node.address(network)),
        down: node.status.state == NodeState::Down || node.is_joining(),
        labels: node.spec.labels.clone(),
    });
    nodes.collect()
}
