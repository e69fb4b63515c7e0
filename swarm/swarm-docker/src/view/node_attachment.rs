//! The endpoint that a node itself has in a network.

use swarm_state::object::{Attachment, Network};
use swarm_state::{NodeId, State};

/// Returns the node's own endpoint in a network.
pub(super) fn node_attachment(
    state: &State,
    network: &Network,
    node: NodeId,
) -> Option<Attachment> {
    let addresses = state.node(node)?.attachments.get(&network.id)?.clone();
    let v4 = addresses.iter().find_map(|addr| match addr.addr() {
        std::net::IpAddr::V4(v4) => Some(v4),
        std::net::IpAddr::V6(_) => None,
    });
    let mac = overlay_core::MacAddr::from_ipv4(v4?);
    Some(Attachment {
        network_id: network.id,
        addresses,
        mac,
        aliases: Vec::new(),
    })
}
