//! Handlers for containers, images, volumes and plugins, which this daemon does not have: lists are
//! empty, other requests get an error.

use std::time::Duration;

use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::{Path, Request};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::Response;
use serde_json::{Value, json};

use crate::error::{ApiError, truncated};
use crate::extract::BODY_LIMIT;

/// Reads the request's body before it is answered. A client that is still sending when the
/// connection is closed does not read the answer.
pub(crate) async fn drain_body(request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    // `docker build -` may send an endless body.
    let _ = tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, BODY_LIMIT)).await;
    next.run(Request::from_parts(parts, Body::empty())).await
}

/// `docker ps`, `docker images`, `docker plugin ls`.
pub(crate) async fn empty_list() -> Json<[Value; 0]> {
    Json([])
}

/// `docker volume ls`.
pub(crate) async fn volume_list() -> Json<Value> {
    Json(json!({"Volumes": [], "Warnings": null}))
}

/// `docker system df`.
pub(crate) async fn disk_usage() -> Json<Value> {
    Json(json!({"LayersSize": 0, "Images": [], "Containers": [], "Volumes": [], "BuildCache": []}))
}

/// Requests below `/containers`.
pub(crate) async fn container(method: Method, Path(rest): Path<String>) -> ApiError {
    let is_command = matches!(rest.as_str(), "create" | "prune");
    match rest.split_once('/') {
        Some((name, _)) => ApiError::not_found(format!("No such container: {}", truncated(name))),
        None if method == Method::DELETE && !is_command => {
            ApiError::not_found(format!("No such container: {}", truncated(&rest)))
        }
        None => {
            ApiError::unimplemented(format!("containers are not provided here; {SERVICE_HINT}"))
        }
    }
}

/// Requests below `/images`.
pub(crate) async fn image(method: Method, Path(rest): Path<String>) -> ApiError {
    match rest.strip_suffix("/json") {
        Some(name) if method == Method::GET => {
            ApiError::not_found(format!("No such image: {}", truncated(name)))
        }
        _ => ApiError::unimplemented(format!("images are not provided here; {SERVICE_HINT}")),
    }
}

/// Requests below `/volumes`.
pub(crate) async fn volume(method: Method, Path(rest): Path<String>) -> ApiError {
    if method == Method::GET || method == Method::DELETE {
        return ApiError::not_found(format!("get {}: no such volume", truncated(&rest)));
    }
    ApiError::unimplemented("volumes are not provided here")
}

/// Requests below `/plugins`.
pub(crate) async fn plugin(method: Method, Path(rest): Path<String>) -> ApiError {
    match rest.strip_suffix("/json") {
        Some(name) if method == Method::GET => {
            ApiError::not_found(format!("plugin \"{}\" not found", truncated(name)))
        }
        _ => ApiError::unimplemented("plugins are not provided here"),
    }
}

/// `GET /distribution/{name}/json`. The `docker` command asks for the digest of an image before it
/// creates a service, and continues without one after this error.
pub(crate) async fn distribution(Path(rest): Path<String>) -> ApiError {
    let name = rest.strip_suffix("/json").unwrap_or(&rest);
    ApiError::not_found(format!(
        "{}: image digests are not provided here",
        truncated(name)
    ))
}

/// Other requests that need containers or images, such as `docker build`.
pub(crate) async fn other() -> ApiError {
    ApiError::unimplemented(format!(
        "containers and images are not provided here; {SERVICE_HINT}"
    ))
}

/// Unknown paths.
pub(crate) async fn page_not_found() -> ApiError {
    ApiError::not_found("page not found")
}

const SERVICE_HINT: &str = "use `docker service create` to run a program";
/// Timeout for reading the body of a request that gets an error.
const BODY_TIMEOUT: Duration = Duration::from_secs(1);
