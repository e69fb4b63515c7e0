//! `docker container prune`. We implement it ourselves because the engine would also remove hidden containers.

use axum::Json;
use axum::extract::State;
use axum::http::{Method, StatusCode};
use swarm_api::{ContainerSummary, ContainersPruned};

use crate::api::app::AppState;
use crate::api::app::records::Request;
use crate::api::error::ApiError;
use crate::api::extract::Params;
use crate::engine::attached;
use crate::engine::kind::{is_hidden, is_task};

/// Removes the engine's stopped containers. Exited process tasks are cleaned up automatically.
pub(crate) async fn prune(
    State(app): State<AppState>,
    params: Params,
) -> Result<Json<ContainersPruned>, ApiError> {
    let filters = params.filters(&["label", "label!", "until"])?;
    let until = filters.until()?;

    let mut pruned = ContainersPruned::default();
    if let Some(engine) = app.engine() {
        let all: Vec<ContainerSummary> = engine.get("/containers/json?all=1&size=1").await?;

        for container in &all {
            let is_selected = filters.selects_for_prune(&container.labels)
                && until.is_none_or(|until| container.created <= until.as_nanos() / 1_000_000_000);
            if !is_selected || !is_unused(&app, container) {
                continue;
            }

            // Don't force the removal, so that a container that has been started in the meantime survives.
            let id = &container.id;
            let path = format!("/containers/{id}");
            match engine.call(Method::DELETE, &path).await {
                Ok(()) => pruned.containers_deleted.push(id.clone()),
                // The engine has not refused, so we do not know whether the container is still there.
                Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE => return Err(error),
                Err(_) => continue,
            }
            pruned.space_reclaimed = pruned
                .space_reclaimed
                .saturating_add(container.size_rw.max(0));
        }
    }

    attached::catch_up(&app).await;

    Ok(Json(pruned))
}

fn is_unused(app: &AppState, container: &ContainerSummary) -> bool {
    let is_stopped = match container.state.as_str() {
        "exited" | "dead" | "stopped" => true,
        // A task in this state is about to be started by the node.
        "created" | "configured" => !is_task(container),
        _ => false,
    };

    // `docker restart` leaves it stopped while it gets a new namespace.
    let request = app
        .containers
        .of(&container.id)
        .and_then(|record| record.request);
    is_stopped && !is_hidden(app, container) && request != Some(Request::StopAndStart)
}
