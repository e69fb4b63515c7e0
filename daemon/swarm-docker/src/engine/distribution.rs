//! `GET /distribution/{name}/json`, which clients use to pin a service's image to a digest.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use serde_json::json;
use swarm_state::spec::BuiltInImage;
use tokio::time::timeout;

use crate::api::app::AppState;
use crate::api::error::{ApiError, truncated};
use crate::api::validate::BUILT_IN_DIGEST;

/// Resolves an image's digest. Errors are not fatal: the Docker CLI warns and continues without one.
pub(crate) async fn inspect(
    State(app): State<AppState>,
    Path(rest): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let name = rest.strip_suffix("/json").unwrap_or(&rest);

    // The Go client collapses the slashes in `host:///bin/sh`.
    if name.starts_with("host:/") || BuiltInImage::parse(name).is_some() {
        let descriptor = json!({"mediaType": MEDIA_TYPE, "digest": BUILT_IN_DIGEST, "size": 0});
        return Ok(Json(json!({"Descriptor": descriptor, "Platforms": []})).into_response());
    }

    let name = truncated(name);
    let Some(engine) = app.engine() else {
        return Err(ApiError::not_found(format!(
            "{name}: this node has no container engine that could ask a registry"
        )));
    };
    let answer = timeout(REGISTRY_TIMEOUT, engine.forward(request)).await;
    answer.unwrap_or_else(|_| {
        let text = format!("{name}: the registry has not answered within {REGISTRY_TIMEOUT:?}");
        Err(ApiError::new(StatusCode::GATEWAY_TIMEOUT, text))
    })
}

const MEDIA_TYPE: &str = "application/vnd.oci.image.index.v1+json";
/// Give up before Docker does, as it waits 15 s or more for an unresponsive registry.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(6);
