//! Handlers below `/diagnosis`. They are extensions of the Engine API.

use axum::Json;
use axum::extract::State;
use swarm_node::diagnosis::{Diagnosis, NodeReport};

use crate::app::AppState;
use crate::error::ApiError;

/// What all nodes of the swarm observe.
pub(crate) async fn swarm(State(app): State<AppState>) -> Result<Json<Diagnosis>, ApiError> {
    Ok(Json(app.node.diagnose().await?))
}

/// What this node observes. It answers without a leader, too.
pub(crate) async fn node(State(app): State<AppState>) -> Json<NodeReport> {
    Json(app.node.report())
}
