//! The overlay networks of a container, in the format of the Engine API.

use std::collections::BTreeMap;

use ipnet::IpNet;
use swarm_api::{EndpointSettings, sha256_hex};
use swarm_node::HostPort;
use swarm_state::object::NetworkAttachment;

/// The part of a container's network that this node provides.
#[derive(Default)]
pub(crate) struct NetworkAddition {
    /// Replaces the engine's `NetworkMode`, which refers to a pause container.
    pub(crate) mode: Option<String>,
    /// Docker's `EndpointSettings`, keyed by network name.
    pub(crate) endpoints: BTreeMap<String, EndpointSettings>,
    pub(crate) ports: Vec<HostPort>,
}

/// Builds a container's `EndpointSettings`. As in Docker, the gateway is left empty for overlay networks.
pub(crate) fn endpoint_settings(name: &str, interface: &NetworkAttachment) -> EndpointSettings {
    let network = interface.network_id.as_str();
    let ipv4 = interface
        .addresses
        .iter()
        .find(|address| address.addr().is_ipv4());
    let ipv6 = interface
        .addresses
        .iter()
        .find(|address| address.addr().is_ipv6());

    let mut dns_names = vec![name.to_owned()];
    dns_names.extend_from_slice(&interface.aliases);
    EndpointSettings {
        network_id: network.to_owned(),
        endpoint_id: sha256_hex(&[name.as_bytes(), network.as_bytes()]),
        mac_address: interface.mac.to_string(),
        ip_address: ipv4.map(|net| net.addr().to_string()).unwrap_or_default(),
        ip_prefix_len: ipv4.map_or(0, IpNet::prefix_len),
        global_ipv6_address: ipv6.map(|net| net.addr().to_string()).unwrap_or_default(),
        global_ipv6_prefix_len: ipv6.map_or(0, IpNet::prefix_len),
        aliases: interface.aliases.clone(),
        dns_names,
        ..EndpointSettings::default()
    }
}
