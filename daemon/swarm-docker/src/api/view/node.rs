//! Nodes.

use std::collections::BTreeMap;

use serde::Serialize;
use swarm_node::unstable::ManagerHealth;
use swarm_state::NodeId;
use swarm_state::object::Node;
use swarm_state::spec::{NodeDescription, NodeSpec, NodeState};

use super::MetaView;

/// A node.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeView {
    #[serde(flatten)]
    pub meta: MetaView,
    pub spec: NodeSpec,
    pub description: NodeDescription,
    pub status: NodeStatusView,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub manager_status: Option<ManagerStatusView>,
}

/// Status of a node.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeStatusView {
    pub state: NodeState,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    pub addr: String,
}

/// Status of a manager.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ManagerStatusView {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub leader: bool,
    pub reachability: &'static str,
    pub addr: String,
}

impl NodeView {
    /// Builds the view. `health` is the local manager's view of all managers.
    pub fn new(node: &Node, health: &BTreeMap<NodeId, ManagerHealth>) -> Self {
        let manager_status = node.manager.as_ref().map(|manager| {
            let health = health.get(&node.id);
            ManagerStatusView {
                leader: health.is_some_and(|health| health.leader),
                reachability: match health {
                    None => "unknown",
                    Some(health) if health.reachable => "reachable",
                    Some(_) => "unreachable",
                },
                addr: manager.addr.to_string(),
            }
        });

        Self {
            meta: MetaView::new(&node.id, node.meta),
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
            },
            manager_status,
        }
    }
}
