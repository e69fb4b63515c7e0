//! `POST /containers/create`. A container in overlay networks shares a pause container's namespace. The
//! engine rejects most network settings in that mode, so we take them out of the request and apply them
//! ourselves.

use std::net::IpAddr;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse as _, Response};
use serde_json::{Value, json};
use swarm_node::runtime::{EtcDir, HeldNamespace, NameDefaults};
use swarm_state::spec::LabelPlace;

use super::connect::overlay_network;
use super::{engine_networks, files, lifecycle, pause, policy, ports};
use crate::api::app::AppState;
use crate::api::app::records::{
    Endpoint, EngineEndpoint, Locked, Record, chosen_mac, parse_optional, unsupported,
};
use crate::api::error::ApiError;
use crate::api::handlers::unsupported as without_engine;
use crate::api::json::Fields as _;
use crate::engine::kind::name_of;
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

    let (parts, body) = read_request(request).await?;
    labels::check(&body, LabelPlace::Container)?;

    let created = match requested_networks(&app, &engine, &body).await? {
        Some(record) => create_attached(&app, &engine, parts, body, record).await?,
        None => create_plain(&engine, parts, body).await?,
    };
    Ok((StatusCode::CREATED, Json(created)).into_response())
}

/// Builds a record of the requested networks, starting with the one in `NetworkMode`. Returns `None` if none
/// is an overlay.
async fn requested_networks(
    app: &AppState,
    engine: &Engine,
    body: &Value,
) -> Result<Option<Record>, ApiError> {
    let mode = body.text(MODE);
    let mut requests: Vec<(&str, &Value)> = Vec::new();
    requests.extend(
        body.entries(ENDPOINTS)
            .map(|(name, endpoint)| (name.as_str(), endpoint)),
    );
    requests.sort_by_key(|(name, _)| *name != mode); // the mode's network sorts first

    let mut overlays = Vec::new();
    let mut of_engine = Vec::new();
    for (term, settings) in requests {
        match overlay_network(app, term).await? {
            Some(network) => overlays.push((network, settings)),
            None if matches!(term, "" | "default") => {}
            None => of_engine.push((term, settings)),
        }
    }

    // `NetworkMode` can name a network that `EndpointsConfig` does not list, so it is looked up as well.
    let overlay_mode = overlay_network(app, mode).await?;
    let is_engine_mode = overlay_mode.is_none() && !matches!(mode, "" | "default");
    overlays.extend(overlay_mode.map(|network| (network, &Value::Null)));
    if overlays.is_empty() {
        policy::check_absent(body)?;
        return Ok(None);
    }

    let mut record = Record {
        has_engine_namespace: HeldNamespace::can_use_engine_network(engine.socket()).await,
        ..Record::default()
    };
    for (term, settings) in of_engine {
        let name = engine_networks::name(engine, term).await?;
        engine_networks::check_possible(&record, &name)?;
        record
            .engine_endpoints
            .insert(name, EngineEndpoint::parse(settings));
    }

    // Validate the policy labels now, so that a mistake fails the create rather than the start.
    policy::check(body, record.engine_endpoints.keys())?;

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
        .any(|endpoint| endpoint.request.is_set("/Links"));
    for (network, settings) in overlays {
        if body.is_set("/HostConfig/Links") && !has_engine_links {
            return Err(unsupported("--link", &network));
        }
        if body.is_set("/NetworkDisabled") {
            return Err(unsupported("NetworkDisabled", &network));
        }

        let mut settings = settings.clone();
        if has_engine_links {
            settings.set(&["Links"], Value::Null);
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

    request_mac(&mut record, body.text("/MacAddress"))?;
    Ok(Some(record))
}

/// Before API 1.44, the MAC address is a setting of the container, and applies to its first network.
fn request_mac(record: &mut Record, mac: &str) -> Result<(), ApiError> {
    if mac.is_empty() {
        return Ok(());
    }

    if let Some(mode) = &record.engine_mode {
        if let Some(endpoint) = record.engine_endpoints.get_mut(mode) {
            endpoint.request.set(&["MacAddress"], mac);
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
async fn create_plain(engine: &Engine, parts: Parts, mut body: Value) -> Result<Value, ApiError> {
    let mut later = serde_json::Map::new();
    if engine.is_older_than(1, 44) && !engine.is_podman() && body.entries(ENDPOINTS).count() > 0 {
        later.extend(
            body.entries(ENDPOINTS)
                .map(|(name, endpoint)| (name.clone(), endpoint.clone())),
        );

        // The container is created in the network of its `NetworkMode`, or else in any of them.
        let first = later
            .remove_entry(body.text(MODE))
            .or_else(|| later.remove_entry(&later.keys().next()?.clone()));

        if let Some((name, settings)) = first {
            if let Some(mac) = chosen_mac(&settings) {
                body.set(&["MacAddress"], mac);
            }
            body.set(
                &["NetworkingConfig", "EndpointsConfig"],
                json!({name: settings}),
            );
        }
    }

    let created = read_json(engine.forward(json_request(parts, &body)).await?).await?;
    let id = created.text("/Id");
    for (network, settings) in later {
        let request = json!({"Container": id, "EndpointConfig": settings});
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
    mut body: Value,
    mut record: Record,
) -> Result<Value, ApiError> {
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

    // Run in a separate task, so that we still record the container's ID if the client disconnects.
    let tasks = &app.tasks;
    let app = app.clone();
    let engine = engine.clone();
    let task = tasks.spawn("container creation", async move {
        let mut locked = app.containers.lock_or_add(record).await;
        let created = create_with_pause(&app, &engine, &mut locked, parts, body).await;
        if created.is_err() {
            lifecycle::reconcile_or_log(&app, &engine, &mut locked).await;
        }
        created
    });
    task.await
        .ok_or_else(|| ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "the daemon is stopping"))?
}

async fn create_with_pause(
    app: &AppState,
    engine: &Engine,
    locked: &mut Locked<'_>,
    parts: Parts,
    mut body: Value,
) -> Result<Value, ApiError> {
    // Save the record before anything else exists, so that `reconcile` can clean up after a failure or a
    // crash.
    locked.save().await?;
    let dir = locked.dir();
    files::write_own(&dir, &locked.record, &[], &[], &NameDefaults::default()).await?;

    // Docker gives a container its pause container's hostname, which should default to the container's own
    // short ID. With Docker we therefore refer to the pause container by name and create it later, once the
    // ID is known.
    let pause = pause::of(app, &locked.record).name();
    if engine.is_podman() {
        pause::create(app, engine, &locked.record).await?;
    }

    // The engine would give the container the `/etc` files of its pause container. Mount our own instead,
    // unless the user mounts something there.
    let mut binds = body.items("/HostConfig/Binds").to_vec();
    let etc = EtcDir::new(&dir).path();
    for name in EtcDir::FILES {
        let target = format!("/etc/{name}");
        if !has_mount(&body, &target) {
            binds.push(format!("{}:{target}:z", etc.join(name).display()).into());
        }
    }

    body.set(&["HostConfig", "Binds"], binds);
    body.set(&["HostConfig", "NetworkMode"], format!("container:{pause}"));
    body.set(&["NetworkingConfig"], json!({}));

    if engine.is_podman() && matches!(body.text("/HostConfig/UTSMode"), "" | "private") {
        body.set(&["Hostname"], locked.record.setting("/Hostname").clone());
    }

    let created = read_json(engine.forward(json_request(parts, &body)).await?).await?;
    created.text("/Id").clone_into(&mut locked.record.container);
    if let Err(error) = complete(app, engine, locked).await {
        engine.discard_container(&locked.record.container).await;
        return Err(error);
    }
    Ok(created)
}

/// Performs the steps that need the container's ID.
async fn complete(
    app: &AppState,
    engine: &Engine,
    locked: &mut Locked<'_>,
) -> Result<(), ApiError> {
    let record = &mut locked.record;

    // As in Docker, the hostname defaults to the container's short ID.
    if let Some(settings) = record
        .settings
        .as_mut()
        .filter(|settings| !settings.is_set("/Hostname"))
    {
        settings.set(&["Hostname"], format!("{:.12}", record.container));
    }
    locked.save().await?;

    files::name_after(&locked.dir(), &locked.record.container).await?;
    if !engine.is_podman() {
        pause::create(app, engine, &locked.record).await?;
    }

    // The engine checks the settings of its networks only when they are connected.
    join_engine_networks(app, engine, locked).await
}

async fn join_engine_networks(
    app: &AppState,
    engine: &Engine,
    locked: &mut Locked<'_>,
) -> Result<(), ApiError> {
    if locked.record.engine_endpoints.is_empty() {
        return Ok(());
    }

    let details = engine
        .inspect(&locked.record.container)
        .await?
        .unwrap_or_default();
    engine_networks::join_outdated(app, engine, locked, name_of(&details)).await?;
    engine_networks::refresh(app, engine, &mut locked.record).await?;
    locked.save().await
}

/// Removes the network settings from the request and validates them.
fn take_settings(body: &mut Value) -> Result<Value, ApiError> {
    let mut settings = json!({"HostConfig": {"Binds": body.at("/HostConfig/Binds")}});
    settings.set(&["Domainname"], body.at("/Domainname").clone());
    for names in SETTINGS {
        if let Some(value) = body.pointer_mut(&format!("/{}", names.join("/"))) {
            settings.set(names, value.take());
        }
    }

    ports::check(&settings)?;
    for server in settings.texts("/HostConfig/Dns") {
        parse_optional::<IpAddr>(server, "DNS server")?;
    }
    Ok(settings)
}

/// Whether a request to create a container mounts something at `target`.
pub(crate) fn has_mount(body: &Value, target: &str) -> bool {
    body.texts("/HostConfig/Binds")
        .any(|bind| bind.split(':').nth(1) == Some(target))
        || body
            .items("/HostConfig/Mounts")
            .iter()
            .any(|mount| mount.text("/Target") == target)
}

const MODE: &str = "/HostConfig/NetworkMode";
const ENDPOINTS: &str = "/NetworkingConfig/EndpointsConfig";
/// The fields that conflict with the network mode `container:`.
const SETTINGS: [&[&str]; 10] = [
    &["Hostname"],
    &["ExposedPorts"],
    &["MacAddress"],
    &["HostConfig", "Dns"],
    &["HostConfig", "DnsOptions"],
    &["HostConfig", "DnsSearch"],
    &["HostConfig", "ExtraHosts"],
    &["HostConfig", "Links"],
    &["HostConfig", "PortBindings"],
    &["HostConfig", "PublishAllPorts"],
];
