//! The daemon's attachment API types, and the validation shared by both plugins.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::error::PluginError;

/// Identifies an attachment on a node.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Key {
    /// Name of the swarm's network.
    pub(crate) network: String,
    /// Starts with `cni:` or `netavark:`, and ends with the container's ID and the interface.
    pub(crate) owner: String,
}

/// The body of `POST /attachments`.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AttachRequest {
    #[serde(flatten)]
    pub(crate) key: Key,
    pub(crate) name: String,
    pub(crate) device: Device,
    pub(crate) interface: String,
    pub(crate) aliases: Vec<String>,
    pub(crate) addresses: BTreeSet<IpAddr>,
    pub(crate) mac: Option<String>,
    pub(crate) service: Option<String>,
    pub(crate) host_ports: BTreeSet<HostPort>,
    /// Whether the runtime binds the host ports itself, before or after this request.
    pub(crate) runtime_holds_ports: bool,
    pub(crate) dns_servers: Vec<IpAddr>,
}

/// What is attached.
#[derive(Clone, Debug, Serialize)]
pub(crate) enum Device {
    Namespace(String),
}

/// A port of the host that is forwarded to the container.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct HostPort {
    protocol: String,
    host_port: u16,
    target_port: u16,
    host_addr: Option<IpAddr>,
}

/// The parts of the daemon's description of an attachment that plugins need.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AttachmentReply {
    pub(crate) owner: String,
    pub(crate) network: String,
    pub(crate) interface: String,
    pub(crate) mac: String,
    pub(crate) addresses: Vec<IpNet>,
    pub(crate) subnet_gateways: Vec<IpAddr>,
    pub(crate) mtu: u16,
    pub(crate) dns_server: IpAddr,
}

impl HostPort {
    /// An empty `protocol` is TCP. An empty or unspecified `host_addr` means all addresses.
    pub(crate) fn new(
        protocol: &str,
        host_addr: &str,
        host_port: u16,
        target_port: u16,
    ) -> Result<Self, PluginError> {
        let protocol = match protocol.to_ascii_lowercase().as_str() {
            "" | "tcp" => "tcp",
            "udp" => "udp",
            "sctp" => "sctp",
            _ => return Err(PluginError::invalid(protocol, "tcp, udp or sctp")),
        };
        if host_port == 0 || target_port == 0 {
            return Err(PluginError::invalid("0", "a port"));
        }
        let host_addr = match host_addr {
            "" => None,
            text => Some(parse_address(text)?),
        };

        Ok(Self {
            protocol: protocol.to_owned(),
            host_port,
            target_port,
            host_addr: host_addr.filter(|addr| !addr.is_unspecified()),
        })
    }
}

impl AttachmentReply {
    /// The gateway of the subnet containing `address`, falling back to the subnet's first host.
    ///
    /// The container's default route uses another interface, but results must always have a gateway:
    /// Podman's Docker-compatible API shows a missing one as `<nil>`, which Docker clients cannot
    /// decode (podman#28705).
    pub(crate) fn gateway_of(&self, address: IpNet) -> IpAddr {
        self.subnet_gateways
            .iter()
            .copied()
            .chain(address.hosts())
            .find(|gateway| address.contains(gateway) && *gateway != address.network())
            .unwrap_or_else(|| address.addr())
    }
}

/// Parses an address, ignoring any prefix length since the network determines that.
pub(crate) fn parse_address(text: &str) -> Result<IpAddr, PluginError> {
    text.parse()
        .or_else(|_| text.parse::<IpNet>().map(|net| net.addr()))
        .map_err(|_| PluginError::invalid(text, "an IP address"))
}

/// Whether `text` is a valid container ID or network name under CNI's rules.
pub(crate) fn is_identifier(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.len() <= MAX_IDENTIFIER_LEN
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

/// Validates a network name.
pub(crate) fn check_network_name(name: &str) -> Result<(), PluginError> {
    if is_identifier(name) {
        return Ok(());
    }
    Err(PluginError::invalid(name, "the name of a network"))
}

/// Whether Linux accepts `text` as an interface name.
pub(crate) fn is_interface_name(text: &str) -> bool {
    let has_bad_character = text.contains(|c: char| c.is_whitespace() || "/:\0".contains(c));

    // The limit is `IFNAMSIZ`, 16 bytes including the terminating NUL.
    !has_bad_character && !matches!(text, "" | "." | "..") && text.len() < 16
}

const MAX_IDENTIFIER_LEN: usize = 255;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_address_has_a_gateway_even_if_the_daemon_reports_none() {
        let attachment: AttachmentReply = serde_json::from_value(json!({
            "Owner": "", "Network": "app", "Interface": "eth0", "Mac": "", "Mtu": 1450,
            "DnsServer": "127.0.0.11", "Addresses": [], "SubnetGateways": ["10.0.1.254"],
        }))
        .unwrap();

        for (address, gateway) in [
            ("10.0.1.2/24", "10.0.1.254"),
            ("10.0.2.2/24", "10.0.2.1"),
            ("fd00::2/64", "fd00::1"),
        ] {
            let found = attachment.gateway_of(address.parse().unwrap());
            assert_eq!(found.to_string(), gateway);
        }
    }
}
