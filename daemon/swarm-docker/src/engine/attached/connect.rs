//! `docker network connect` and `disconnect`.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::request::Parts;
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
use crate::api::handlers::networks::lookup::is_predefined;
use crate::engine::client::encoded;
use crate::engine::instances;
use crate::engine::lookup;
use crate::engine::network_lookup::{Meaning, Purpose, is_local, resolve, wait_for_latest_state};
use crate::engine::{Engine, json_request, read_request};
use crate::engine::{
    kind::{is_running, is_task},
    lookup::Container,
};

/// A network that a container is to join.
pub(super) enum Target {
    Overlay(Network),
    /// A network or a network mode of the engine, by a term that the engine understands.
    OfEngine(String),
}

/// Handles `/networks/{term}/connect` and `disconnect`.
pub(crate) async fn change_network(
    app: &AppState,
    engine: &Engine,
    term: &str,
    action: &str,
    request: Request,
) -> Result<Response, ApiError> {
    let (parts, body) = read_request::<ConnectRequest>(request).await?;
    let details = match lookup::find(app, &body.container).await {
        Ok(Container::OfEngine(_, details)) if !is_task(&details) => details,
        Ok(_) => return Err(task_cannot_change()),

        // `disconnect --force` also takes the name of a container that no longer exists.
        Err(error) if action == "disconnect" && error.status == StatusCode::NOT_FOUND => {
            let meaning = resolve(app, term, Purpose::Remove).await?;
            let name = name_in_engine(app, &meaning).ok_or(error)?;
            return engine
                .forward(engine_request(parts, &name, action, &body)?)
                .await;
        }
        Err(error) => return Err(error),
    };

    let target = if action == "connect" {
        let target = network_to_join(app, term).await?;
        target
            .ok_or_else(|| ApiError::not_found(format!("network {} not found", truncated(term))))?
    } else {
        network_to_leave(app, term, &details).await?
    };

    match target {
        Target::Overlay(network) if action == "connect" => {
            let settings = body.endpoint_config.unwrap_or_default();
            connect(app, engine, network, &details, &settings).await?;
        }
        Target::Overlay(network) => disconnect(app, &network.name, &details).await?,
        Target::OfEngine(term) => {
            let request = engine_request(parts, &term, action, &body)?;
            let response =
                change_engine_network(app, engine, &term, action, &details, body, request).await?;

            // If it succeeds, Podman responds with a plain `OK`, which clients would try to parse as JSON.
            if !response.status().is_success() {
                return Ok(response);
            }
        }
    }
    Ok(StatusCode::OK.into_response())
}

fn task_cannot_change() -> ApiError {
    ApiError::forbidden(
        "this container is a task of a service; use `docker service update` with --network-add \
         or --network-rm",
    )
}

/// The client's request, for the network that the engine knows as `term`.
fn engine_request(
    mut parts: Parts,
    term: &str,
    action: &str,
    body: &ConnectRequest,
) -> Result<Request, ApiError> {
    let uri = format!("/networks/{}/{action}", encoded(term)).parse();
    parts.uri = uri.map_err(|_| ApiError::bad_request("the path is too long"))?;
    Ok(json_request(parts, body))
}

async fn change_engine_network(
    app: &AppState,
    engine: &Engine,
    term: &str,
    action: &str,
    details: &ContainerDetails,
    body: ConnectRequest,
    request: Request,
) -> Result<Response, ApiError> {
    let Some(record) = record_of(app, details).await else {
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
    } else if record.has_pause() && !record.engine_endpoints.contains_key(term) {
        Change::DisconnectEngineNetwork(engine_networks::name(engine, term).await?)
    } else {
        Change::DisconnectEngineNetwork(term.to_owned())
    };

    let call = Some(engine.forward_later(request));
    let response = app.containers.request(&record.key, change, call).await?;
    Ok(response.unwrap_or_default())
}

