//! Types that describe a node and its peers.

use std::net::{IpAddr, SocketAddr};

use swarm_state::{ClusterId, NodeId};

/// The node's swarm state, as shown by `docker info`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum LocalState {
    /// Not in a swarm.
    Inactive,
    /// Joining.
    Pending,
    /// In a swarm.
    Active,
    /// In a swarm as a manager, but it needs the unlock key; see
    /// [`RawNode::unlock`](crate::node::RawNode::unlock).
    Locked,
    /// In a swarm, but it could not start; see [`LocalStatus::error`].
    Error,
}

/// A node's status and its identity in the swarm.
#[derive(Clone, Debug)]
pub struct LocalStatus {
    /// Whether the node is in a swarm.
    pub state: LocalState,
    /// Why the node could not start, or why the manager of an active node has stopped; otherwise
    /// empty.
    pub error: String,
    /// The node's id in the swarm.
    pub node_id: Option<NodeId>,
    /// The swarm's id.
    pub cluster_id: Option<ClusterId>,
    /// The address that the node advertises.
    pub addr: Option<IpAddr>,
    /// Whether it is a manager, so that [`RawNode::read`](crate::node::RawNode::read) and
    /// [`RawNode::propose`](crate::node::RawNode::propose) work.
    pub is_manager: bool,
    /// The known managers, as `(id, address:port)`.
    pub managers: Vec<(NodeId, SocketAddr)>,
}

/// A node that takes part in a network.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct NetworkPeer {
    /// The first 12 characters of its id.
    pub name: String,
    /// The address of its VTEP.
    pub addr: IpAddr,
}
