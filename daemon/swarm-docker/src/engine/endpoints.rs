//! The overlay networks of a container, in the format of the Engine API.

use std::collections::BTreeMap;

use ipnet::IpNet;
use serde_json::{Value, json};
use swarm_node::HostPort;
use swarm_state::object::NetworkAttachment;

use crate::api::app::sha256_hex;

/// The part of a container's network that this node provides.
#[derive(Default)]
pub(crate) struct NetworkAddition {
    /// Replaces the engine's `NetworkMode`, which refers to a pause container.
    pub(crate) mode: Option<String>,
    /// Docker's `EndpointSettings`, keyed by network name.
    pub(crate) endpoints: BTreeMap<String, Value>,
    pub(crate) ports: Vec<HostPort>,
}

/// Builds a container's `EndpointSettings`. As in Docker, the gateway is left empty for overlay networks.
pub(crate) fn endpoint_settings(name: &str, interface: &NetworkAttachment) -> Value {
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
    json!({
        "NetworkID": network,
        "EndpointID": sha256_hex(&[name.as_bytes(), network.as_bytes()]),
        "MacAddress": interface.mac,
        "IPAddress": ipv4.map(|net| net.addr().to_string()).unwrap_or_default(),
        "IPPrefixLen": ipv4.map_or(0, IpNet::prefix_len),
        "GlobalIPv6Address": ipv6.map(|net| net.addr().to_string()).unwrap_or_default(),
        "GlobalIPv6PrefixLen": ipv6.map_or(0, IpNet::prefix_len),
        "Gateway": "",
        "IPv6Gateway": "",
        "IPAMConfig": null,
        "Links": null,
        "DriverOpts": null,
        "Aliases": interface.aliases,
        "DNSNames": dns_names,
    })
}
