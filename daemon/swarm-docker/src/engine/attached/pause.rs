//! Manages the pause container that holds a container's network namespace.

use std::path::PathBuf;

use axum::http::{Method, StatusCode};
use swarm_api::PortMap;
use swarm_node::runtime::{HeldNamespace, InitialNetwork};

use crate::api::app::AppState;
use crate::api::app::records::Record;
use crate::api::error::ApiError;
use crate::engine::{Engine, instances};

pub(super) fn of(app: &AppState, record: &Record) -> HeldNamespace {
    HeldNamespace::new(app.containers.dir(), &record.key)
}

pub(super) async fn create(
    app: &AppState,
    engine: &Engine,
    record: &Record,
    ports: PortMap,
) -> Result<(), ApiError> {
    let hostname = &record.settings().hostname;
    let network = HeldNamespace::can_use_engine_network(engine.socket())
        .await
        .then(|| initial_network(engine, record, ports));
    let pause = of(app, record);
    let created = pause.create(engine.socket(), hostname, network).await;
    created.map(drop).map_err(|error| failed(&error))
}

/// Returns create-time network settings that allow the pause container to be connected to other networks later.
fn initial_network(engine: &Engine, record: &Record, ports: PortMap) -> InitialNetwork {
    let settings = record.settings();
    let mut request = InitialNetwork::default();
    request.dns_servers = settings.host_config.dns;
    request.domain_name = settings.domain_name;
    request.ports = ports;

    // Podman cannot connect a container that was created without a network. It leaves this one before it starts.
    if engine.is_podman() {
        request.mode = "bridge".to_owned();
        request.networks.push("podman".to_owned());
        return request;
    }

    // Before API 1.44, Docker accepts a MAC address only at creation, and only for the `NetworkMode` network.
    match record
        .engine_endpoints
        .iter()
        .find(|(_, endpoint)| !endpoint.mac_address.is_empty())
    {
        Some((network, endpoint)) if engine.is_older_than(1, 44) => {
            request.mode.clone_from(network);
            request.mac_address.clone_from(&endpoint.mac_address);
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
    // Somebody may have pruned the engine's networks while it was stopped.
    for network in record.engine_endpoints.keys() {
        instances::restore(app, engine, network).await?;
    }

    let started = of(app, record).start(engine.socket()).await;
    started.map_err(|error| failed(&error))
}

pub(super) async fn stop(app: &AppState, engine: &Engine, record: &Record) -> Result<(), ApiError> {
    let pause = of(app, record);
    let path = format!("/containers/{}/stop?t=0", pause.name());
    engine.call(Method::POST, &path).await?;
    pause.release().await;
    Ok(())
}

/// The path of the namespace, or `None` if no process holds it.
pub(super) async fn namespace(pause: &HeldNamespace) -> Result<Option<PathBuf>, ApiError> {
    match pause.path().await {
        Ok(path) => Ok(Some(path)),
        Err(_) if !pause.is_running().await => Ok(None),
        Err(error) => Err(failed(&error)),
    }
}

pub(super) fn failed(error: &impl std::error::Error) -> ApiError {
    let text = format!("cannot prepare the network namespace of the container: {error}");
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, text)
}
