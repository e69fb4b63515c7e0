//! The JSON API behind the dashboard.

use std::sync::Arc;

use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use swarm_node::{
    Node,
    diagnosis::{Trace, TraceRequest},
    unstable::diagnosis::{ConnectionMap, policies::PolicyStatus},
};
use tokio::sync::Mutex;

use super::diagnosis::SharedDiagnosis;
use super::error::ApiError;
use super::logs::{self, RecentLogs};
use super::overview::Overview;
use super::workloads::{self, Workload};

/// Returns a router for the JSON API used by the [`page`](super::page()).
///
/// The API is read-only and does no background work. It does not expose secrets, configs, join
/// tokens, or a task's environment or arguments.
///
/// This router does not authenticate requests. Pass it to `page`, which checks the token.
pub fn api<S>(node: Node) -> Router<S> {
    let state = ApiState {
        node,
        diagnosis: Arc::default(),
        tracing: Arc::default(),
    };
    Router::new()
        .route("/overview", get(overview))
        .route("/diagnosis", get(diagnosis))
        .route("/map", get(map))
        .route("/policies", get(policies))
        .route("/services/{service}/tasks", get(tasks))
        .route("/services/{service}/logs", get(logs))
        .route("/trace", post(trace))
        .layer(DefaultBodyLimit::max(MAX_BODY_LEN))
        .with_state(state)
}

#[derive(Clone, Debug)]
struct ApiState {
    node: Node,
    diagnosis: Arc<SharedDiagnosis>,
    /// Ensures that only one trace, connection map or policy check runs at a time.
    tracing: Arc<Mutex<()>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Params {
    known: String,
    task: String,
}

/// Returns the overview, or 204 if the client's `known` version is current. Polled every second.
async fn overview(State(api): State<ApiState>, Query(params): Query<Params>) -> Response {
    let overview = Overview::new(&api.node).await;
    if overview.version.as_deref() == Some(params.known.as_str()) {
        return StatusCode::NO_CONTENT.into_response();
    }
    Json(overview).into_response()
}

async fn diagnosis(State(api): State<ApiState>) -> Response {
    api.diagnosis.response(&api.node).await
}

async fn map(State(api): State<ApiState>) -> Result<Json<ConnectionMap>, ApiError> {
    let _turn = api.tracing.lock().await;
    Ok(Json(api.node.raw().map().await?))
}

async fn policies(State(api): State<ApiState>) -> Result<Json<PolicyStatus>, ApiError> {
    let _turn = api.tracing.lock().await;
    Ok(Json(api.node.raw().policies().await?))
}

async fn tasks(
    State(api): State<ApiState>,
    Path(service): Path<String>,
) -> Result<Json<Vec<Workload>>, ApiError> {
    let tasks = api.node.raw().read(|state| {
        let service = state.find_service(&service);
        service.map(|service| workloads::history(state, service))
    });
    Ok(Json(tasks??))
}

/// Returns a service's recent logs, optionally filtered by the `task` parameter.
async fn logs(
    State(api): State<ApiState>,
    Path(service): Path<String>,
    Query(params): Query<Params>,
) -> Result<Json<RecentLogs>, ApiError> {
    let logs = logs::recent(&api.node, &service, &params.task).await?;
    Ok(Json(logs))
}

/// Runs a trace. Traces are serialised so that clients cannot flood the nodes with probes.
async fn trace(
    State(api): State<ApiState>,
    request: Result<Json<TraceRequest>, JsonRejection>,
) -> Result<Json<Trace>, ApiError> {
    let Json(request) =
        request.map_err(|error| ApiError::new(StatusCode::BAD_REQUEST, error.body_text()))?;

    let _turn = api.tracing.lock().await;
    Ok(Json(api.node.trace(request).await?))
}

/// Bounds the memory that slow clients can tie up. A trace request only holds two names.
const MAX_BODY_LEN: usize = 16 << 10;
