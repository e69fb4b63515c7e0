//! `POST /containers/create`. A container in overlay networks shares a pause container's namespace. The
//! engine rejects most network settings in that mode, so we take them out of the request and apply them
//! ourselves.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::net::IpAddr;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse as _, Response};
use swarm_api::{
    ConnectRequest, ContainerConfig, Created, EndpointSettings, HostConfig, NetworkingConfig,
};
use swarm_node::Network;
use swarm_node::runtime::EtcDir;
use swarm_state::spec::LabelPlace;

use super::connect::{Target, is_in_swarm, network_to_join};
use super::{aliases, engine_networks, pause, policy, ports, worker};
use crate::api::app::AppState;
use crate::api::app::records::{
    self, Endpoint, Record, chosen_mac, engine_endpoint, parse_optional, unsupported,
};
use crate::api::app::workers::Job;
use crate::api::error::ApiError;
use crate::api::handlers::unsupported as without_engine;
use crate::engine::{Engine, json_request, labels, read_json, read_request};

/// `docker create`, `docker run`.
pub(crate) async fn create(
    State(app): State<AppState>,
    request: Request,
) -> Result<Response, ApiError> {
    let Some(engine) = app.engine() else {
        without_engine::drain(request.into_body()).await;
        return Err(without_engine::other().await);
    };

    let (parts, mut body) = read_request(request).await?;
    labels::check(&body, LabelPlace::Container)?;

    let overlays = look_up_networks(&app, &mut body).await?;
    let created = match requested_networks(&engine, &body, &overlays).await? {
        Some(record) => {
            // This is only a warning, because tools such as Watchtower create an existing container again.
            let conflicts = record.endpoints.iter().filter_map(|endpoint| {
                aliases::check_free(&app, &endpoint.network, &endpoint.aliases).err()
            });
            let warnings = Vec::from_iter(conflicts.map(|error| error.message));

            let mut created = create_attached(&app, &engine, parts, body, record).await?;
            created.warnings.extend(warnings);
            created
        }
        None => create_plain(&engine, parts, body).await?,
    };
    Ok((StatusCode::CREATED, Json(created)).into_response())
}

/// Returns the overlay networks of a request, by the terms that it has for them. The other networks get terms that
/// the engine understands.
async fn look_up_networks(
    app: &AppState,
    body: &mut ContainerConfig,
) -> Result<BTreeMap<String, Network>, ApiError> {
    let mut overlays = BTreeMap::new();
    if !is_in_swarm(app) {
        return Ok(overlays);
    }

    // `NetworkMode` can name a network that `EndpointsConfig` does not list.
    let mode = &mut body.host_config.network_mode;
    let endpoints = &mut body.networking_config.endpoints_config;
    let mut terms = BTreeSet::from_iter(endpoints.keys().cloned());
    terms.insert(mode.clone());

    for term in terms {
        match network_to_join(app, &term).await? {
            Some(Target::Overlay(network)) => {
                overlays.insert(term, network);
            }
            Some(Target::OfEngine(name)) => {
                if *mode == term {
                    mode.clone_from(&name);
                }
                if let Some(settings) = endpoints.remove(&term) {
                    endpoints.insert(name, settings);
                }
            }
            None => {}
        }
    }
    Ok(overlays)
}

