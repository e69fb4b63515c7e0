//! The requests of the page.

use std::sync::Arc;

use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use swarm_node::unstable::RawNode;
use swarm_node::unstable::diagnosis::{ConnectionMap, Trace, TraceRequest};
use tokio::sync::Mutex;

use super::diagnosis::SharedDiagnosis;
use super::error::ApiError;
use super::logs::{self, RecentLogs};
use super::overview::{self, Overview};
use super::workloads::{self, Workload};

/// Returns the requests that the [`page`](super::page()) sends, answered by this node.
///
/// None of them changes the swarm, and no answer contains a secret, a config, a join token, or the
/// environment or arguments of a task. The node does no work for the page between two requests.
/// The router checks no token.
pub fn api<S>(node: RawNode) -> Router<S> {
    let state = ApiState {
        node,
        diagnosis: Arc::default(),
        tracing: Arc::default(),
    };
    Router::new()
        .route("/overview", get(overview))
        .route("/diagnosis", get(diagnosis))
        .route("/map", get(map))
        .route("/services/{service}/tasks", get(tasks))
        .route("/services/{service}/logs", get(logs))
        .route("/trace", post(trace))
        .layer(DefaultBodyLimit::max(MAX_BODY_LEN))
        .with_state(state)
}

#[derive(Clone, Debug)]
struct ApiState {
    node: RawNode,
    diagnosis: Arc<SharedDiagnosis>,
    /// Locked while the nodes work for a trace or a map.
    tracing: Arc<Mutex<()>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Params {
    known: String,
    task: String,
}

/// The page asks every second, with the version that it has in the parameter `known`.
async fn overview(State(api): State<ApiState>, Query(params): Query<Params>) -> Response {
    // The version is read first. After a change in between, the page asks once more.
    let version = overview::version(&api.node);
    if version.as_deref() == Some(params.known.as_str()) {
        return StatusCode::NO_CONTENT.into_response();
    }
    Json(Overview::new(&api.node, version)).into_response()
}

async fn diagnosis(State(api): State<ApiState>) -> impl IntoResponse {
    let json = api.diagnosis.json(&api.node).await;
    ([(header::CONTENT_TYPE, "application/json")], json)
}

async fn map(State(api): State<ApiState>) -> Result<Json<ConnectionMap>, ApiError> {
    let _turn = api.tracing.lock().await;
    Ok(Json(api.node.map().await?))
}

async fn tasks(
    State(api): State<ApiState>,
    Path(service): Path<String>,
) -> Result<Json<Vec<Workload>>, ApiError> {
    let tasks = api.node.read(|state| {
        let service = state.find_service(&service);
        service.map(|service| workloads::history(state, service))
    });
    Ok(Json(tasks??))
}

/// The parameter `task` selects one task of the service.
async fn logs(
    State(api): State<ApiState>,
    Path(service): Path<String>,
    Query(params): Query<Params>,
) -> Result<Json<RecentLogs>, ApiError> {
    let logs = logs::recent(&api.node, &service, &params.task).await?;
    Ok(Json(logs))
}

/// Traces wait for each other, so that the page cannot flood the nodes with probes.
async fn trace(
    State(api): State<ApiState>,
    request: Result<Json<TraceRequest>, JsonRejection>,
) -> Result<Json<Trace>, ApiError> {
    let Json(request) =
        request.map_err(|error| ApiError::new(StatusCode::BAD_REQUEST, error.body_text()))?;

    let _turn = api.tracing.lock().await;
    Ok(Json(api.node.trace(request).await?))
}

/// A trace request is two names. The limit bounds the memory that slow clients can occupy.
const MAX_BODY_LEN: usize = 16 << 10;
