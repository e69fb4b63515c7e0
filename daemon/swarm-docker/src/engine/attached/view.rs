//! Presents a container as the client requested it, hiding the pause container.

use std::path::Path;

use swarm_api::{ContainerDetails, EndpointSettings, MountPoint, NetworkView};
use swarm_node::{AttachmentStatus, MacAddr};
use swarm_state::object::NetworkAttachment;

use super::{attachments, engine_networks, pause};
use crate::api::app::AppState;
use crate::api::app::records::{Endpoint, Record};
use crate::engine::endpoints::{NetworkAddition, endpoint_settings};

/// The overlay networks and ports of the container with this name.
pub(crate) fn network_addition(app: &AppState, record: &Record, name: &str) -> NetworkAddition {
    let attachments = attachments::of(app, record);
    let status = app.containers.status(&record.key).unwrap_or_default();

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
        let settings =
            engine_networks::settings(endpoint, status.networks.get(network), record, name);
        addition.endpoints.insert(network.clone(), settings);
    }

    addition.ports = attachments::ports(&attachments);
    if addition.ports.is_empty() {
        addition.ports = status.engine_ports;
    }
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
pub(crate) fn replace_pause_containers(app: &AppState, network: &mut NetworkView) {
    let Some(containers) = &mut network.containers else {
        return;
    };

    let records = app.containers.all();
    for (id, mut entry) in std::mem::take(containers) {
        let name = entry.name.as_str();
        if !name.starts_with("swarm-pause.") {
            containers.insert(id, entry);
        } else if let Some((record, Some(status))) = records
            .iter()
            .find(|(record, _)| pause::of(app, record).name() == name)
            && record.engine_endpoints.contains_key(&network.name)
        {
            entry.name.clone_from(&status.name);
            containers.insert(record.container.clone(), entry);
        }
    }
}

/// Hides the files that we mount in `/etc`.
pub(crate) fn hide_own_files(app: &AppState, record: &Record, mounts: &mut Vec<MountPoint>) {
    let dir = app.containers.dir_of(record);
    mounts.retain(|mount| !Path::new(&mount.source).starts_with(&dir));
}

/// Restores the settings that we took over and hides our mounts in an engine response. This matters because
/// tools such as Portainer recreate containers from it.
pub(crate) fn restore_request(app: &AppState, record: &Record, container: &mut ContainerDetails) {
    hide_own_files(app, record, &mut container.mounts);
    if !record.has_pause() {
        return;
    }

    let settings = record.settings();
    let requested = settings.host_config;
    let host = &mut container.host_config;
    host.binds = requested.binds;
    host.dns = requested.dns;
    host.dns_options = requested.dns_options;
    host.dns_search = requested.dns_search;
    host.extra_hosts = requested.extra_hosts;
    host.links = requested.links;
    host.port_bindings = requested.port_bindings;
    host.publish_all_ports = requested.publish_all_ports;

    let config = &mut container.config;
    config.hostname = settings.hostname;
    config.exposed_ports.extend(settings.exposed_ports);
    if !settings.mac_address.is_empty() {
        config.mac_address = settings.mac_address;
    }
}

/// Builds the `EndpointSettings` for one network. `attachment` is `None` while the container is stopped.
fn settings(
    name: &str,
    endpoint: &Endpoint,
    attachment: Option<&AttachmentStatus>,
) -> EndpointSettings {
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
        settings.mac_address = requested.unwrap_or_default();
        settings.endpoint_id.clear();
    }
    for address in &endpoint.addresses {
        if address.is_ipv4() {
            settings.ipam_config.ipv4_address = address.to_string();
        } else {
            settings.ipam_config.ipv6_address = address.to_string();
        }
    }
    settings
}
