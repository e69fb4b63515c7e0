//! `docker network connect` and `disconnect`.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use swarm_api::{ConnectRequest, ContainerDetails, EndpointSettings};
use swarm_node::Network;

use super::lifecycle::{find_namespace, make_way_for_engine, reconcile, reconcile_or_log};
use super::{default_route, engine_networks, pause, policy};
use crate::api::app::AppState;
use crate::api::app::records::{Endpoint, EngineEndpoint, Locked, Record};
use crate::api::error::{ApiError, truncated};
use crate::api::handlers::networks::lookup::{find_own, is_predefined};
use crate::engine::instances;
use crate::engine::lookup;
use crate::engine::lookup::is_of_engine;
use crate::engine::{Engine, json_request, read_request};
use crate::engine::{
    kind::{Labelled as _, is_running, is_task},
    lookup::Container,
};

/// Handles `/networks/{term}/connect` and `disconnect` for an overlay network.
pub(crate) async fn change_network(
    app: &AppState,
    term: &str,
    action: &str,
    request: Request,
) -> Result<Response, ApiError> {
    let (_, body) = read_request::<ConnectRequest>(request).await?;
    let found = lookup::find(app, &body.container).await?;

    match found {
        Container::OfEngine(engine, details) if !is_task(&details) => {
            if action == "connect" {
                connect(
                    app,
                    &engine,
                    term,
                    &details,
                    &body.endpoint_config.unwrap_or_default(),
                )
                .await?;
            } else {
                disconnect(app, &engine, term, &details).await?;
            }
            Ok(StatusCode::OK.into_response())
        }
        Container::OfEngine(..) | Container::Process(_) => Err(ApiError::forbidden(
            "this container is a task of a service; use `docker service update` with --network-add \
             or --network-rm",
        )),
    }
}

/// Handles `/networks/{term}/connect` and `disconnect` for an engine network.
pub(crate) async fn change_engine_network(
    app: &AppState,
    engine: &Engine,
    term: &str,
    action: &str,
    request: Request,
) -> Result<Response, ApiError> {
    let (parts, body) = read_request::<ConnectRequest>(request).await?;
    let request = json_request(parts, &body);

    // `disconnect --force` also takes the name of a container that no longer exists.
    let details = match lookup::find(app, &body.container).await {
        Ok(Container::OfEngine(_, details)) => details,
        Err(error) if action == "connect" => return Err(error),
        _ => return engine.forward(request).await,
    };
    let Some(record) = app.containers.of(&details.id) else {
        return engine.forward(request).await;
    };
    let Some(mut locked) = app.containers.lock(&record.key).await else {
        return engine.forward(request).await;
    };

    if action == "connect" {
        policy::check(&details.config, [&truncated(term)])?;
    }

    let namespace = find_namespace(app, &locked.record, &details).await.ok();
    default_route::yield_during(namespace.as_deref(), async {
        if action == "disconnect" && !record.has_pause() {
            let response = engine.forward(request).await;
            reconcile(app, engine, &mut locked).await?;
            return response;
        }

        // If a pause container owns the namespace, it joins or leaves in the container's place.
        let network = engine_networks::name(engine, term).await?;
        let settings = &body.endpoint_config.unwrap_or_default();
        if action == "disconnect" {
            disconnect_pause(app, engine, &mut locked, &network).await?;
        } else if record.has_pause() {
            let endpoint = EngineEndpoint::parse(settings);
            connect_pause(app, engine, &mut locked, network, endpoint, &details).await?;
        } else {
            connect_owner(app, engine, &mut locked, &network, settings, &details).await?;
        }
        Ok(StatusCode::OK.into_response())
    })
    .await
}

/// Connects a container that owns its namespace to an engine network.
async fn connect_owner(
    app: &AppState,
    engine: &Engine,
    locked: &mut Locked<'_>,
    network: &str,
    settings: &EndpointSettings,
    details: &ContainerDetails,
) -> Result<(), ApiError> {
    // Scripts often repeat `connect` and ignore the error, and that must not interrupt anything.
    if is_running(details) && details.network_settings.networks.contains_key(network) {
        return Err(already_connected(details, network));
    }

    make_way_for_engine(app, &mut locked.record, details).await?;
    let interfaces = engine_networks::overlay_interfaces(app, &locked.record);
    let id = &details.id;
    let joined = engine_networks::join(engine, id, network, settings.clone(), interfaces).await;

    let reconciled = reconcile(app, engine, locked).await;
    joined.and(reconciled)
}

async fn disconnect_pause(
    app: &AppState,
    engine: &Engine,
    locked: &mut Locked<'_>,
    network: &str,
) -> Result<(), ApiError> {
    if locked.record.engine_endpoints.remove(network).is_none() {
        return Err(not_connected(&locked.record.container, network));
    }

    let pause = pause::of(app, &locked.record).name();
    engine_networks::disconnect_pause(engine, &pause, network).await?;
    locked.save().await?;
    reconcile(app, engine, locked).await
}

