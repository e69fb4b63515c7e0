//! How a service is reached: its endpoint mode and published ports.

use serde::{Deserialize, Serialize};

use super::Extra;
use super::keyword::keywords;
use super::lenient::{is_default, nullable};

/// Endpoint mode and published ports.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EndpointSpec {
    /// Absent means [`EndpointMode::Vip`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<EndpointMode>,
    /// Published ports.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PortConfig>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl super::Field for EndpointSpec {}

impl EndpointSpec {
    /// The mode, with Docker's default.
    pub fn mode(&self) -> EndpointMode {
        self.mode.unwrap_or_default()
    }

    /// The ports that are published by the routing mesh.
    pub fn ingress_ports(&self) -> impl Iterator<Item = &PortConfig> {
        self.ports
            .iter()
            .filter(|port| port.mode() == PublishMode::Ingress)
    }

    /// Whether the routing mesh publishes a port.
    pub fn has_ingress_ports(&self) -> bool {
        self.ingress_ports().next().is_some()
    }
}

/// One published port.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct PortConfig {
    /// The port's name, which gives it SRV records at `_name._tcp.SERVICE`.
    #[serde(
        deserialize_with = "nullable",
        skip_serializing_if = "String::is_empty"
    )]
    pub name: String,
    /// Absent means TCP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<Protocol>,
    /// The port in the task.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub target_port: u16,
    /// The port on the nodes. If 0, the cluster picks one from 30000 upwards in `ingress` mode, and
    /// each node picks one from 32768 upwards in `host` mode.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub published_port: u16,
    /// Absent means [`PublishMode::Ingress`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish_mode: Option<PublishMode>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl super::Field for PortConfig {}

impl PortConfig {
    /// The protocol, with Docker's default.
    pub fn protocol(&self) -> Protocol {
        self.protocol.unwrap_or_default()
    }

    /// The publish mode, with Docker's default.
    pub fn mode(&self) -> PublishMode {
        self.publish_mode.unwrap_or_default()
    }
}

keywords! {
    /// What the name of a service resolves to.
    EndpointMode {
        /// One virtual IP per network, which balances connections.
        Vip = "vip",
        /// The addresses of the tasks.
        Dnsrr = "dnsrr",
    }

    /// The transport protocol of a published port.
    Protocol {
        /// TCP.
        Tcp = "tcp",
        /// UDP.
        Udp = "udp",
        /// SCTP.
        Sctp = "sctp",
    }

    /// Where a published port is open.
    PublishMode {
        /// On every node (routing mesh).
        Ingress = "ingress",
        /// Only on the nodes of the tasks.
        Host = "host",
    }
}

impl From<Protocol> for overlay_lb::Protocol {
    fn from(protocol: Protocol) -> Self {
        match protocol {
            Protocol::Tcp => Self::Tcp,
            Protocol::Udp => Self::Udp,
            Protocol::Sctp => Self::Sctp,
        }
    }
}

impl From<overlay_lb::Protocol> for Protocol {
    fn from(protocol: overlay_lb::Protocol) -> Self {
        match protocol {
            overlay_lb::Protocol::Tcp => Self::Tcp,
            overlay_lb::Protocol::Udp => Self::Udp,
            overlay_lb::Protocol::Sctp => Self::Sctp,
        }
    }
}
