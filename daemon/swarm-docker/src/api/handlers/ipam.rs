//! Handlers for `/ipam`, our API extension for inspecting address allocation.

use std::net::IpAddr;

use axum::Json;
use axum::extract::State;
use swarm_api::{AuditView, ExplanationView};

use crate::api::app::AppState;
use crate::api::error::{ApiError, truncated};
use crate::api::extract::Params;

/// Checks that every address, VXLAN ID and published port has exactly one holder.
pub(crate) async fn audit(State(app): State<AppState>) -> Result<Json<AuditView>, ApiError> {
    Ok(Json(app.read(AuditView::new)?))
}

/// Describes the address in the query parameter `address`: its holder, or why it has none.
pub(crate) async fn explain(
    State(app): State<AppState>,
    params: Params,
) -> Result<Json<ExplanationView>, ApiError> {
    let text = params.text("address");
    let addr: IpAddr = text.parse().map_err(|_| {
        ApiError::bad_request(format!(
            "invalid address '{}': use one such as 10.0.1.5",
            truncated(text)
        ))
    })?;
    Ok(Json(app.read(|state| ExplanationView::new(state, addr))?))
}
