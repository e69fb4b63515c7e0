//! Proxies non-swarm requests to the node's container engine.
//!
//! | requests | answered by |
//! |---|---|
//! | images, volumes, exec, build, plugins | the engine alone: [`forward_or`] |
//! | containers | the engine, with corrections: [`containers`], [`attached`], [`api_socket`] |
//! | networks, events | both: [`networks`], [`events`] |
//!
//! A request about the swarm never fails because of the engine, unless it has to change something there.

pub(crate) mod api_socket;
pub(crate) mod attached;
mod client;
pub(crate) mod compatibility;
pub(crate) mod containers;
pub(crate) mod distribution;
mod endpoints;
pub(crate) mod events;
mod forward;
mod instances;
pub(crate) mod kind;
mod labels;
mod lookup;
mod mount_lists;
mod network_lookup;
pub(crate) mod networks;
mod newer_options;
mod upload;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;

pub(crate) use self::client::{Engine, decoded, read_json};
pub(crate) use self::forward::{json_request, read_request, with_params};
use crate::api::app::AppState;
use crate::api::error::ApiError;

/// Forwards the request to the engine, or falls through to the next handler if the node has none.
pub(crate) async fn forward_or(
    State(app): State<AppState>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    match app.engine() {
        Some(engine) => engine.forward(labels::checked(request).await?).await,
        None => Ok(next.run(request).await),
    }
}
