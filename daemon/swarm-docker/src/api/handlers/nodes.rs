//! Handlers for `/nodes`.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use swarm_api::NodeView;
use swarm_state::spec::NodeSpec;
use swarm_state::{NodeId, Operation};

use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::api::extract::{Params, Spec};
use crate::api::view::node_view;

/// `docker node ls`.
pub(crate) async fn list(
    State(app): State<AppState>,
    params: Params,
) -> Result<Json<Vec<NodeView>>, ApiError> {
    let filters = params.filters(&["id", "label", "membership", "name", "node.label", "role"])?;
    filters.check_values("role", &["manager", "worker"])?;
    filters.check_values("membership", &["accepted", "pending"])?;

    let health = app.node.raw().managers();
    let nodes = app.read(|state| {
        let matching = state.nodes().values().filter(|node| {
            filters.prefix("id", node.id.as_str())
                && filters.prefix("name", &node.description.hostname)
                && filters.exact("role", node.spec.role.as_str())
                && filters.exact("membership", "accepted") // the state contains only accepted nodes
                && filters.labels("node.label", &node.spec.labels)
                && filters.labels("label", &node.description.engine.labels)
        });
        matching.map(|node| node_view(node, &health)).collect()
    })?;
    Ok(Json(nodes))
}

/// `docker node inspect`.
pub(crate) async fn inspect(
    State(app): State<AppState>,
    Path(term): Path<String>,
) -> Result<Json<NodeView>, ApiError> {
    let health = app.node.raw().managers();
    let id = find(&app, &term)?;
    let view = app.read(|state| state.node(id).map(|node| node_view(node, &health)))?;
    view.map(Json)
        .ok_or_else(|| ApiError::not_found(format!("node {term} not found")))
}

/// `docker node update`, `promote`, `demote`.
pub(crate) async fn update(
    State(app): State<AppState>,
    Path(term): Path<String>,
    params: Params,
    Spec(spec): Spec<NodeSpec>,
) -> Result<StatusCode, ApiError> {
    let version = params.version("node")?;
    let id = find(&app, &term)?;

    app.propose(Operation::UpdateNode { id, version, spec })
        .await?;
    Ok(StatusCode::OK)
}

/// `docker node rm`.
pub(crate) async fn remove(
    State(app): State<AppState>,
    Path(term): Path<String>,
    params: Params,
) -> Result<StatusCode, ApiError> {
    let id = find(&app, &term)?;
    app.propose(Operation::RemoveNode {
        id,
        force: params.flag("force"),
    })
    .await?;
    Ok(StatusCode::OK)
}

/// Finds a node by ID, hostname or ID prefix. The term `self` means this node.
pub(crate) fn find(app: &AppState, term: &str) -> Result<NodeId, ApiError> {
    match app.own_node_id() {
        // The ID is known locally, but going through `read` makes this fail on a worker like any other lookup.
        Some(own_id) if term == "self" => app.read(|_| own_id),
        _ => app.find(|state| Ok(state.find_node(term)?.id)),
    }
}
