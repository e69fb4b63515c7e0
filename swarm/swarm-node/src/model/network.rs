//! Networks for attachments.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use swarm_state::object;
use swarm_state::{
    AssignedNetwork,
    spec::{IpamConfig, IpamSpec, NetworkSpec, PolicyDefault},
};

use super::Id;

/// Options for [`Node::ensure_network`](crate::Node::ensure_network).
///
/// ```
/// use swarm_node::NetworkOptions;
///
/// let app = NetworkOptions::new("app").encrypted().subnet("10.20.0.0/16".parse()?);
/// # Ok::<(), ipnet::AddrParseError>(())
/// ```
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct NetworkOptions {
    /// A name that is unique in the swarm: at most 63 letters, digits, `-` and `_`.
    pub name: String,
    /// Whether to encrypt traffic between nodes. Encrypted traffic is forwarded by the node's process, so it
    /// pauses while that process restarts. Once a service of this network publishes a port, the same goes for
    /// the published ports of all services.
    #[serde(default)]
    pub encrypted: bool,
    /// Whether to cut workloads off from everything outside the network.
    #[serde(default)]
    pub internal: bool,
    /// Whether workloads admit nobody unless their [`AccessPolicy`](crate::AccessPolicy) has `allow_from`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub closed: bool,
    /// Whether to enable IPv6 alongside IPv4. Implied by an IPv6 subnet.
    #[serde(default)]
    pub ipv6: bool,
    /// The subnets to use. If empty, a free subnet (a /24 by default) is allocated from the swarm's pools,
    /// and the network grows when that is full.
    #[serde(default)]
    pub subnets: Vec<IpNet>,
}

/// A network that accepts attachments. Options take it in place of its name.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
#[non_exhaustive]
pub struct Network {
    /// The network's id.
    pub id: Id,
    /// The network's name.
    pub name: String,
    /// Whether traffic between nodes is encrypted.
    pub encrypted: bool,
    /// Whether workloads are cut off from everything outside the network.
    pub internal: bool,
    /// Whether workloads admit nobody unless their [`AccessPolicy`](crate::AccessPolicy) has `allow_from`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub closed: bool,
    /// The subnets allocated to the network.
    pub subnets: Vec<IpNet>,
}

impl NetworkOptions {
    /// Creates options for an unencrypted IPv4 network.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            encrypted: false,
            internal: false,
            closed: false,
            ipv6: false,
            subnets: Vec::new(),
        }
    }

    /// Encrypts traffic between nodes.
    #[must_use]
    pub const fn encrypted(mut self) -> Self {
        self.encrypted = true;
        self
    }

    /// Cuts workloads off from everything outside the network.
    #[must_use]
    pub const fn internal(mut self) -> Self {
        self.internal = true;
        self
    }

    /// Makes workloads without `allow_from` admit nobody.
    #[must_use]
    pub const fn closed(mut self) -> Self {
        self.closed = true;
        self
    }

    /// Adds IPv6.
    #[must_use]
    pub const fn ipv6(mut self) -> Self {
        self.ipv6 = true;
        self
    }

    /// Adds a subnet.
    #[must_use]
    pub fn subnet(mut self, subnet: IpNet) -> Self {
        self.subnets.push(subnet);
        self
    }

    pub(crate) fn to_spec(&self) -> NetworkSpec {
        let subnets = self.subnets.iter().map(|subnet| {
            let mut ipam_config = IpamConfig::default();
            ipam_config.subnet = subnet.to_string();
            ipam_config
        });

        let mut ipam = IpamSpec::default();
        ipam.driver = "default".to_owned();
        ipam.config = subnets.collect();
        let mut spec = NetworkSpec::default();
        spec.name = self.name.clone();
        spec.driver = "overlay".to_owned();
        spec.enable_ipv6 = self.ipv6.then_some(true);
        spec.internal = self.internal;
        spec.attachable = true;
        spec.ipam = Some(ipam);
        if self.encrypted {
            spec.options.insert("encrypted".to_owned(), String::new());
        }
        if self.closed {
            spec.labels.insert(
                PolicyDefault::LABEL.to_owned(),
                PolicyDefault::Closed.to_string(),
            );
        }
        spec
    }

    /// Describes the first requested option that `network` lacks, as a phrase for an error message. Features
    /// that were not requested are not a mismatch.
    pub(crate) fn missing_in(&self, network: &Network) -> Option<String> {
        if self.encrypted && !network.encrypted {
            return Some("is not encrypted".to_owned());
        }
        if self.internal && !network.internal {
            return Some("is not internal".to_owned());
        }
        if self.closed && !network.closed {
            return Some("is not closed".to_owned());
        }
        if self.ipv6 && !network.subnets.iter().any(|subnet| subnet.addr().is_ipv6()) {
            return Some("has no IPv6".to_owned());
        }

        // A subnet may have grown since it was requested.
        let missing = self
            .subnets
            .iter()
            .find(|subnet| !network.subnets.iter().any(|own| own.contains(*subnet)))?;
        Some(format!("does not have the subnet {missing}"))
    }
}

impl Network {
    pub(crate) fn new(network: &object::Network) -> Self {
        Self {
            id: Id(network.id.into()),
            name: network.spec.name.clone(),
            encrypted: network.keys.is_some(),
            internal: network.spec.internal,
            closed: PolicyDefault::is_closed(&network.spec.labels),
            subnets: network.subnets.iter().map(|subnet| subnet.net).collect(),
        }
    }

    pub(crate) fn of_assigned(network: &AssignedNetwork) -> Self {
        Self {
            id: Id(network.id.into()),
            name: network.name.clone(),
            encrypted: network.keyring.is_some(),
            internal: network.internal,
            closed: PolicyDefault::is_closed(&network.labels),
            subnets: network.subnets.iter().map(|subnet| subnet.net).collect(),
        }
    }
}

impl AsRef<str> for Network {
    fn as_ref(&self) -> &str {
        &self.name
    }
}
