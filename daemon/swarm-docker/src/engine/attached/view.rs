//! Presents a container as the client requested it, hiding the pause container.

use std::path::Path;

use serde_json::{Value, json};
use swarm_node::{Attachment, MacAddr};
use swarm_state::object::NetworkAttachment;

use super::{engine_networks, lifecycle, pause};
use crate::api::app::AppState;
use crate::api::app::records::{Endpoint, Record};
use crate::api::json::Fields as _;
use crate::engine::endpoints::{NetworkAddition, endpoint_settings};

/// The overlay networks and ports of the container with this name.
pub(crate) fn network_addition(app: &AppState, record: &Record, name: &str) -> NetworkAddition {
    let attachments = lifecycle::attachments(app, record);

    let mut addition = NetworkAddition::default();
    for endpoint in &record.endpoints {
        let network = &endpoint.network.name;
        let attachment = attachments
            .iter()
            .find(|attachment| attachment.network == *network);
        let settings = settings(name, endpoint, attachment);
        addition.endpoints.insert(network.clone(), settings);
    }

    for (network, endpoint) in &record.engine_endpoints {
        let settings = engine_networks::settings(endpoint, record, name);
        addition.endpoints.insert(network.clone(), settings);
    }

    addition.ports.clone_from(&record.ports);
    if record.has_pause() {
        // The engine only knows that the container shares the namespace of its pause container. Report a network
        // as the mode instead, preferring the one that was requested.
        let requested = record
            .engine_mode
            .iter()
            .filter(|mode| record.engine_endpoints.contains_key(*mode));
        let overlays = record
            .endpoints
            .iter()
            .map(|endpoint| &endpoint.network.name);
        let first = requested
            .chain(overlays)
            .chain(record.engine_endpoints.keys())
            .next();
        addition.mode = Some(first.map_or("none", String::as_str).to_owned());
    }
    addition
}

/// Rewrites an engine network's `inspect` output, replacing each pause container with the container it stands
/// for, or hiding it if there is none.
pub(crate) fn replace_pause_containers(app: &AppState, network: &mut Value) {
    let network_name = network.text("/Name").to_owned();
    let Some(Value::Object(containers)) = network.get_mut("Containers") else {
        return;
    };

    let records = app.containers.all();
    for (id, mut entry) in std::mem::take(containers) {
        let name = entry.text("/Name");
        if !name.starts_with("swarm-pause.") {
            containers.insert(id, entry);
        } else if let Some(record) = records
            .iter()
            .find(|record| pause::of(app, record).name() == name)
            && let Some(endpoint) = record.engine_endpoints.get(&network_name)
        {
            entry.set(&["Name"], endpoint.joined_as.as_str());
            containers.insert(record.container.clone(), entry);
        }
    }
}

/// Restores the settings that we took over and hides our mounts in an engine response. This matters because
/// tools such as Portainer recreate containers from it.
pub(crate) fn restore_request(app: &AppState, record: &Record, container: &mut Value) {
    let dir = app.containers.dir_of(record);
    if let Some(Value::Array(mounts)) = container.get_mut("Mounts") {
        mounts.retain(|mount| !Path::new(mount.text("/Source")).starts_with(&dir));
    }

    // List entries have no `Config`, so there is nothing more to restore.
    if !record.has_pause() || container.get("Config").is_none() {
        return;
    }
    for (name, value) in record.setting("/HostConfig").entries("") {
        container.set(&["HostConfig", name], value.clone());
    }
    container.set(&["Config", "Hostname"], record.setting("/Hostname").clone());
    if record.setting("").is_set("/MacAddress") {
        container.set(
            &["Config", "MacAddress"],
            record.setting("/MacAddress").clone(),
        );
    }
    for (port, value) in record.setting("/ExposedPorts").entries("") {
        container.set(&["Config", "ExposedPorts", port], value.clone());
    }
}

/// Builds the `EndpointSettings` for one network. `attachment` is `None` while the container is stopped.
fn settings(name: &str, endpoint: &Endpoint, attachment: Option<&Attachment>) -> Value {
    let interface = NetworkAttachment {
        network_id: attachment
            .map_or(endpoint.network.id, |attachment| attachment.network_id())
            .into(),
        addresses: attachment
            .map(|attachment| attachment.addresses.clone())
            .unwrap_or_default(),
        mac: attachment.map_or(MacAddr::ZERO, |attachment| attachment.mac),
        aliases: endpoint.aliases.clone(),
    };

    let mut settings = endpoint_settings(name, &interface);
    if attachment.is_none() {
        let requested = endpoint.mac.map(|mac| mac.to_string());
        settings.set(&["MacAddress"], requested.unwrap_or_default());
        settings.set(&["EndpointID"], "");
    }
    for address in &endpoint.addresses {
        let field = if address.is_ipv4() {
            "IPv4Address"
        } else {
            "IPv6Address"
        };
        settings.set(&["IPAMConfig", field], json!(address));
    }
    settings
}
