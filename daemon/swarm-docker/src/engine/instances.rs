//! The engine's instances of the swarm's bridge, macvlan and ipvlan networks. Each has the name of the swarm's
//! network, and clients see the two as one.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use swarm_api::{ConnectRequest, ContainerDetails, NetworkView};
use swarm_node::State;
use swarm_node::runtime::network_holder_name;
use swarm_state::object::EngineNetwork;
use tokio::time::timeout;

use super::Engine;
use super::kind::{is_running, task_of};
use super::lookup::QUERY_TIMEOUT;
use crate::api::app::AppState;
use crate::api::app::records::engine_endpoint;
use crate::api::error::ApiError;
use crate::api::handlers::networks::InUseByContainers;
use crate::api::handlers::networks::lookup::engine_networks;

/// Finds such a network by its name or ID in the swarm.
pub(super) fn find(app: &AppState, term: &str) -> Option<Arc<EngineNetwork>> {
    engine_networks(app)
        .into_iter()
        .find(|network| network.spec.name == term || network.id.as_str() == term)
}

/// Creates the instance of a network for a standalone container, unless it exists.
pub(super) async fn provide(app: &AppState, network: &EngineNetwork) -> Result<(), ApiError> {
    if !network.spec.attachable {
        return Err(ApiError::forbidden(format!(
            "network {} not manually attachable; create it with --attachable",
            network.spec.name
        )));
    }
    Ok(app.node.raw().create_engine_network(network).await?)
}

/// Brings back the instance with this name if somebody has removed it at the engine, and returns it. `None` if the
/// name belongs to another kind of network.
pub(super) async fn restore(
    app: &AppState,
    engine: &Engine,
    name: &str,
) -> Result<Option<NetworkView>, ApiError> {
    let Some(network) = find(app, name) else {
        return Ok(None);
    };
    if let Some(present) = named(engine, name).await? {
        return Ok(is_instance(&present).then_some(present));
    }

    provide(app, &network).await?;
    inspect(engine, name).await
}

/// Prepares the start of a container whose instances may have been removed or replaced while it was stopped.
pub(super) async fn reconnect(
    app: &AppState,
    engine: &Engine,
    container: &ContainerDetails,
) -> Result<(), ApiError> {
    // Podman does not remove a network that a stopped container is in.
    if is_running(container) || engine.is_podman() {
        return Ok(());
    }

    for (name, settings) in &container.network_settings.networks {
        let Some(instance) = restore(app, engine, name).await? else {
            continue;
        };

        // Docker looks for the ID of the last run. Connecting a stopped container again makes it forget that.
        if !settings.network_id.is_empty() && settings.network_id != instance.id {
            let request = ConnectRequest::connect(&container.id, engine_endpoint(settings));
            engine.change_network(name, "connect", &request).await?;
        }
    }
    Ok(())
}

/// Handles a request that may remove such networks from the swarm.
///
/// The engine is asked first, because a removal from the swarm cannot be undone if the engine then objects.
pub(super) async fn remove<F: Future<Output = Response>>(
    app: &AppState,
    engine: &Engine,
    mut request: Request,
    handle: impl FnOnce(Request) -> F,
) -> Result<Response, ApiError> {
    let before = engine_networks(app);
    let in_use = engine
        .within(REMOVE_TIMEOUT, find_in_use(engine, &before))
        .await?;
    request.extensions_mut().insert(in_use);
    let response = handle(request).await;

    // The node frees the names and subnets on this host anyway, but not in time for the client's next request.
    if before
        .iter()
        .any(|network| find(app, network.id.as_str()).is_none())
    {
        let removed = timeout(
            REMOVE_TIMEOUT,
            app.node.raw().remove_stale_engine_networks(),
        )
        .await;
        if !matches!(removed, Ok(Ok(()))) {
            tracing::debug!(
                ?removed,
                "a removed network is still in the container engine"
            );
        }
    }
    Ok(response)
}

async fn find_in_use(
    engine: &Engine,
    networks: &[Arc<EngineNetwork>],
) -> Result<InUseByContainers, ApiError> {
    // The managers know about the tasks, whose containers may linger after they have ended.
    let prefix_of_tasks = network_holder_name("");

    let mut in_use = InUseByContainers::default();
    for network in networks {
        let instance = inspect(engine, &network.spec.name).await?;
        let endpoints = instance
            .and_then(|instance| instance.containers)
            .unwrap_or_default();
        if endpoints
            .values()
            .any(|endpoint| !endpoint.name.starts_with(&prefix_of_tasks))
        {
            in_use.0.insert(network.id);
        }
    }
    Ok(in_use)
}

async fn inspect(engine: &Engine, name: &str) -> Result<Option<NetworkView>, ApiError> {
    Ok(named(engine, name).await?.filter(is_instance))
}

/// The engine's network with this name. Asked for one, it would also answer with a network whose ID begins like it.
pub(super) async fn named(engine: &Engine, name: &str) -> Result<Option<NetworkView>, ApiError> {
    match engine.network(name).await {
        Err(error) if error.is_inconclusive() => Err(error),
        found => Ok(found.ok().filter(|network| network.name == name)),
    }
}

/// Whether a network of the engine is the instance of one in the swarm.
pub(super) fn is_instance(network: &NetworkView) -> bool {
    network
        .labels
        .get("com.docker.swarm.overlay.network")
        .is_some_and(|id| !id.is_empty())
}

/// Whether a network of the engine is the instance of one that the swarm may still have.
pub(super) fn is_needed(app: &AppState, network: &NetworkView) -> bool {
    let has_left = matches!(app.node.status().state, State::Inactive | State::Removed);
    let cannot_tell = !has_left && app.node.raw().assignment().is_none();
    is_instance(network) && (cannot_tell || find(app, &network.name).is_some())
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

    let tasks = app.node.raw().own_tasks(|_, _| true);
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
