//! `docker network connect` and `disconnect`.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use swarm_api::{ConnectRequest, ContainerDetails, EndpointSettings};
use swarm_node::Network;

use super::forward::record_of;
use super::reconcile::not_connected;
use super::{aliases, engine_networks, policy, worker};
use crate::api::app::AppState;
use crate::api::app::records::{Endpoint, Record, Request as Change, engine_endpoint};
use crate::api::app::workers::Job;
use crate::api::error::{ApiError, truncated};
use crate::api::handlers::networks::lookup::{find_own, is_predefined};
use crate::engine::instances;
use crate::engine::lookup;
use crate::engine::lookup::is_of_engine;
use crate::engine::{Engine, json_request, read_request};
use crate::engine::{
    kind::{is_running, is_task},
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
                disconnect(app, term, &details).await?;
            }
            Ok(StatusCode::OK.into_response())
        }
        Container::OfEngine(..) | Container::Process(_) => Err(task_cannot_change()),
    }
}

fn task_cannot_change() -> ApiError {
    ApiError::forbidden(
        "this container is a task of a service; use `docker service update` with --network-add \
         or --network-rm",
    )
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
        Ok(Container::OfEngine(_, details)) if !is_task(&details) => details,
        Ok(_) => return Err(task_cannot_change()),
        Err(error) if action == "connect" || error.status != StatusCode::NOT_FOUND => {
            return Err(error);
        }
        Err(_) => return engine.forward(request).await,
    };
    let Some(record) = record_of(app, &details).await else {
        return engine.forward(request).await;
    };

    let change = if action == "connect" {
        policy::check_engine_networks(&details.config, [&truncated(term)])?;
        let network = engine_networks::name(engine, term).await?;
        let mut settings = body.endpoint_config.unwrap_or_default();
        if record.has_pause() {
            engine_networks::check_possible(engine, &network).await?;
            settings = engine_endpoint(&settings);
        }
        Change::ConnectEngineNetwork(network, settings.into())
    } else if record.has_pause() {
        Change::DisconnectEngineNetwork(engine_networks::name(engine, term).await?)
    } else {
        Change::DisconnectEngineNetwork(term.to_owned())
    };

    let call = Some(engine.forward_later(request));
    let response = app.containers.request(&record.key, change, call).await?;
    Ok(response.unwrap_or_default())
}

/// Looks up an overlay network by name or ID, even on a worker. Returns `None` if the engine should handle `term`.
pub(super) async fn overlay_network(
    app: &AppState,
    term: &str,
) -> Result<Option<Network>, ApiError> {
    // Modes such as `container:ID` have a colon.
    let is_mode = matches!(term, "" | "default") || is_predefined(term) || term.contains(':');

    // A node that cannot start counts too, so that the lookup below says why.
    let is_in_swarm = matches!(
        app.node.status().state,
        swarm_node::State::Active | swarm_node::State::Failed(_)
    );
    if is_mode
        || !is_in_swarm
        || instances::provide(app, term).await?
        || is_of_engine(app, term).await?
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
    aliases::check_free(
        app,
        &endpoint.network,
        &aliases::chosen(&endpoint, &details.config),
    )?;
    let network = endpoint.network.name.clone();

    let id = &details.id;
    let record = match record_of(app, details).await.filter(Record::has_pause) {
        Some(record) => record,
        None => {
            let record = record_without_pause(details)?;
            policy::check_engine_networks(
                &details.config,
                details.network_settings.networks.keys(),
            )?;
            record
        }
    };

    // A container that was stopped when Docker left its own swarm still refers to that swarm's
    // network, and Docker would refuse to start it.
    if !is_running(details) && details.network_settings.networks.contains_key(&network) {
        engine_networks::disconnect(engine, id, &network).await?;
    }

    app.containers.check_loaded(&record.key)?;
    let (job, answer) = Job::new(Some(Change::ConnectOverlay(endpoint.into())), None);
    worker::start(app, record, job);
    answer.await.map(drop)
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
    term: &str,
    details: &ContainerDetails,
) -> Result<(), ApiError> {
    let record = record_of(app, details).await;
    let record = record.ok_or_else(|| not_connected(&details.id, term))?;

    let change = Change::DisconnectOverlay(term.to_owned());
    app.containers
        .request(&record.key, change, None)
        .await
        .map(drop)
}
