//! The endpoint that a node itself has in a network.

use std::net::IpAddr;

use overlay_core::MacAddr;
use swarm_state::object::{Network, NetworkAttachment};
use swarm_state::{NodeId, State};

/// Returns the node's own endpoint in a network.
pub(super) fn node_attachment(
    state: &State,
    network: &Network,
    node: NodeId,
) -> Option<NetworkAttachment> {
    let addresses = state.node(node)?.attachments.get(&network.id)?.clone();

    // The state stores no MAC address for nodes: it is derived from the IPv4 address.
    let ipv4 = addresses.iter().find_map(|addr| match addr.addr() {
        IpAddr::V4(ipv4) => Some(ipv4),
        IpAddr::V6(_) => None,
    })?;
    let mac = MacAddr::from_ipv4(ipv4);

    Some(NetworkAttachment {
        network_id: network.id,
        addresses,
        mac,
        aliases: Vec::new(),
    })
}
