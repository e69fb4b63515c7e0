//! What the user has asked for a container in overlay networks. Whatever exists of it is observed, not recorded.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use swarm_api::{ContainerConfig, EndpointSettings};
use swarm_node::{MacAddr, Network};
use swarm_state::object::NetworkAttachment;

use crate::api::error::{ApiError, truncated};

/// A container with overlay networks.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct Record {
    /// The record's directory name. The container ID won't do, because the record may be created first.
    pub(crate) key: String,
    /// The container's ID, which is also the owner of its attachments. Empty until the container is created.
    pub(crate) container: String,
    /// The container's overlay networks, in the order they were added.
    pub(crate) endpoints: Vec<Endpoint>,
    /// The overlay networks that it was in when its node left the swarm.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) former_endpoints: Vec<Endpoint>,
    /// The engine networks that the pause container joins for it, by name.
    pub(crate) engine_endpoints: BTreeMap<String, EndpointSettings>,
    /// The requested `NetworkMode`, if it is an engine network.
    pub(crate) engine_mode: Option<String>,
    /// The settings that we removed from the create request. `None` if the
    /// container has no pause container.
    pub(crate) settings: Option<ContainerConfig>,
    /// The request that is being carried out.
    pub(crate) request: Option<Request>,
    /// The container's latest run when that request arrived.
    pub(crate) requested_after: String,
    /// The run after which the user has stopped the container.
    pub(crate) stopped_after: Option<String>,
}

/// A client's request that concerns a container's network.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    Create,
    Start,
    /// A restart that the engine carries out in one step.
    Restart,
    /// A restart in two steps, between which the pause container gets a new namespace.
    StopAndStart,
    Stop,
    /// Repeats a stop that Podman has ignored because it arrived between two runs.
    StopAgain,
    /// `docker attach`, which `docker run` sends first. Podman puts the container into its namespace for that.
    Console,
    #[serde(rename = "connect")]
    ConnectOverlay(Box<Endpoint>),
    #[serde(rename = "disconnect")]
    DisconnectOverlay(String),
    /// Connect to one of the engine's own networks, through the pause container if there is one.
    #[serde(rename = "join")]
    ConnectEngineNetwork(String, Box<EndpointSettings>),
    #[serde(rename = "leave")]
    DisconnectEngineNetwork(String),
}

/// A container's request for one network.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Endpoint {
    pub(crate) network: Network,
    #[serde(default)]
    pub(crate) aliases: Vec<String>,
    #[serde(default)]
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) mac: Option<MacAddr>,
}

impl Record {
    pub(crate) fn has_pause(&self) -> bool {
        self.settings.is_some()
    }

    /// The settings that we removed from the create request, which are empty without a pause container.
    pub(crate) fn settings(&self) -> ContainerConfig {
        let mut settings = self.settings.clone().unwrap_or_default();

        // As in Docker, the hostname defaults to the container's short ID.
        if settings.hostname.is_empty() {
            settings.hostname = format!("{:.12}", self.container);
        }
        settings
    }

    /// The position of the overlay network with this name.
    pub(crate) fn endpoint(&self, network: &str) -> Option<usize> {
        self.endpoints
            .iter()
            .position(|endpoint| endpoint.network.name == network)
    }

    /// Adds the network of the pending request, which is kept apart for as long as it may be refused.
    pub(crate) fn with_request_applied(&self) -> Self {
        let mut record = self.clone();

        // Without a pause container, the engine keeps this list.
        if let Some(Request::ConnectEngineNetwork(network, settings)) = self.request.clone()
            && self.has_pause()
        {
            record.engine_endpoints.insert(network, *settings);
        }

        if let Some(Request::ConnectOverlay(new)) = self.request.clone() {
            let position = self.endpoint(&new.network.name);
            match position.and_then(|position| record.endpoints.get_mut(position)) {
                Some(present) => *present = *new,
                None => record.endpoints.push(*new),
            }
        }
        record
    }
}

impl Endpoint {
    /// Reads Docker's `EndpointSettings`.
    pub(crate) fn parse(network: Network, settings: &EndpointSettings) -> Result<Self, ApiError> {
        let fixed = &settings.ipam_config;
        for (is_set, flag) in [
            (!settings.links.is_empty(), "--link"),
            (!fixed.link_local_ips.is_empty(), "--link-local-ip"),
            (
                !settings.driver_opts.is_empty(),
                "--driver-opt (interface_name or driver_opts in Compose)",
            ),
            (
                settings.gw_priority != 0,
                "--gw-priority (gw_priority in Compose)",
            ),
        ] {
            if is_set {
                return Err(unsupported(flag, &network));
            }
        }

        let mut addresses = Vec::new();
        for text in [&fixed.ipv4_address, &fixed.ipv6_address] {
            addresses.extend(parse_optional::<IpAddr>(text, "address")?);
        }
        let mut endpoint = Self {
            network,
            aliases: settings.aliases.clone(),
            addresses,
            mac: None,
        };
        endpoint.request_mac(&settings.mac_address)?;
        Ok(endpoint)
    }

