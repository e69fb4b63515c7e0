//! Wraps the requests that start, stop or remove a container in overlay networks.

use std::time::Duration;

use axum::extract::Request as HttpRequest;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use swarm_api::ContainerDetails;
use tokio::time::timeout;

use super::resolver_gate::ResolverGate;
use super::{status, worker};
use crate::api::app::AppState;
use crate::api::app::records::{Record, Request};
use crate::api::app::workers::Job;
use crate::api::error::ApiError;
use crate::engine::Engine;
use crate::engine::kind::is_running;

/// Finds the record of a container, even if its creation was interrupted.
pub(crate) async fn record_of(app: &AppState, details: &ContainerDetails) -> Option<Record> {
    let mode = &details.host_config.network_mode;
    if !details.state.has_run()
        && let Some(key) = mode.strip_prefix("container:swarm-pause.")
        && let Some(record) = app.containers.unfinished(key)
    {
        worker::start(app, record, Job::default());
    }

    status::until_observed(app).await;
    app.containers.of(&details.id)
}

/// Forwards a request for a container that has a record. `details` is its `inspect` output.
pub(crate) async fn forward(
    app: &AppState,
    engine: &Engine,
    record: &Record,
    details: &ContainerDetails,
    action: &str,
    http: HttpRequest,
) -> Result<Response, ApiError> {
    let request = match action {
        _ if http.method() == Method::GET => return engine.forward(http).await,
        "start" => Request::Start,
        // With `--rm`, a stop would remove the container.
        "restart" if record.has_pause() && !details.host_config.auto_remove => {
            return stop_and_start(app, engine, record, http).await;
        }
        "restart" => Request::Restart,
        "attach" if engine.is_podman() && record.has_pause() && !is_running(details) => {
            Request::Console
        }

        // These bypass the worker, so that a slow `stop` does not block a `kill`. An empty action is a request
        // for the container itself, which is how it is removed.
        "stop" | "kill" | "rename" | "" => {
            if action == "stop" {
                announce_stop(app, record, details).await?;
            }
            let response = engine.forward(http).await;

            let is_ignored = response
                .as_ref()
                .is_ok_and(|response| response.status() == StatusCode::NOT_MODIFIED);
            if is_ignored && engine.is_podman() && record.has_pause() {
                app.containers
                    .request(&record.key, Request::StopAgain, None)
                    .await?;
            } else {
                app.containers.look(&record.key).await;
            }
            return response;
        }
        _ => return engine.forward(http).await,
    };

    // Without a pause container, Docker creates the namespace and starts the process in one call, so we can only
    // attach it afterwards. Hold back the container's first DNS lookup until then.
    let gate = ResolverGate::close(engine, record, details).await;
    let gate = gate.map(|gate| gate.except_present_run(details));

    let started = app
        .containers
        .request(&record.key, request, Some(engine.forward_later(http)));
    let response = ResolverGate::during(gate, started).await?;
    Ok(response.unwrap_or_else(|| StatusCode::NO_CONTENT.into_response()))
}

async fn stop_and_start(
    app: &AppState,
    engine: &Engine,
    record: &Record,
    mut http: HttpRequest,
) -> Result<Response, ApiError> {
    // A stop has the same parameters as a restart.
    let query = http.uri().query().unwrap_or_default();
    let uri = format!("/containers/{}/stop?{query}", record.container).parse();
    *http.uri_mut() = uri.map_err(|_| ApiError::bad_request("the query is too long"))?;

    let stop = Some(engine.forward_later(http));
    let request = Request::StopAndStart;
    app.containers.request(&record.key, request, stop).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Keeps a stop from overtaking a start that is under way, whether that is a client's or the restart policy's.
async fn announce_stop(
    app: &AppState,
    record: &Record,
    details: &ContainerDetails,
) -> Result<(), ApiError> {
    let announced = app.containers.request(&record.key, Request::Stop, None);
    if !is_running(details) {
        return announced.await.map(drop);
    }

    // The engine records the stop of a running container, so a full disk or a busy worker must not prevent it.
    let _ = timeout(MAX_STOP_DELAY, announced).await;
    Ok(())
}

const MAX_STOP_DELAY: Duration = Duration::from_secs(3);
