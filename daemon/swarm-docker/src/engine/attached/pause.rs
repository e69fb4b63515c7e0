//! Manages the pause container that holds a container's network namespace.

use axum::http::{Method, StatusCode};
use swarm_api::ConnectRequest;
use swarm_node::runtime::{HeldNamespace, InitialNetwork, RuntimeError};

use crate::api::app::AppState;
use crate::api::app::records::Record;
use crate::api::error::ApiError;
use crate::engine::Engine;
use crate::engine::kind::is_running;

pub(super) fn of(app: &AppState, record: &Record) -> HeldNamespace {
    HeldNamespace::new(app.containers.dir(), &record.key)
}

pub(super) async fn create(
    app: &AppState,
    engine: &Engine,
    record: &Record,
) -> Result<(), ApiError> {
    let hostname = &record.settings().hostname;
    let network = record
        .has_engine_namespace
        .then(|| initial_network(engine, record));
    let pause = of(app, record);
    let created = pause.create(engine.socket(), hostname, network).await;
    let id = created.map_err(|error| failed(&error))?;

    // Podman cannot connect a container that was created without a network, so it was created in the default
    // one. Leave that again.
    if record.has_engine_namespace && engine.is_podman() {
        let request = ConnectRequest::disconnect(&id);
        engine
            .change_network("podman", "disconnect", &request)
            .await?;
    }
    Ok(())
}

/// Returns create-time network settings that allow the pause container to be connected to other networks later.
fn initial_network(engine: &Engine, record: &Record) -> InitialNetwork {
    let settings = record.settings();
    let mut request = InitialNetwork::default();
    request.dns_servers = settings.host_config.dns;
    request.domain_name = settings.domain_name;
    if engine.is_podman() {
        request.mode = "bridge".to_owned();
        request.networks.push("podman".to_owned());
        return request;
    }

    // Before API 1.44, Docker accepts a MAC address only at creation, and only for the `NetworkMode` network.
    match record
        .engine_endpoints
        .iter()
        .find(|(_, endpoint)| !endpoint.request.mac_address.is_empty())
    {
        Some((network, endpoint)) if engine.is_older_than(1, 44) => {
            request.mode.clone_from(network);
            request
                .mac_address
                .clone_from(&endpoint.request.mac_address);
        }
        _ => request.mode = "none".to_owned(),
    }
    request
}

pub(super) async fn start(
    app: &AppState,
    engine: &Engine,
    record: &Record,
) -> Result<(), ApiError> {
    let started = of(app, record).start(engine.socket()).await;
    started.map_err(|error| failed(&error))
}

pub(super) async fn stop(app: &AppState, engine: &Engine, record: &Record) -> Result<(), ApiError> {
    let pause = of(app, record);
    let name = pause.name();
    if engine
        .inspect(&name)
        .await?
        .is_some_and(|details| is_running(&details))
    {
        let path = format!("/containers/{name}/stop?t=0");
        engine.call(Method::POST, &path).await?;
    }
    pause.release().await;
    Ok(())
}

pub(super) async fn remove(
    app: &AppState,
    engine: &Engine,
    record: &Record,
) -> Result<(), ApiError> {
    let pause = of(app, record);
    engine.remove_container(&pause.name()).await?;
    pause.release().await;
    Ok(())
}

fn failed(error: &RuntimeError) -> ApiError {
    let text = format!("cannot prepare the network namespace of the container: {error}");
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, text)
}
