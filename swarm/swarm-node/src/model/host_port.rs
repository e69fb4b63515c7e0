//! Ports that are published on a single host.

use std::net::IpAddr;

use overlay_dataplane::Protocol;
use serde::{Deserialize, Serialize};

/// A port on this node that is forwarded to an attachment, preserving the client's address.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct HostPort {
    /// The transport protocol.
    #[serde(default = "default_protocol")]
    pub protocol: Protocol,
    /// The port on the node, which must not be 0. Only one namespace can use it, regardless of `host_addr`.
    pub host_port: u16,
    /// The port inside the workload, which must not be 0.
    pub target_port: u16,
    /// The host address to publish on. `None`, `0.0.0.0` and `::` all mean every address.
    #[serde(default)]
    pub host_addr: Option<IpAddr>,
}

impl HostPort {
    /// A port on all addresses of the node.
    #[must_use]
    pub const fn new(protocol: Protocol, host_port: u16, target_port: u16) -> Self {
        Self {
            protocol,
            host_port,
            target_port,
            host_addr: None,
        }
    }

    /// A TCP port on all addresses of the node.
    #[must_use]
    pub const fn tcp(host_port: u16, target_port: u16) -> Self {
        Self::new(Protocol::Tcp, host_port, target_port)
    }

    /// A UDP port on all addresses of the node.
    #[must_use]
    pub const fn udp(host_port: u16, target_port: u16) -> Self {
        Self::new(Protocol::Udp, host_port, target_port)
    }
}

pub(super) const fn default_protocol() -> Protocol {
    Protocol::Tcp
}
