//! Handlers for `/diagnosis`, our extension to the Engine API.

use axum::{
    Json,
    extract::{Path, State},
};
use swarm_node::{
    diagnosis::{Diagnosis, Trace, TraceRequest},
    unstable::diagnosis::{ConnectionMap, LocalReport, WorkloadNetwork, policies::PolicyStatus},
};

use crate::api::{app::AppState, error::ApiError, extract::RawBody, view::state_name};

/// What all nodes of the swarm observe.
pub(crate) async fn swarm(State(app): State<AppState>) -> Result<Json<Diagnosis>, ApiError> {
    Ok(Json(app.node.diagnose().await?))
}

/// Returns this node's own observations, even without a leader.
pub(crate) async fn node(State(app): State<AppState>) -> Json<LocalReport> {
    Json(LocalReport {
        state: state_name(app.node.raw().local_status().state).to_owned(),
        report: app.node.raw().report(),
    })
}

/// Which service has connected to which.
pub(crate) async fn map(State(app): State<AppState>) -> Result<Json<ConnectionMap>, ApiError> {
    Ok(Json(app.node.raw().map().await?))
}

/// The policy of each service, and the nodes that have not applied it.
pub(crate) async fn policies(State(app): State<AppState>) -> Result<Json<PolicyStatus>, ApiError> {
    Ok(Json(app.node.raw().policies().await?))
}

/// Traces a connection. A failing connection is a normal result, not an HTTP error.
pub(crate) async fn trace(
    State(app): State<AppState>,
    RawBody(body): RawBody,
) -> Result<Json<Trace>, ApiError> {
    // Don't use `Body`, which would rewrite the field names to the Engine API's capitalization.
    let request: TraceRequest = serde_json::from_slice(&body)?;
    Ok(Json(app.node.trace(request).await?))
}

/// Returns what a local process needs in order to enter a workload's network.
pub(crate) async fn workload(
    State(app): State<AppState>,
    Path(name): Path<String>,
) -> Result<Json<WorkloadNetwork>, ApiError> {
    Ok(Json(app.node.raw().workload_network(&name)?))
}
