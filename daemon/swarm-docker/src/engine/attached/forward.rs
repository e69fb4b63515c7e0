//! Wraps the requests that start, stop or remove a container in overlay networks.

use axum::extract::Request;
use axum::response::Response;
use swarm_api::ContainerDetails;

use super::catch_up;
use super::lifecycle::{
    detach_all, prepare_own_namespace, prepare_start, reconcile, reconcile_or_log, start_pause,
};
use super::resolver_gate::ResolverGate;
use crate::api::app::AppState;
use crate::api::app::records::{Locked, Record};
use crate::api::error::ApiError;
use crate::engine::Engine;
use crate::engine::kind::is_running;

/// Forwards a request for a container that has a record. `details` is its `inspect` output.
pub(crate) async fn forward(
    app: &AppState,
    engine: &Engine,
    record: &Record,
    details: &ContainerDetails,
    action: &str,
    request: Request,
) -> Result<Response, ApiError> {
    // Podman joins the namespace as soon as a client attaches, which `docker run` does first.
    if action == "attach" && engine.is_podman() && record.has_pause() {
        catch_up(app).await;
        if let Some(mut locked) = app.containers.lock(&record.key).await {
            start_pause(app, engine, &mut locked, details).await?;
            return engine.forward(request).await;
        }
    }

    // An empty action is a request for the container itself, which is how it is removed.
    let is_start = matches!(action, "start" | "restart");
    let is_change = matches!(action, "" | "stop" | "kill" | "rename");
    if !is_start && !is_change {
        return engine.forward(request).await;
    }

    // Clean up before a start, because a container that has just exited may still hold the address or port.
    let mut locked = None;
    if is_start {
        catch_up(app).await;
        locked = app.containers.lock(&record.key).await;
    }

    if let Some(locked) = &mut locked
        && locked.record.has_pause()
        && let Err(error) = prepare_start(app, engine, locked, details).await
    {
        // Auto-remove after a failed start, as Docker does. `docker run --rm` waits for the removal.
        if details.host_config.auto_remove && !is_running(details) {
            engine.discard_container(&record.container).await;
        }
        if !is_running(details) {
            let _ = detach_all(app, &locked.record).await; // reconciling tries again
        }
        reconcile_or_log(app, engine, locked).await;
        return Err(error);
    }

    if let Some(locked) = &mut locked
        && !locked.record.has_pause()
    {
        return start_without_pause(app, engine, locked, details, request).await;
    }

    let response = engine.forward(request).await;

    // A start holds the record's lock throughout. Other requests take it only now, so that a slow `stop` does not block
    // a `kill` of the same container.
    if !is_start {
        locked = app.containers.lock(&record.key).await;
    }
    if let Some(locked) = &mut locked {
        // A deliberate stop must not look like an interruption, or we would start the container again.
        if action == "stop" && response.is_ok() {
            locked.record.is_up = false;
        }
        reconcile_or_log(app, engine, locked).await;
    }
    response
}

/// Starts or restarts a container whose namespace the engine creates.
async fn start_without_pause(
    app: &AppState,
    engine: &Engine,
    locked: &mut Locked<'_>,
    details: &ContainerDetails,
    request: Request,
) -> Result<Response, ApiError> {
    if !is_running(details) {
        prepare_own_namespace(app, engine, locked).await?;
    }

    // The engine creates the namespace and starts the process in one call, so we can only attach it afterwards. Hold
    // back the container's first DNS lookup until then.
    let mut gate = ResolverGate::close(engine, &locked.record, details).await;

    // On a restart, the old process may still need DNS while it shuts down.
    if is_running(details) {
        gate = gate.map(|gate| gate.except_present_run(details));
    }
    ResolverGate::during(gate, async {
        let response = engine.forward(request).await;
        reconcile(app, engine, locked).await?;
        response
    })
    .await
}
