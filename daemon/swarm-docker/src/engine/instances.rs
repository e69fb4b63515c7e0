//! The engine's instances of the swarm's bridge, macvlan and ipvlan networks. Each has the name of the swarm's
//! network, and clients see the two as one.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use swarm_api::{ContainerDetails, NetworkView};
use swarm_node::runtime::network_holder_name;
use swarm_state::object::EngineNetwork;

use super::Engine;
use super::client::unless_not_found;
use super::kind::task_of;
use super::lookup::QUERY_TIMEOUT;
use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::api::handlers::networks::lookup::engine_networks;

/// Finds such a network by its name or ID in the swarm.
pub(super) fn find(app: &AppState, term: &str) -> Option<Arc<EngineNetwork>> {
    engine_networks(app)
        .into_iter()
        .find(|network| network.spec.name == term || network.id.as_str() == term)
}

/// If `term` is such a network, creates its instance for a standalone container and returns true.
pub(super) async fn provide(app: &AppState, term: &str) -> Result<bool, ApiError> {
    let Some(network) = find(app, term) else {
        return Ok(false);
    };

    let name = &network.spec.name;
    if !network.spec.attachable {
        return Err(ApiError::forbidden(format!(
            "network {name} not manually attachable; create it with --attachable"
        )));
    }
    if name != term {
        return Err(ApiError::bad_request(format!(
            "the container engine knows this network only by its name; use {name}"
        )));
    }

    app.node.raw().create_engine_network(&network).await?;
    Ok(true)
}

/// Runs a request that may remove such networks from the swarm, and then frees their names and subnets on
/// this host. The node would do that too, but not in time for the client's next request.
pub(super) async fn remove_after(
    app: &AppState,
    engine: &Engine,
    request: impl Future<Output = Response>,
) -> Result<Response, ApiError> {
    let before = engine_networks(app);
    let response = request.await;

    for network in before {
        if response.status().is_success() && find(app, network.id.as_str()).is_none() {
            let name = &network.spec.name;
            let removed = engine
                .within(REMOVE_TIMEOUT, remove(app, engine, name))
                .await;
            removed.map_err(|error| {
                let text = format!(
                    "network {name} was removed from the swarm, but this node is still trying to \
                     remove it from its engine: {}",
                    error.message
                );
                ApiError::new(error.status, text)
            })?;
        }
    }
    Ok(response)
}

async fn remove(app: &AppState, engine: &Engine, name: &str) -> Result<(), ApiError> {
    // The error may be about the instance of another network.
    if let Err(error) = app.node.raw().remove_stale_engine_networks().await
        && inspect(engine, name).await?.is_some()
    {
        return Err(ApiError::new(StatusCode::CONFLICT, error.message));
    }
    Ok(())
}

async fn inspect(engine: &Engine, name: &str) -> Result<Option<NetworkView>, ApiError> {
    Ok(unless_not_found(engine.network(name).await)?.filter(is_instance))
}

/// Whether a network of the engine is the instance of one in the swarm.
pub(super) fn is_instance(network: &NetworkView) -> bool {
    network
        .labels
        .get("com.docker.swarm.overlay.network")
        .is_some_and(|id| !id.is_empty())
}

/// Adds this node's settings and containers to the swarm's view of a network.
pub(super) async fn add_to_network(
    app: &AppState,
    engine: &Engine,
    network: &mut NetworkView,
) -> Result<(), ApiError> {
    let Some(instance) = engine
        .within(QUERY_TIMEOUT, inspect(engine, &network.name))
        .await?
    else {
        return Ok(());
    };
    network.ipam = instance.ipam;
    network.options = instance.options;

    let tasks = app.node.raw().own_tasks();
    for (mut id, mut endpoint) in instance.containers.unwrap_or_default() {
        if let Some(own) = tasks
            .iter()
            .find(|own| network_holder_name(own.task.id.as_str()) == endpoint.name)
        {
            id.clone_from(&own.container.id);
            endpoint.name = own.task.container_name();
        }
        network
            .containers
            .get_or_insert_default()
            .insert(id, endpoint);
    }
    Ok(())
}

/// Adds a task's addresses in such networks to the details of its container.
pub(super) async fn add_to_container(
    app: &AppState,
    engine: &Engine,
    container: &mut ContainerDetails,
) -> Result<(), ApiError> {
    let Some(task) = task_of(container).filter(|_| !engine_networks(app).is_empty()) else {
        return Ok(());
    };

    let holder = engine.inspect(&network_holder_name(task.as_str())).await?;
    let networks = holder.unwrap_or_default().network_settings.networks;
    container.network_settings.networks.extend(networks);
    Ok(())
}

const REMOVE_TIMEOUT: Duration = Duration::from_secs(20);
