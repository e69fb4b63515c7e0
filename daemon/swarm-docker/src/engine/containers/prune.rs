//! `docker container prune`. We implement it ourselves because the engine would also remove hidden containers.

use axum::Json;
use axum::extract::State;
use axum::http::Method;
use serde_json::{Value, json};
use swarm_state::spec::Labels;

use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::api::extract::Params;
use crate::api::json::Fields as _;
use crate::engine::attached;
use crate::engine::kind::{is_hidden, is_task};

/// Removes the engine's stopped containers. Exited process tasks are cleaned up automatically.
pub(crate) async fn prune(
    State(app): State<AppState>,
    params: Params,
) -> Result<Json<Value>, ApiError> {
    let filters = params.filters(&["label", "label!", "until"])?;
    let until = filters.until()?;

    let mut deleted = Vec::new();
    let mut reclaimed = 0_u64;
    if let Some(engine) = app.engine() {
        let all = engine.get("/containers/json?all=1&size=1").await?;

        for container in all.items("") {
            let labels: Option<Labels> =
                serde_json::from_value(container.at("/Labels").clone()).ok();
            let created = container.at("/Created").as_u64().unwrap_or(0);
            let is_selected = filters.selects_for_prune(&labels.unwrap_or_default())
                && until.is_none_or(|until| created <= until.as_millis() / 1000);
            if !is_selected || !is_unused(&app, container) {
                continue;
            }

            // Don't force the removal, so that a container that has been started in the meantime survives.
            let id = container.text("/Id");
            let path = format!("/containers/{id}");
            if engine.call(Method::DELETE, &path, None).await.is_ok() {
                deleted.push(id.to_owned());
                reclaimed = reclaimed.saturating_add(container.at("/SizeRw").as_u64().unwrap_or(0));
            }
        }
    }

    attached::catch_up(&app).await;

    let answer = json!({"ContainersDeleted": deleted, "SpaceReclaimed": reclaimed});
    Ok(Json(answer))
}

fn is_unused(app: &AppState, container: &Value) -> bool {
    let is_stopped = match container.text("/State") {
        "exited" | "dead" | "stopped" => true,
        // A task in this state is about to be started by the node.
        "created" | "configured" => !is_task(container),
        _ => false,
    };
    is_stopped && !is_hidden(app, container)
}
