//! Converts between the types of the gossip agent and those of the swarm.

use overlay_gossip::{Key, MemberState, tokio::Agent};
use swarm_state::{Assignment, worker::GossipMember};

/// Returns the gossip members that are swarm nodes, skipping any whose name is not a node id.
pub(crate) fn members(agent: &Agent) -> Vec<GossipMember> {
    let mut nodes = Vec::new();
    for member in agent.members().iter() {
        if let Ok(node) = member.name.as_str().parse() {
            nodes.push(GossipMember {
                node,
                addr: member.addr.ip(),
                is_up: member.state.is_up(),
                is_suspected: member.state == MemberState::Suspect,
                has_left: member.state == MemberState::Left,
            });
        }
    }
    nodes
}

/// The gossip keys, the current one first.
pub(crate) fn keys(assignment: &Assignment) -> Vec<Key> {
    assignment
        .gossip_keys
        .iter()
        .filter_map(|key| Key::new(key.0).ok())
        .collect()
}