async fn connect_pause(
    app: &AppState,
    engine: &Engine,
    locked: &mut Locked<'_>,
    network: String,
    endpoint: EngineEndpoint,
    details: &ContainerDetails,
) -> Result<(), ApiError> {
    engine_networks::check_possible(&locked.record, &network)?;
    if is_running(details) && locked.record.engine_endpoints.contains_key(&network) {
        return Err(already_connected(details, &network));
    }

    locked
        .record
        .engine_endpoints
        .insert(network.clone(), endpoint);
    let joined = engine_networks::join_outdated(app, engine, locked, details.name()).await;

    if joined.is_err() {
        locked.record.engine_endpoints.remove(&network);
        locked.save().await?;
    }

    let reconciled = reconcile(app, engine, locked).await;
    joined.and(reconciled)
}

/// Looks up an overlay network by name or ID, even on a worker. Returns `None` if the engine should handle `term`.
pub(super) async fn overlay_network(
    app: &AppState,
    term: &str,
) -> Result<Option<Network>, ApiError> {
    // Modes such as `container:ID` have a colon.
    let is_mode = matches!(term, "" | "default") || is_predefined(term) || term.contains(':');
    let is_in_swarm = app.node.status().state == swarm_node::State::Active;
    if is_mode
        || !is_in_swarm
        || instances::provide(app, term).await?
        || is_of_engine(app, term).await
    {
        return Ok(None);
    }

    let id = find_own(app, term)
        .filter(|network| network.scope == "swarm")
        .map(|network| network.id);
    let term = id.as_deref().unwrap_or(term);
    Ok(app.node.network(term).await?)
}

async fn connect(
    app: &AppState,
    engine: &Engine,
    term: &str,
    details: &ContainerDetails,
    settings: &EndpointSettings,
) -> Result<(), ApiError> {
    let Some(network) = overlay_network(app, term).await? else {
        let text = format!("network {} not found", truncated(term));
        return Err(ApiError::not_found(text));
    };
    let endpoint = Endpoint::parse(network, settings)?;
    let network = endpoint.network.name.clone();

    let id = &details.id;
    let record = match app.containers.of(id) {
        Some(record) => record,
        None => record_without_pause(details)?,
    };
    let joined = engine_networks::joined(&record, details);
    policy::check(&details.config, joined.map(|(name, _)| name))?;

    // A container that was stopped when Docker left its own swarm still refers to that swarm's
    // network, and Docker would refuse to start it.
    if !is_running(details) && details.network_settings.networks.contains_key(&network) {
        let request = ConnectRequest::force_disconnect(id);
        engine
            .change_network(&network, "disconnect", &request)
            .await?;
    }

    app.containers.check_loaded(&record.key)?;
    let mut locked = app.containers.lock_or_add(record).await;
    let before = locked.record.endpoints.clone();

    // As in Docker, reconnecting a stopped container replaces its settings.
    match locked
        .record
        .endpoints
        .iter_mut()
        .find(|endpoint| endpoint.network.name == network)
    {
        Some(_) if is_running(details) => return Err(already_connected(details, &network)),
        Some(present) => *present = endpoint,
        None => locked.record.endpoints.push(endpoint),
    }
    locked.save().await?;

    // Roll back on failure, or the watcher would keep retrying a connection that we reported as failed.
    let connected = reconcile(app, engine, &mut locked).await;
    if connected.is_err() {
        locked.record.endpoints = before;
        locked.save().await?;
        reconcile_or_log(app, engine, &mut locked).await;
    }
    connected
}

/// Creates the record for a container that was created without overlay networks, if its network mode allows them.
fn record_without_pause(details: &ContainerDetails) -> Result<Record, ApiError> {
    let mode = &details.host_config.network_mode;
    if mode == "host" || mode.contains(':') {
        return Err(ApiError::bad_request(
            "container sharing network namespace with another container or host cannot be \
             connected to any other network",
        ));
    }

    let id = &details.id;
    Ok(Record {
        // The key becomes a directory name, so it must not contain anything special.
        key: id.chars().filter(char::is_ascii_alphanumeric).collect(),
        container: id.to_owned(),
        ..Record::default()
    })
}

async fn disconnect(
    app: &AppState,
    engine: &Engine,
    term: &str,
    details: &ContainerDetails,
) -> Result<(), ApiError> {
    let id = &details.id;
    if let Some(record) = app.containers.of(id)
        && let Some(mut locked) = app.containers.lock(&record.key).await
    {
        let endpoints = &mut locked.record.endpoints;
        let by_name = endpoints
            .iter()
            .position(|endpoint| endpoint.network.name == term);
        let by_id = endpoints
            .iter()
            .position(|endpoint| endpoint.network.id.as_str().starts_with(term));
        if let Some(position) = by_name.or(by_id) {
            endpoints.remove(position);
            locked.save().await?;
            return reconcile(app, engine, &mut locked).await;
        }
    }

    Err(not_connected(id, term))
}

fn already_connected(details: &ContainerDetails, network: &str) -> ApiError {
    let name = details.name();
    ApiError::forbidden(format!(
        "endpoint with name {name} already exists in network {network}"
    ))
}

fn not_connected(id: &str, network: &str) -> ApiError {
    let network = truncated(network);
    ApiError::bad_request(format!(
        "container {id} is not connected to network {network}"
    ))
}
