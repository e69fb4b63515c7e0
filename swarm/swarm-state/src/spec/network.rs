//! The specification of a network.

use serde::{Deserialize, Serialize};

use super::lenient::{is_default, nullable};
use super::{Extra, Labels};
use crate::api_objects;

/// The body of `POST /networks/create`.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct NetworkSpec {
    /// Unique among networks.
    #[serde(deserialize_with = "nullable")]
    pub name: String,
    /// `overlay`, or a driver [of the engine](Self::is_of_engine).
    #[serde(deserialize_with = "nullable")]
    pub driver: String,
    /// `swarm` or empty.
    #[serde(deserialize_with = "nullable")]
    pub scope: String,
    /// Whether the network has IPv4. Defaults to true.
    #[serde(rename = "EnableIPv4", skip_serializing_if = "Option::is_none")]
    pub enable_ipv4: Option<bool>,
    /// Whether the network has IPv6. Defaults to false, unless an IPv6 subnet is given.
    #[serde(rename = "EnableIPv6", skip_serializing_if = "Option::is_none")]
    pub enable_ipv6: Option<bool>,
    /// Whether the network is isolated from the outside.
    #[serde(deserialize_with = "nullable")]
    pub internal: bool,
    /// Whether standalone containers can be attached.
    #[serde(deserialize_with = "nullable")]
    pub attachable: bool,
    /// Whether this is the ingress network.
    #[serde(deserialize_with = "nullable")]
    pub ingress: bool,
    /// Subnets.
    #[serde(rename = "IPAM", skip_serializing_if = "Option::is_none")]
    pub ipam: Option<IpamSpec>,
    /// Options of the driver.
    #[serde(deserialize_with = "nullable")]
    pub options: Labels,
    /// Labels.
    #[serde(deserialize_with = "nullable")]
    pub labels: Labels,
    /// See [`config_from`](Self::config_from()).
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub config_from: ConfigFrom,
    /// Whether the network only holds settings for others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config_only: Option<bool>,
    /// Asks an engine before API 1.44 to refuse a name that is taken.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub check_duplicate: bool,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl NetworkSpec {
    /// Whether the network has one of the drivers that container engines provide.
    pub fn is_of_engine(&self) -> bool {
        matches!(self.driver.as_str(), "bridge" | "macvlan" | "ipvlan")
    }

    /// The configuration-only network that holds each node's subnets and driver options.
    pub fn config_from(&self) -> Option<&str> {
        let name = &self.config_from.network;
        (!name.is_empty()).then_some(name)
    }

    /// The requested subnets.
    pub fn subnets(&self) -> &[IpamConfig] {
        self.ipam
            .as_ref()
            .map_or(&[], |ipam| ipam.config.as_slice())
    }
}

/// The MTU of the path between the nodes, if the user has set it with the option
/// `com.docker.network.driver.mtu`.
///
/// # Errors
/// Returns a message for the user if the value is not a number from 576 to 65535.
pub fn max_mtu(options: &Labels) -> Result<Option<u16>, String> {
    let Some(text) = options.get(MTU_OPTION).filter(|text| *text != "0") else {
        return Ok(None);
    };

    match text.parse() {
        Ok(mtu @ 576..) => Ok(Some(mtu)),
        Ok(_) | Err(_) => Err(format!(
            "invalid option {MTU_OPTION}={text:?}: use a number from 576 to 65535"
        )),
    }
}

/// The options of overlay networks.
pub const NETWORK_OPTIONS: [&str; 4] = ["encrypted", "plane", MTU_OPTION, VXLAN_ID_LIST];

const MTU_OPTION: &str = "com.docker.network.driver.mtu";

api_objects! {
    /// The IP address management of a network.
    #[non_exhaustive]
    pub struct IpamSpec {
        driver: String = "Driver" or Zero,
        options: Labels = "Options" or Null,
        /// One entry per subnet.
        config: Vec<IpamConfig> = "Config" or Zero,
    }

    /// One subnet, as the user wrote it. The managers parse it, so that their errors can name the value.
    #[non_exhaustive]
    pub struct IpamConfig {
        /// Such as `10.0.9.0/24`. If empty, the next free one is used.
        subnet: String = "Subnet",
        /// The range for automatically assigned addresses. Defaults to the whole subnet.
        ip_range: String = "IPRange",
        /// Defaults to the first address in the subnet.
        gateway: String = "Gateway",
        /// Addresses that are not assigned to tasks, by name.
        auxiliary_addresses: Labels = "AuxiliaryAddresses",
    }

    /// The configuration-only network that a network is based on.
    pub struct ConfigFrom {
        network: String = "Network" or Zero,
    }
}

/// The driver option with the VNIs, separated by commas.
pub const VXLAN_ID_LIST: &str = "com.docker.network.driver.overlay.vxlanid_list";
