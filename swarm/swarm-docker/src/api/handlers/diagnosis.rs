//! Handlers below `/diagnosis`. They are extensions of the Engine API.

use axum::Json;
use axum::extract::{Path, State};
use serde::Serialize;
use swarm_node::unstable::diagnosis::{
    ConnectionMap, Diagnosis, NodeReport, Trace, TraceRequest, WorkloadNetwork,
};

use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::api::extract::RawBody;
use crate::api::view::state_name;

/// The answer to `GET /diagnosis/node`.
#[derive(Debug, Serialize)]
pub(crate) struct NodeReportView {
    /// As `LocalNodeState` in `docker info`, which waits for a leader.
    state: &'static str,
    #[serde(flatten)]
    report: NodeReport,
}

/// What all nodes of the swarm observe.
pub(crate) async fn swarm(State(app): State<AppState>) -> Result<Json<Diagnosis>, ApiError> {
    Ok(Json(app.node.diagnose().await?))
}

/// What this node observes. It answers without a leader, too.
pub(crate) async fn node(State(app): State<AppState>) -> Json<NodeReportView> {
    Json(NodeReportView {
        state: state_name(app.node.local_status().state),
        report: app.node.report(),
    })
}

/// Which service has connected to which.
pub(crate) async fn map(State(app): State<AppState>) -> Result<Json<ConnectionMap>, ApiError> {
    Ok(Json(app.node.map().await?))
}

/// Follows a connection. One that fails is an answer like any other.
pub(crate) async fn trace(
    State(app): State<AppState>,
    RawBody(body): RawBody,
) -> Result<Json<Trace>, ApiError> {
    // `Body` would change the names of the fields to the spelling of the Engine API.
    let request: TraceRequest = serde_json::from_slice(&body)?;
    Ok(Json(app.node.trace(request).await?))
}

/// What a program of this host needs to enter the network of a workload.
pub(crate) async fn workload(
    State(app): State<AppState>,
    Path(name): Path<String>,
) -> Result<Json<WorkloadNetwork>, ApiError> {
    Ok(Json(app.node.workload_network(&name)?))
}
