//! What [`Liveness`](super::Liveness) has concluded about the other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::{Assignment, NodeId};

/// The state of another node, as this one sees it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PeerState {
    /// Gossip reaches its daemon, or only suspects it so far.
    Up,
    /// Its daemon does not respond, but its host does, or has not been checked yet.
    Away,
    /// Our packets do not reach its workloads, but these may be fine. Either its host responds without
    /// forwarding, or another manager can reach it, or gossip has never seen it and it may still be booting.
    Unreachable,
    /// Neither its daemon nor its host responds. A node that the leader has marked as down is no longer
    /// checked, and counts as silent for as long as its daemon does not respond.
    Silent,
    /// It has announced that it is leaving.
    Left,
}

/// The nodes that are not [up](PeerState::Up), and those behind slow links.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct AbsentMembers {
    states: BTreeMap<NodeId, PeerState>,
    /// The nodes without traffic whose failure is more than our own suspicion, because they have left or
    /// the leader has marked them as down.
    pub gone: BTreeSet<NodeId>,
    /// The nodes whose daemons gossip has declared dead, whatever their hosts do. Unlike [`PeerState::Away`], this
    /// leaves out those that gossip has not found yet, as after our own restart.
    pub without_daemon: BTreeSet<NodeId>,
    /// The recent round-trip time of each node behind a slow link, whether it is up or not.
    pub slow: BTreeMap<NodeId, Duration>,
}

impl PeerState {
    /// Whether the node's tasks and attachments get new connections. Otherwise they only get those that can
    /// go nowhere else.
    pub fn gets_traffic(self) -> bool {
        match self {
            Self::Up | Self::Away => true,
            Self::Unreachable | Self::Silent | Self::Left => false,
        }
    }
}

impl AbsentMembers {
    /// The state of a node. One about which nothing is known is up.
    pub fn state(&self, node: NodeId) -> PeerState {
        self.states.get(&node).copied().unwrap_or(PeerState::Up)
    }

    /// Replaces the state of a node.
    pub fn set_state(&mut self, node: NodeId, state: PeerState) {
        if state == PeerState::Up {
            self.states.remove(&node);
        } else {
            self.states.insert(node, state);
        }
    }

    /// The nodes that are not up, with their states.
    pub fn states(&self) -> impl Iterator<Item = (NodeId, PeerState)> {
        self.states.iter().map(|(node, state)| (*node, *state))
    }

    /// See [`PeerState::gets_traffic`].
    pub fn gets_traffic(&self, node: NodeId) -> bool {
        self.state(node).gets_traffic()
    }

    /// The nodes that do not [get traffic](PeerState::gets_traffic).
    pub fn without_traffic(&self) -> BTreeSet<NodeId> {
        self.states()
            .filter(|(_, state)| !state.gets_traffic())
            .map(|(node, _)| node)
            .collect()
    }

    /// The recent round-trip time to a node, up to [`MAX_ROUND_TRIP`](super::MAX_ROUND_TRIP). `None` unless
    /// its link is slow.
    pub fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.slow.get(&node).copied()
    }

    /// The [slow](Self::slow) links by their nodes' addresses.
    pub fn slow_addresses(&self, assignment: &Assignment) -> BTreeMap<IpAddr, Duration> {
        assignment
            .nodes
            .iter()
            .filter_map(|node| Some((node.addr?, self.round_trip(node.id)?)))
            .collect()
    }
}
