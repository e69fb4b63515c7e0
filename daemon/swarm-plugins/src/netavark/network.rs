//! Podman's definition of a network.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::Deserialize;
use serde_json::Value;

use crate::error::PluginError;
use crate::request::check_network_name;

/// A network as passed to `create` and `setup`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Network {
    name: String,
    pub(super) internal: bool,
    pub(super) ipv6_enabled: bool,
    pub(super) dns_enabled: bool,
    pub(super) network_dns_servers: Vec<IpAddr>,
    pub(super) subnets: Vec<Subnet>,
    options: BTreeMap<String, String>,
    network_interface: String,
    ipam_options: BTreeMap<String, String>,
    routes: Vec<Value>,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Subnet {
    pub(super) subnet: IpNet,
    gateway: Option<Value>,
    lease_range: Option<Value>,
}

impl Network {
    /// The value of `-o KEY=VALUE`.
    pub(super) fn option(&self, key: &str) -> Option<&str> {
        self.options.get(key).map(String::as_str)
    }

    /// Name of the swarm's network.
    pub(super) fn swarm_name(&self) -> Result<&str, PluginError> {
        let name = self.option("network").unwrap_or(&self.name);
        check_network_name(name)?;
        Ok(name)
    }

    /// Rejects settings that we cannot honour, instead of silently ignoring them.
    pub(super) fn check_supported(&self) -> Result<(), PluginError> {
        if let Some(key) = self
            .options
            .keys()
            .find(|key| !OPTIONS.contains(&key.as_str()))
        {
            return Err(PluginError::unsupported(
                &format!("the option {key:?}"),
                "the driver's options are encrypted, network, service and socket. For others, first create the network with `swarm-bin network create --attachable`",
            ));
        }

        let limits_addresses = self
            .subnets
            .iter()
            .any(|subnet| subnet.gateway.is_some() || subnet.lease_range.is_some());
        if limits_addresses {
            return Err(PluginError::unsupported(
                "--gateway or --ip-range",
                "use them with `swarm-bin network create --attachable`, and leave them out here",
            ));
        }

        for (flag, is_set) in [
            ("--interface-name", !self.network_interface.is_empty()),
            ("--ipam-driver", !self.ipam_options.is_empty()),
            ("--route", !self.routes.is_empty()),
        ] {
            if is_set {
                return Err(PluginError::unsupported(flag, "leave it out"));
            }
        }
        Ok(())
    }
}

const OPTIONS: [&str; 4] = ["encrypted", "network", "service", "socket"];
