//! Handlers for `/attachments`, which connect this node's namespaces and virtual machines to attachable
//! networks. They are our extension to the Engine API, and work on workers too.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use overlay_linux::shell;
use swarm_node::{AttachOptions, Attachment, AttachmentStatus, ErrorKind, Network, NetworkOptions};

use crate::api::app::AppState;
use crate::api::error::{ApiError, truncated};
use crate::api::extract::{Body, Params};
use crate::api::handlers::networks::check_not_predefined;

/// `GET /attachments`.
pub(crate) async fn list(State(app): State<AppState>) -> Json<Vec<AttachmentStatus>> {
    app.detach_notes.execute(&app.node).await;
    let attachments = with_exposures(&app);
    Json(
        attachments
            .iter()
            .map(|attachment| attachment.status().clone())
            .collect(),
    )
}

/// `POST /attachments`.
pub(crate) async fn attach(
    State(app): State<AppState>,
    Body(options): Body<AttachOptions>,
) -> Result<Json<AttachmentStatus>, ApiError> {
    // Process pending detach notes first, or an old one could remove the new attachment.
    app.detach_notes.execute(&app.node).await;
    let attachment = app.node.attach(options).await?;
    Ok(Json(attachment.status().clone()))
}

/// `DELETE /attachments?owner=…&network=…`. Succeeds even if the attachment does not exist.
pub(crate) async fn detach(
    State(app): State<AppState>,
    params: Params,
) -> Result<StatusCode, ApiError> {
    let (owner, network) = key(&params)?;
    app.node.detach(owner, network).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /attachments/check?owner=…&network=…`: returns the attachment if its network is fully configured.
pub(crate) async fn check(
    State(app): State<AppState>,
    params: Params,
) -> Result<Json<AttachmentStatus>, ApiError> {
    let attachment = find(&app, &params).await?;
    attachment.check().await?;
    Ok(Json(attachment.status().clone()))
}

/// `POST /attachments/ready?owner=…&network=…&ready=…`.
pub(crate) async fn set_ready(
    State(app): State<AppState>,
    params: Params,
) -> Result<StatusCode, ApiError> {
    let is_ready = params.text("ready").is_empty() || params.flag("ready");
    find(&app, &params).await?.set_ready(is_ready).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /attachments/drain?owner=…&network=…&timeout=SECONDS`.
pub(crate) async fn drain(
    State(app): State<AppState>,
    params: Params,
) -> Result<StatusCode, ApiError> {
    let seconds = match params.text("timeout") {
        "" => DEFAULT_DRAIN_SECONDS,
        text => text.parse().map_err(|_| {
            let text = truncated(text);
            ApiError::bad_request(format!("invalid timeout '{text}': use 0 to 65535 seconds"))
        })?,
    };

    let timeout = Duration::from_secs(seconds.into());
    find(&app, &params).await?.drain(timeout).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /attachments/host/{network}`: lets the host's programs reach a network.
pub(crate) async fn expose(
    State(app): State<AppState>,
    Path(network): Path<String>,
) -> Result<Json<AttachmentStatus>, ApiError> {
    let attachment = app.node.expose(&network).await?;
    Ok(Json(attachment.status().clone()))
}

/// `DELETE /attachments/host/{network}`. Succeeds even if the network is not exposed.
pub(crate) async fn unexpose(
    State(app): State<AppState>,
    Path(network): Path<String>,
) -> Result<StatusCode, ApiError> {
    app.node.unexpose(&network).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /attachments/networks/{network}`: an attachable network.
pub(crate) async fn network(
    State(app): State<AppState>,
    Path(name): Path<String>,
) -> Result<Json<Network>, ApiError> {
    let network = app.node.network(&name).await?;
    network.map(Json).ok_or_else(|| {
        let name = truncated(&name);
        ApiError::not_found(format!(
            "network {name} not found; create it on a manager with \"{}\"",
            shell!("docker network create -d overlay --attachable {name}", name)
        ))
    })
}

/// `POST /attachments/networks`: finds an attachable network, or creates it on a manager.
pub(crate) async fn ensure_network(
    State(app): State<AppState>,
    Body(options): Body<NetworkOptions>,
) -> Result<Json<Network>, ApiError> {
    check_not_predefined(&options.name)?;

    // `NotManager` maps to 503, which the plugins would retry. No retry can succeed on a worker, so report a permanent
    // error instead.
    match app.node.ensure_network(options).await {
        Err(error) if error.kind() == ErrorKind::NotManager => {
            Err(ApiError::forbidden(format!("{error:#}")))
        }
        result => Ok(Json(result?)),
    }
}

async fn find(app: &AppState, params: &Params) -> Result<Attachment, ApiError> {
    let (owner, network) = key(params)?;
    app.detach_notes.execute(&app.node).await;

    let state = app.node.status().state;
    let found = with_exposures(app).into_iter().find(|attachment| {
        let is_in_network =
            attachment.network == network || attachment.network_id().as_str() == network;
        attachment.owner == owner && is_in_network
    });

    found.ok_or_else(|| {
        if matches!(
            state,
            swarm_node::State::Active | swarm_node::State::Inactive | swarm_node::State::Removed
        ) {
            return ApiError::not_found(format!(
                "{} has no attachment in network {}",
                truncated(owner),
                truncated(network)
            ));
        }

        // The attachment may well exist, but the node has not loaded it.
        ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "this node is not active in its swarm; see \"docker info\"",
        )
    })
}

fn with_exposures(app: &AppState) -> Vec<Attachment> {
    [app.node.attachments(), app.node.exposures()].concat()
}

/// The owner and the network in the query.
fn key(params: &Params) -> Result<(&str, &str), ApiError> {
    match (params.text("owner"), params.text("network")) {
        ("", _) | (_, "") => Err(ApiError::bad_request(
            "the parameters owner and network are required",
        )),
        key => Ok(key),
    }
}

const DEFAULT_DRAIN_SECONDS: u16 = 10;
