//! Handlers below `/diagnosis`. They are extensions of the Engine API.

use axum::Json;
use axum::extract::State;
use serde::Serialize;
use swarm_node::diagnosis::{Diagnosis, NodeReport};

use crate::app::AppState;
use crate::error::ApiError;
use crate::system::state_name;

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