/// Looks up a network for a container, even one that this worker does not use yet. If it is a bridge, macvlan or
/// ipvlan network of the swarm, the engine has an instance of it afterwards.
pub(super) async fn network_to_join(
    app: &AppState,
    term: &str,
) -> Result<Option<Target>, ApiError> {
    if is_mode(term) {
        return Ok(Some(Target::OfEngine(term.to_owned())));
    }

    let in_swarm = match resolve(app, term, Purpose::Join).await? {
        Meaning::OfEngine(_) => return Ok(Some(Target::OfEngine(term.to_owned()))),
        Meaning::Own(network) | Meaning::OfLeader(network) if !is_local(&network) => network.id,
        Meaning::Own(_) | Meaning::OfLeader(_) | Meaning::Unknown => term.to_owned(),
    };

    if instances::find(app, &in_swarm).is_none() && is_in_swarm(app) {
        if let Some(network) = app.node.network(&in_swarm).await? {
            return Ok(Some(Target::Overlay(network)));
        }

        // It may be a new network of another kind. The leader has sent a worker those before that answer.
        wait_for_latest_state(app).await;
    }

    let Some(network) = instances::find(app, &in_swarm) else {
        return Ok(None);
    };
    instances::provide(app, &network).await?;
    Ok(Some(Target::OfEngine(network.spec.name.clone())))
}

/// A node that cannot start counts too, so that the lookup of a network says why.
pub(super) fn is_in_swarm(app: &AppState) -> bool {
    matches!(
        app.node.status().state,
        swarm_node::State::Active | swarm_node::State::Failed(_)
    )
}

/// Modes such as `container:ID` have a colon. In Podman, `host` and `none` are only modes, not networks.
fn is_mode(term: &str) -> bool {
    matches!(term, "" | "default") || is_predefined(term) || term.contains(':')
}

async fn network_to_leave(
    app: &AppState,
    term: &str,
    details: &ContainerDetails,
) -> Result<Target, ApiError> {
    let record = record_of(app, details).await.unwrap_or_default();
    let mut overlays = record.endpoints.iter().map(|endpoint| &endpoint.network);

    // The container's own networks come first. They need no lookup, and may no longer exist.
    if let Some(network) = overlays
        .clone()
        .find(|network| network.name == term || network.id.as_str() == term)
    {
        return Ok(Target::Overlay(network.clone()));
    }
    if is_mode(term)
        || record.engine_endpoints.contains_key(term)
        || details.network_settings.networks.contains_key(term)
    {
        return Ok(Target::OfEngine(term.to_owned()));
    }

    for Endpoint { network, .. } in &record.former_endpoints {
        if network.name == term || network.id.as_str() == term {
            return Ok(Target::Overlay(network.clone()));
        }
    }

    let meaning = resolve(app, term, Purpose::Remove).await?;
    if let Some(name) = name_in_engine(app, &meaning) {
        return Ok(Target::OfEngine(name));
    }
    let id = match &meaning {
        Meaning::Own(network) | Meaning::OfLeader(network) => &network.id,
        Meaning::OfEngine(_) | Meaning::Unknown => term,
    };
    let network = overlays.find(|network| network.id.as_str().starts_with(id));
    let network = network.ok_or_else(|| not_connected(&details.id, term))?;
    Ok(Target::Overlay(network.clone()))
}

/// `None` unless the engine provides the network.
fn name_in_engine(app: &AppState, meaning: &Meaning) -> Option<String> {
    match meaning {
        Meaning::OfEngine(network) => Some(network.name.clone()),
        Meaning::Own(network) => instances::find(app, &network.id).map(|_| network.name.clone()),
        Meaning::OfLeader(_) | Meaning::Unknown => None,
    }
}

async fn connect(
    app: &AppState,
    engine: &Engine,
    network: Network,
    details: &ContainerDetails,
    settings: &EndpointSettings,
) -> Result<(), ApiError> {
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

    // A container lists its networks by name, so it cannot be in two that share one.
    let is_name_taken = record.engine_endpoints.contains_key(&network)
        || details.network_settings.networks.contains_key(&network);
    if is_name_taken
        && instances::named(engine, &network)
            .await?
            .is_some_and(|found| is_local(&found))
    {
        return Err(ApiError::forbidden(format!(
            "this container is in a local network named {network} too; disconnect it from that first"
        )));
    }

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

#[cfg(test)]
mod tests {
    use super::*;

    /// A lookup may need the leader, without which these containers still have to start.
    #[test]
    fn the_modes_of_the_engine_are_not_looked_up_as_networks() {
        for term in ["", "default", "bridge", "host", "none", "container:web"] {
            assert!(is_mode(term), "{term:?}");
        }
        assert!(!is_mode("app"));
    }
}