/// Builds a record of the requested networks, starting with the one in `NetworkMode`. Returns `None` if none
/// is an overlay.
async fn requested_networks(
    engine: &Engine,
    body: &ContainerConfig,
    overlays_by_term: &BTreeMap<String, Network>,
) -> Result<Option<Record>, ApiError> {
    let mode = body.host_config.network_mode.as_str();
    let mut requests = Vec::from_iter(&body.networking_config.endpoints_config);
    requests.sort_by_key(|(name, _)| *name != mode); // the mode's network sorts first

    let mut overlays = Vec::new();
    let mut of_engine = Vec::new();
    for (term, settings) in requests {
        match overlays_by_term.get(term).cloned() {
            Some(network) => overlays.push((network, settings.clone())),
            None if matches!(term.as_str(), "" | "default") => {}
            None => of_engine.push((term, settings)),
        }
    }

    let overlay_mode = overlays_by_term.get(mode).cloned();
    let is_engine_mode = overlay_mode.is_none() && !matches!(mode, "" | "default");
    overlays.extend(overlay_mode.map(|network| (network, EndpointSettings::default())));
    if overlays.is_empty() {
        policy::check_absent(body)?;
        return Ok(None);
    }

    let mut record = Record::default();
    for (term, settings) in of_engine {
        let name = engine_networks::name(engine, term).await?;
        engine_networks::check_possible(engine, &name).await?;
        record
            .engine_endpoints
            .insert(name, engine_endpoint(settings));
    }

    // Validate the policy labels now, so that a mistake fails the create rather than the start.
    policy::parse(body)?;

    // As in Docker, the mode alone does not connect a network if the request lists others.
    if is_engine_mode {
        if matches!(mode, "host" | "none") || mode.contains(':') {
            return Err(engine_networks::exclusive_mode(mode));
        }
        record.engine_mode = Some(engine_networks::name(engine, mode).await?);
    }

    // Compose repeats a service's links for each network. If an engine network provides them, drop them from
    // the overlays instead of failing.
    let has_engine_links = record
        .engine_endpoints
        .values()
        .any(|endpoint| !endpoint.links.is_empty());
    for (network, mut settings) in overlays {
        if !body.host_config.links.is_empty() && !has_engine_links {
            return Err(unsupported("--link", &network));
        }
        if record.engine_endpoints.contains_key(&network.name) {
            let name = &network.name;
            return Err(ApiError::bad_request(format!(
                "a container cannot be in two networks named {name}"
            )));
        }
        if body.network_disabled {
            return Err(unsupported("NetworkDisabled", &network));
        }

        if has_engine_links {
            settings.links.clear();
        }

        // Deduplicate, since the same network may be given once by name and once by ID.
        if record
            .endpoints
            .iter()
            .all(|endpoint| endpoint.network.id != network.id)
        {
            record.endpoints.push(Endpoint::parse(network, &settings)?);
        }
    }

    request_mac(&mut record, &body.mac_address)?;
    Ok(Some(record))
}

/// Before API 1.44, the MAC address is a setting of the container, and applies to its first network.
fn request_mac(record: &mut Record, mac: &str) -> Result<(), ApiError> {
    if mac.is_empty() {
        return Ok(());
    }

    if let Some(mode) = &record.engine_mode {
        if let Some(endpoint) = record.engine_endpoints.get_mut(mode) {
            mac.clone_into(&mut endpoint.mac_address);
        }
    } else if let Some(first) = record
        .endpoints
        .first_mut()
        .filter(|endpoint| endpoint.mac.is_none())
    {
        first.request_mac(mac)?;
    }
    Ok(())
}

/// Creates a container in the engine's networks.
///
/// Since API 1.44, clients can request several networks and per-network MAC addresses here. Older Docker
/// versions reject the former and ignore the latter, so we create with one network and connect the rest
/// afterwards.
async fn create_plain(
    engine: &Engine,
    parts: Parts,
    mut body: ContainerConfig,
) -> Result<Created, ApiError> {
    let mut later = BTreeMap::new();
    if engine.is_older_than(1, 44) && !engine.is_podman() {
        let endpoints = &mut body.networking_config.endpoints_config;
        later.append(endpoints);

        // The container is created in the network of its `NetworkMode`, or else in any of them.
        let first = later
            .remove_entry(&body.host_config.network_mode)
            .or_else(|| later.pop_first());

        if let Some((name, settings)) = first {
            if let Some(mac) = chosen_mac(&settings) {
                mac.clone_into(&mut body.mac_address);
            }
            endpoints.insert(name, settings);
        }
    }

    let created: Created = read_json(engine.forward(json_request(parts, &body)).await?).await?;
    let id = &created.id;
    for (network, settings) in later {
        let request = ConnectRequest::connect(id, settings);
        if let Err(error) = engine.change_network(&network, "connect", &request).await {
            engine.discard_container(id).await;
            return Err(error);
        }
    }
    Ok(created)
}

