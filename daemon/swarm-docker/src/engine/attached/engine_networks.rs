//! The engine's own networks, such as Compose's default network, for a container that is also in
//! overlay networks.
//!
//! The engine adds interfaces only to the container that owns a namespace. So if there is a pause
//! container, it joins these networks in the container's place, with the container's names as aliases.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use axum::http::StatusCode;
use swarm_api::{ConnectRequest, EndpointSettings, sha256_hex};
use swarm_node::runtime::{HeldNamespace, remove_default_route};
use swarm_state::api_objects;

use super::observe::Snapshot;
use crate::api::app::records::{Record, Request};
use crate::api::error::ApiError;
use crate::engine::Engine;
use crate::engine::kind::Labelled as _;

/// Resolves `term` to the name under which the engine lists the network when a container is inspected.
pub(super) async fn name(engine: &Engine, term: &str) -> Result<String, ApiError> {
    // Podman has no networks with these names.
    if matches!(term, "host" | "none") {
        return Err(exclusive_mode(term));
    }

    let network = engine.network(term).await?;
    match network.name.as_str() {
        name @ ("host" | "none") => Err(exclusive_mode(name)),
        "bridge" if engine.is_podman() => Ok("podman".to_owned()),
        name => Ok(name.to_owned()),
    }
}

pub(super) fn exclusive_mode(mode: &str) -> ApiError {
    ApiError::bad_request(format!(
        "a container cannot have the network mode {mode:.80} and be in other networks"
    ))
}

/// Fails if we have to create the pause container's namespace, because the engine won't add interfaces to it.
pub(super) async fn check_possible(engine: &Engine, network: &str) -> Result<(), ApiError> {
    if HeldNamespace::can_use_engine_network(engine.socket()).await {
        return Ok(());
    }
    let text = format!(
        "this container cannot be in overlay networks and in the network {network} of the container \
         engine, because this daemon cannot see the \
         engine's processes, as in the demo. Use only overlay networks for it"
    );
    Err(ApiError::new(StatusCode::CONFLICT, text))
}

/// The networks that the namespace is in, and whether it has the container's current name there.
pub(super) fn observe(record: &Record, seen: &Snapshot) -> BTreeMap<String, bool> {
    let name = seen.details.name().to_owned();
    let mut networks = BTreeMap::new();
    for (network, endpoint) in &seen.networks {
        let needs_alias = record.has_pause() && has_dns(network);
        networks.insert(
            network.clone(),
            !needs_alias || endpoint.aliases.contains(&name),
        );
    }
    networks
}

/// Whether the pause container is still in a network that it should have left.
pub(super) fn is_leaving(record: &Record, seen: &Snapshot) -> bool {
    record.has_pause()
        && seen
            .networks
            .keys()
            .any(|network| network != "none" && !record.engine_endpoints.contains_key(network))
}

/// Connects the container that owns a namespace to `network`.
///
/// The engine names the interface without looking at the namespace, and fails if one of our
/// overlay interfaces has that name. So we choose the name where the engine lets us. It begins with
/// `eth`, because firewall rules in containers select their outside interfaces by that prefix.
pub(super) async fn connect(
    record: &Record,
    seen: &Snapshot,
    network: &str,
    overlay_interfaces: usize,
) -> Result<(), ApiError> {
    let mut settings = match (record.engine_endpoints.get(network), &record.request) {
        (Some(recorded), _) => recorded.clone(),
        (None, Some(Request::ConnectEngineNetwork(_, requested))) => (**requested).clone(),
        (None, _) => unreachable!("only requested networks are connected"),
    };
    if record.has_pause() && has_dns(network) {
        let name = seen.details.name();
        settings.aliases.retain(|alias| alias != name);
        settings.aliases.push(name.to_owned());
        settings.aliases.push(format!("{:.12}", record.container));
    }

    let engine = &seen.engine;
    let container = if record.has_pause() {
        seen.pause_details.name()
    } else {
        &record.container
    };
    let mut retries = 0;
    if overlay_interfaces > 0 {
        let interface = format!("eth{:.8}", sha256_hex(&[network.as_bytes()]));
        if engine.is_podman() {
            let request = libpod_request(container, &settings, &interface);
            return engine.connect_with_libpod(network, &request).await;
        }

        if engine.is_older_than(1, 48) {
            // Before Docker 28, each attempt uses the next number, even if the last one has failed.
            retries = overlay_interfaces;
        } else {
            settings
                .driver_opts
                .entry(INTERFACE_OPTION.to_owned())
                .or_insert(interface);
        }
    }

    let request = ConnectRequest::connect(container, settings);
    loop {
        match engine.change_network(network, "connect", &request).await {
            Err(error) if retries > 0 && error.status == StatusCode::INTERNAL_SERVER_ERROR => {
                retries -= 1
            }
            result => return result,
        }
    }
}