    /// Sets the MAC address, unless it is one that we derive from an IP address in this network.
    ///
    /// Tools that recreate a container send the old container's MAC address. That is tied to the old IP
    /// address, so the new container is given its own instead.
    pub(crate) fn request_mac(&mut self, text: &str) -> Result<(), ApiError> {
        let mac = parse_optional::<MacAddr>(text, "MAC address")?;
        self.mac = mac.filter(|mac| !self.is_derived(*mac));
        Ok(())
    }

    /// A derived MAC address is 02:42 and the last 32 bits of the IPv4 address, or of the IPv6
    /// address in a network without IPv4.
    fn is_derived(&self, mac: MacAddr) -> bool {
        let [0x02, 0x42, a, b, c, d] = mac.octets() else {
            return false;
        };
        let subnets = &self.network.subnets;
        let addr = IpAddr::from([a, b, c, d]);
        subnets.iter().any(|subnet| subnet.contains(&addr))
            || subnets.iter().all(|subnet| subnet.addr().is_ipv6())
    }
}

/// Keeps only the configurable fields of `EndpointSettings`. The rest, if copied from `inspect` output,
/// describe the old container.
pub(crate) fn engine_endpoint(settings: &EndpointSettings) -> EndpointSettings {
    EndpointSettings {
        aliases: settings.aliases.clone(),
        driver_opts: settings.driver_opts.clone(),
        gw_priority: settings.gw_priority,
        ipam_config: settings.ipam_config.clone(),
        links: settings.links.clone(),
        mac_address: chosen_mac(settings).unwrap_or_default().to_owned(),
        ..EndpointSettings::default()
    }
}

/// The MAC address in `EndpointSettings`, unless the engine has derived it from their IP address. A
/// container that kept such a MAC address would share it with the next owner of that IP address.
pub(crate) fn chosen_mac(settings: &EndpointSettings) -> Option<&str> {
    let mac = &settings.mac_address;
    let pair = mac
        .parse::<MacAddr>()
        .ok()
        .zip(settings.ip_address.parse().ok());
    let is_derived = pair.is_some_and(|(mac, addr)| NetworkAttachment::is_generated_mac(mac, addr));
    (!mac.is_empty() && !is_derived).then_some(mac)
}

/// Parses a field that may be empty.
pub(crate) fn parse_optional<T: std::str::FromStr>(
    text: &str,
    what: &str,
) -> Result<Option<T>, ApiError> {
    if text.is_empty() {
        return Ok(None);
    }
    let value = text.parse().map(Some);
    value.map_err(|_| ApiError::bad_request(format!("invalid {what} '{}'", truncated(text))))
}

pub(crate) fn unsupported(flag: &str, network: &Network) -> ApiError {
    let name = &network.name;
    ApiError::bad_request(format!(
        "{flag} is not supported in the overlay network {name}; leave it out"
    ))
}

pub(crate) fn cannot_write(error: io::Error) -> ApiError {
    let text = format!("cannot write the network files of the container: {error}");
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, text)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_the_choices_in_the_settings_of_a_predecessor_are_requests() {
        let mut network = overlay("app").network;
        network.subnets = vec!["10.0.1.0/24".parse().unwrap()];

        for (mac, is_chosen) in [
            ("02:42:0a:00:01:04", false),
            ("02:42:0a:00:02:04", true),
            ("06:00:0a:00:01:04", true),
        ] {
            let settings = json!({"MacAddress": mac, "IPAddress": "10.0.1.4", "EndpointID": "ab"});
            let settings = from_value(settings).unwrap();
            let endpoint = Endpoint::parse(network.clone(), &settings).unwrap();
            assert_eq!(endpoint.mac.is_some(), is_chosen, "{mac}");
            assert!(endpoint.addresses.is_empty());

            let expected = if is_chosen {
                json!({"MacAddress": mac})
            } else {
                json!({})
            };
            assert_eq!(engine_endpoint(&settings), from_value(expected).unwrap());
        }
    }

    #[test]
    fn pending_requests_keep_their_names_on_disk() {
        let name = || "app".to_owned();
        for (request, key) in [
            (Request::ConnectOverlay(overlay("app").into()), "connect"),
            (Request::DisconnectOverlay(name()), "disconnect"),
            (
                Request::ConnectEngineNetwork(name(), Box::default()),
                "join",
            ),
            (Request::DisconnectEngineNetwork(name()), "leave"),
        ] {
            assert!(json!(request).get(key).is_some(), "{request:?}");
        }
    }

    fn overlay(name: &str) -> Endpoint {
        let network = json!({"Id": "trsijjxxivbaus0h3gu8k5l1r", "Name": name, "Encrypted": false, "Internal": false, "Subnets": []});
        from_value(json!({"network": network})).unwrap()
    }
}
