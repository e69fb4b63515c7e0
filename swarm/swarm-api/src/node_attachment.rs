//! The endpoint that a node itself has in a network.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_core::MacAddr;
use swarm_state::NetworkId;
use swarm_state::object::NetworkAttachment;

/// Returns a node's own endpoint in a network, from its addresses in all networks.
pub(super) fn node_attachment(
    addresses: &BTreeMap<NetworkId, Vec<IpNet>>,
    network: NetworkId,
) -> Option<NetworkAttachment> {
    let addresses = addresses.get(&network)?.clone();

    // The state stores no MAC address for nodes: it is derived from the IPv4 address.
    let ipv4 = addresses.iter().find_map(|addr| match addr.addr() {
        IpAddr::V4(ipv4) => Some(ipv4),
        IpAddr::V6(_) => None,
    })?;
    let mac = MacAddr::from_ipv4(ipv4);

    Some(NetworkAttachment {
        network_id: network,
        addresses,
        mac,
        aliases: Vec::new(),
    })
}
