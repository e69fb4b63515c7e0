//! Nodes.

use std::collections::BTreeMap;

use swarm_api::{ManagerStatusView, NodeStatusView, NodeView};
use swarm_node::unstable::ManagerHealth;
use swarm_state::NodeId;
use swarm_state::object::Node;
use swarm_state::spec::NodeDescription;

/// Builds the view. `health` is the local manager's view of all managers.
pub fn node_view(node: &Node, health: &BTreeMap<NodeId, ManagerHealth>) -> NodeView {
    let manager_status = node.manager.as_ref().map(|manager| {
        let health = health.get(&node.id);
        ManagerStatusView {
            leader: health.is_some_and(|health| health.leader),
            reachability: match health {
                None => "unknown",
                Some(health) if health.reachable => "reachable",
                Some(_) => "unreachable",
            }
            .to_owned(),
            addr: manager.addr.to_string(),
            ..ManagerStatusView::default()
        }
    });

    NodeView {
        id: node.id.to_string(),
        version: node.meta.version.into(),
        created_at: node.meta.created_date(),
        updated_at: node.meta.updated_date(),
        spec: node.spec.clone(),
        description: NodeDescription {
            installed: None, // only of interest to the managers
            ..node.description.clone()
        },
        status: NodeStatusView {
            state: node.status.state,
            message: node.status.message.clone(),
            addr: node
                .host_address()
                .map(|addr| addr.to_string())
                .unwrap_or_default(),
            ..NodeStatusView::default()
        },
        manager_status,
        ..NodeView::default()
    }
}