/// Translates the `EndpointSettings` that Podman's compatible API reads.
fn libpod_request(container: &str, settings: &EndpointSettings, interface: &str) -> LibpodConnect {
    let fixed = settings.ipam_config.clone();
    let mut static_ips = vec![
        settings.ip_address.clone(),
        fixed.ipv4_address,
        fixed.ipv6_address,
    ];
    static_ips.retain(|address| !address.is_empty());
    static_ips.dedup();

    LibpodConnect {
        container: container.to_owned(),
        interface_name: interface.to_owned(),
        aliases: settings.aliases.clone(),
        static_ips,
        static_mac: settings.mac_address.clone(),
        ..LibpodConnect::default()
    }
}

api_objects! {
    /// The body of `connect` in Podman's own API.
    struct LibpodConnect {
        container: String = "container",
        interface_name: String = "interface_name",
        aliases: Vec<String> = "aliases",
        static_ips: Vec<String> = "static_ips",
        static_mac: String = "static_mac",
    }
}

pub(super) async fn disconnect(
    engine: &Engine,
    container: &str,
    network: &str,
) -> Result<(), ApiError> {
    let request = ConnectRequest::force_disconnect(container);
    engine.change_network(network, "disconnect", &request).await
}

/// Docker's `EndpointSettings`, without the names of the pause container and of its interface.
pub(super) fn settings(
    request: &EndpointSettings,
    state: Option<&EndpointSettings>,
    record: &Record,
    container_name: &str,
) -> EndpointSettings {
    let aliases = request.aliases.clone();
    let mut dns_names = vec![container_name.to_owned()];
    dns_names.extend(
        aliases
            .iter()
            .filter(|alias| *alias != container_name)
            .cloned(),
    );
    dns_names.push(format!("{:.12}", record.container));

    EndpointSettings {
        aliases,
        driver_opts: request.driver_opts.clone(),
        dns_names,
        ..state.cloned().unwrap_or_default()
    }
}

/// The engine's DNS servers for the networks of a running container, as seen from its namespace.
pub(super) fn dns_servers(seen: &Snapshot) -> Vec<IpAddr> {
    // The engine also lists the networks of a pause container that has died, but without addresses.
    let mut networks = seen.networks.iter().filter(|(network, endpoint)| {
        has_dns(network)
            && !(endpoint.ip_address.is_empty() && endpoint.global_ipv6_address.is_empty())
    });

    // Podman's server listens at the gateway of each network.
    if seen.engine.is_podman() {
        let gateways = networks.filter_map(|(_, endpoint)| endpoint.gateway.parse().ok());
        return gateways.collect();
    }

    // Docker has a single server for all of a container's networks.
    Vec::from_iter(networks.next().map(|_| DOCKER_DNS.into()))
}

/// Returns the default bind address for published ports, if one of the container's bridge networks sets one.
pub(super) async fn default_host_addr(
    engine: &Engine,
    record: &Record,
) -> Result<Option<IpAddr>, ApiError> {
    for name in record.engine_endpoints.keys() {
        let network = engine.network(name).await?;
        if let Some(addr) = network
            .options
            .get("com.docker.network.bridge.host_binding_ipv4")
            && let Ok(addr) = addr.parse::<IpAddr>()
            && !addr.is_unspecified()
        {
            return Ok(Some(addr));
        }
    }
    Ok(None)
}

/// Whether the pause container is in a network in which the engine would publish ports.
pub(super) async fn has_external_bridge(
    engine: &Engine,
    record: &Record,
) -> Result<bool, ApiError> {
    for name in record.engine_endpoints.keys() {
        let network = engine.network(name).await?;
        if network.driver == "bridge" && !network.internal {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes the default route that older Docker versions add for an internal network. It goes nowhere, and
/// would prevent the container from using our gateway.
pub(super) async fn remove_dead_ends(seen: &Snapshot, namespace: &Path) -> Result<(), ApiError> {
    let engine = &seen.engine;
    let mut gateways: Vec<IpAddr> = Vec::new();
    for (name, settings) in &seen.networks {
        if engine.is_podman() || !has_dns(name) {
            continue;
        }
        let network = engine.network(name).await?;
        if network.internal {
            gateways.extend(settings.gateway.parse::<IpAddr>());
            gateways.extend(settings.ipv6_gateway.parse::<IpAddr>());
        }
    }

    for gateway in gateways {
        if let Err(error) = remove_default_route(namespace, gateway).await {
            let container = &seen.details.id;
            tracing::warn!(container, %error, "cannot remove a default route into an internal network");
        }
    }
    Ok(())
}

/// Only user-defined networks resolve the names of their containers.
fn has_dns(network: &str) -> bool {
    !matches!(network, "bridge" | "podman" | "host" | "none")
}

const INTERFACE_OPTION: &str = "com.docker.network.endpoint.ifname";
const DOCKER_DNS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
