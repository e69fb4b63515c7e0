//! Manages the pause container that holds a container's network namespace.

use axum::http::{Method, StatusCode};
use serde_json::{Value, json};
use swarm_node::runtime::{HeldNamespace, RuntimeError};

use crate::api::app::AppState;
use crate::api::app::records::Record;
use crate::api::error::ApiError;
use crate::api::json::Fields as _;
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
    let hostname = record.setting("/Hostname").text("");
    let network = record
        .has_engine_namespace
        .then(|| initial_network(engine, record));
    let pause = of(app, record);
    let created = pause
        .create(engine.socket(), hostname, network.as_ref())
        .await;
    let id = created.map_err(|error| failed(&error))?;

    // Podman cannot connect a container that was created without a network, so it was created in the default
    // one. Leave that again.
    if record.has_engine_namespace && engine.is_podman() {
        let request = json!({"Container": id});
        engine
            .change_network("podman", "disconnect", &request)
            .await?;
    }
    Ok(())
}

/// Returns create-time network settings that allow the pause container to be connected to other networks later.
fn initial_network(engine: &Engine, record: &Record) -> Value {
    // These become the upstreams of the engine's own DNS server.
    let mut request = json!({"HostConfig": {"Dns": record.setting("/HostConfig/Dns")}});

    // Docker copies the domain name to any container that joins this namespace.
    request.set(&["Domainname"], record.setting("/Domainname").text(""));
    if engine.is_podman() {
        request.set(&["HostConfig", "NetworkMode"], "bridge");
        request.set(
            &["NetworkingConfig", "EndpointsConfig", "podman"],
            json!({}),
        );
        return request;
    }

    // Before API 1.44, Docker accepts a MAC address only at creation, and only for the `NetworkMode` network.
    match record
        .engine_endpoints
        .iter()
        .find(|(_, endpoint)| endpoint.request.is_set("/MacAddress"))
    {
        Some((network, endpoint)) if engine.is_older_than(1, 44) => {
            request.set(&["HostConfig", "NetworkMode"], network.as_str());
            request.set(&["MacAddress"], endpoint.request.text("/MacAddress"));
        }
        _ => request.set(&["HostConfig", "NetworkMode"], "none"),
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
        engine.call(Method::POST, &path, None).await?;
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
