//! Fallback handlers for a node without a container engine: lists are empty and most other requests fail.

use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, Request};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::Response;
use futures_util::StreamExt as _;
use serde_json::{Value, json};

use crate::api::error::{ApiError, truncated};

/// Consumes the request body before responding. A client that is still sending when the connection closes
/// would never see the response.
pub(crate) async fn drain_body(request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    drain(body).await;
    next.run(Request::from_parts(parts, Body::empty())).await
}

/// Reads a body that is not needed.
pub(crate) async fn drain(body: Body) {
    let mut chunks = body.into_data_stream();
    let all = async { while let Some(Ok(_)) = chunks.next().await {} };

    // `docker build -` may send an endless body.
    let _ = tokio::time::timeout(BODY_TIMEOUT, all).await;
}

/// `docker images`, `docker plugin ls`.
pub(crate) async fn empty_list() -> Json<[Value; 0]> {
    Json([])
}

/// `docker volume ls`.
pub(crate) async fn volume_list() -> Json<Value> {
    Json(json!({"Volumes": [], "Warnings": null}))
}

/// `docker image prune`, `volume prune` and `builder prune`. One response serves all three, as each reads
/// only its own field.
pub(crate) async fn prune() -> Json<Value> {
    Json(
        json!({"ImagesDeleted": [], "VolumesDeleted": [], "CachesDeleted": [], "SpaceReclaimed": 0}),
    )
}

/// Handles everything under `/images`.
pub(crate) async fn image(method: Method, Path(rest): Path<String>) -> ApiError {
    match rest.strip_suffix("/json") {
        Some(name) if method == Method::GET => {
            ApiError::not_found(format!("No such image: {}", truncated(name)))
        }
        _ => ApiError::unimplemented(NO_ENGINE),
    }
}

/// Handles everything under `/volumes`.
pub(crate) async fn volume(method: Method, Path(rest): Path<String>) -> ApiError {
    if method == Method::GET || method == Method::DELETE {
        return ApiError::not_found(format!("get {}: no such volume", truncated(&rest)));
    }
    ApiError::unimplemented(NO_ENGINE)
}

/// Handles everything under `/plugins`.
pub(crate) async fn plugin(method: Method, Path(rest): Path<String>) -> ApiError {
    match rest.strip_suffix("/json") {
        Some(name) if method == Method::GET => {
            ApiError::not_found(format!("plugin \"{}\" not found", truncated(name)))
        }
        _ => ApiError::unimplemented(NO_ENGINE),
    }
}

/// Other requests that need an engine, such as `docker run` and `docker build`.
pub(crate) async fn other() -> ApiError {
    ApiError::unimplemented(NO_ENGINE)
}

/// Unknown paths.
pub(crate) async fn page_not_found() -> ApiError {
    ApiError::not_found("page not found")
}

const NO_ENGINE: &str = "this node has no container engine. Install Docker or Podman and restart the \
    daemon, or use `docker service create` with a built-in image";
/// How long to spend discarding the body of a request that is going to fail.
const BODY_TIMEOUT: Duration = Duration::from_secs(1);
