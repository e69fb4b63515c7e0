//! The counters and measurements of a node, for monitoring.

use std::collections::BTreeMap;

use overlay_dataplane::{DataPlaneStats, FastPathStatus, Traffic};
use overlay_gossip::{MemberState, tokio::Agent};

use super::RawNode;
use crate::rpc::ListenerStats;

/// The counters and measurements of a node, from [`RawNode::stats`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeStats {
    /// `None` on a worker.
    pub manager: Option<ManagerStats>,
    /// `None` until the node has received the gossip keys.
    pub gossip: Option<GossipStats>,
    /// DNS queries and dropped packets.
    pub data_plane: DataPlaneStats,
    /// Whether the fast path is active, and what it has carried.
    pub fast_path: FastPathStatus,
    /// The traffic of this node's tasks and attachments, by service name. The totals do not decrease when a task exits.
    /// Virtual machines and tasks in the host's network are not counted.
    pub services: BTreeMap<String, Traffic>,
}

/// The part of [`NodeStats`] that only managers have.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ManagerStats {
    /// The Raft group as this manager sees it.
    pub raft: overlay_raft::Status,
    /// The disk latency of the Raft log.
    pub raft_health: overlay_raft::Health,
    /// Election and snapshot counters.
    pub raft_counters: overlay_raft::Stats,
    /// Connections to the manager port.
    pub connections: ListenerStats,
}

/// The gossip part of [`NodeStats`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GossipStats {
    /// The number of members by state: `alive`, `suspect`, `dead` and `left`.
    pub members: BTreeMap<&'static str, usize>,
    /// Datagram and probe counters.
    pub counters: overlay_gossip::Stats,
}

impl RawNode {
    /// The counters since the node became active; `None` while it is not.
    ///
    /// This reads two files in each task's namespace, which blocks for tens of milliseconds with hundreds of
    /// tasks, so call it through `spawn_blocking`.
    #[must_use]
    pub fn stats(&self) -> Option<NodeStats> {
        let node = self.active()?;

        let manager = node.manager.as_ref().map(|manager| ManagerStats {
            raft_health: manager.raft.health(),
            raft_counters: manager.raft.stats(),
            connections: manager.listener_stats(),
            raft: manager.status(),
        });
        let assignment = node.worker.assignment();
        let services =
            assignment.map(|assignment| node.worker.network().traffic.totals(&assignment));

        Some(NodeStats {
            manager,
            fast_path: node.worker.data_plane().fast_path(),
            gossip: node.worker.gossip().map(|gossip| gossip_stats(&gossip)),
            data_plane: node.worker.data_plane().stats(),
            services: services.unwrap_or_default(),
        })
    }
}

fn gossip_stats(agent: &Agent) -> GossipStats {
    let members = agent.members();

    let counts = MEMBER_STATES.map(|(name, state)| {
        let count = members
            .iter()
            .filter(|member| member.state == state)
            .count();
        (name, count)
    });

    GossipStats {
        members: counts.into(),
        counters: agent.stats(),
    }
}

const MEMBER_STATES: [(&str, MemberState); 4] = [
    ("alive", MemberState::Alive),
    ("suspect", MemberState::Suspect),
    ("dead", MemberState::Dead),
    ("left", MemberState::Left),
];
