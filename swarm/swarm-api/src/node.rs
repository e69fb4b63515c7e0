//! Nodes.

use swarm_state::spec::{NodeDescription, NodeSpec, NodeState};
use swarm_state::{Timestamp, api_objects};

use crate::VersionView;

api_objects! {
    /// A node.
    pub struct NodeView {
        id: String = "ID" or Zero,
        version: VersionView = "Version" or Zero,
        created_at: Timestamp = "CreatedAt" or Zero,
        updated_at: Timestamp = "UpdatedAt" or Zero,
        spec: NodeSpec = "Spec" or Zero,
        description: NodeDescription = "Description" or Zero,
        status: NodeStatusView = "Status" or Zero,
        manager_status: Option<ManagerStatusView> = "ManagerStatus",
    }

    /// Status of a node.
    pub struct NodeStatusView {
        state: NodeState = "State" or Zero,
        message: String = "Message",
        addr: String = "Addr" or Zero,
    }

    /// Status of a manager.
    pub struct ManagerStatusView {
        leader: bool = "Leader",
        reachability: String = "Reachability" or Zero,
        addr: String = "Addr" or Zero,
    }
}