async fn create_attached(
    app: &AppState,
    engine: &Engine,
    parts: Parts,
    mut body: ContainerConfig,
    mut record: Record,
) -> Result<Created, ApiError> {
    if let Some(reason) = app
        .node
        .raw()
        .engine()
        .and_then(|engine| engine.incompatibility)
    {
        return Err(ApiError::unimplemented(reason));
    }

    // The container has no ID yet, so the record gets a key of its own, in the form of a short ID.
    record.key = format!("{:012x}", rand::random::<u64>() >> 16);
    record.settings = Some(take_settings(&mut body)?);

    // The engine would give the container the `/etc` files of its pause container. Mount our own instead,
    // unless the user mounts something there.
    let etc = EtcDir::new(&app.containers.dir_of(&record)).path();
    for name in EtcDir::FILES {
        let target = format!("/etc/{name}");
        if !has_mount(&body, &target) {
            let bind = format!("{}:{target}:z", etc.join(name).display());
            body.host_config.binds.push(bind);
        }
    }

    // Docker keeps the name of a container that does not exist yet, so the pause container can be replaced later.
    let pause = pause::of(app, &record).name();
    body.host_config.network_mode = format!("container:{pause}");
    body.networking_config = NetworkingConfig::default();

    if engine.is_podman() && matches!(body.host_config.uts_mode.as_str(), "" | "private") {
        body.hostname = record.settings().hostname;
    }

    let key = record.key.clone();
    let call = engine.forward_later(json_request(parts, &body));
    let (job, answer) = Job::new(Some(records::Request::Create), Some(call));
    worker::start(app, record, job);
    if let Some(response) = answer.await? {
        return read_json(response).await;
    }

    // The engine's answer was lost, but the worker has found the container.
    let record = app.containers.with_key(&key);
    let record = record.ok_or_else(|| ApiError::not_found("the new container has been removed"))?;
    Ok(Created {
        id: record.container,
        ..Created::default()
    })
}

/// Removes the settings that conflict with the network mode `container:` from the request, and validates them.
fn take_settings(body: &mut ContainerConfig) -> Result<ContainerConfig, ApiError> {
    let host = &mut body.host_config;
    let settings = ContainerConfig {
        hostname: take(&mut body.hostname),
        domain_name: body.domain_name.clone(),
        exposed_ports: take(&mut body.exposed_ports),
        mac_address: take(&mut body.mac_address),
        host_config: HostConfig {
            binds: host.binds.clone(),
            dns: take(&mut host.dns),
            dns_options: take(&mut host.dns_options),
            dns_search: take(&mut host.dns_search),
            extra_hosts: take(&mut host.extra_hosts),
            links: take(&mut host.links),
            port_bindings: take(&mut host.port_bindings),
            publish_all_ports: take(&mut host.publish_all_ports),
            sysctls: host.sysctls.clone(),
            ..HostConfig::default()
        },
        ..ContainerConfig::default()
    };

    ports::check(&settings)?;
    for server in &settings.host_config.dns {
        parse_optional::<IpAddr>(server, "DNS server")?;
    }
    Ok(settings)
}

/// Whether a request to create a container mounts something at `target`.
pub(crate) fn has_mount(body: &ContainerConfig, target: &str) -> bool {
    body.host_config
        .binds
        .iter()
        .any(|bind| bind.split(':').nth(1) == Some(target))
        || body
            .host_config
            .mounts
            .iter()
            .any(|mount| mount.target == target)
}
