//! Backup and restore. These are API extensions; with Docker, you stop the daemon and copy a directory.

use axum::Json;
use axum::extract::{Request, State};
use axum::http::{HeaderName, header};
use swarm_node::unstable::RestoreMode;

use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::api::extract::{Params, read_body};

/// `POST /swarm/backup`: the swarm's state with all secrets and keys. With autolock, only a client that encrypts
/// the response gets it, and says so with `clientEncrypts=1`.
///
/// This is a POST even though it changes nothing, because socket proxies that grant read-only access filter
/// by method and would let a GET leak every secret.
pub(crate) async fn backup(
    State(app): State<AppState>,
    params: Params,
) -> Result<([(HeaderName, &'static str); 1], Vec<u8>), ApiError> {
    let backup = if params.flag("clientEncrypts") {
        app.node.raw().backup_for_encryption().await?
    } else {
        app.node.cluster().backup().await?
    };
    Ok(([(header::CONTENT_TYPE, "application/octet-stream")], backup))
}

/// `POST /swarm/restore`: restores the backup in the request body and returns the node's ID. The
/// `advertiseAddr` parameter is a local address or interface. `mode` is `replace`, `rehearse` or empty.
pub(crate) async fn restore(
    State(app): State<AppState>,
    params: Params,
    request: Request,
) -> Result<Json<String>, ApiError> {
    let mode = match params.text("mode") {
        "" => RestoreMode::Recover,
        "replace" => RestoreMode::Replace,
        "rehearse" => RestoreMode::Rehearse,
        _ => return Err(ApiError::bad_request("mode must be replace or rehearse")),
    };

    let (parts, body) = request.into_parts();
    // There is no size limit: backups grow with the cluster, and anyone who can restore one controls this
    // host anyway.
    let backup = read_body(&parts, body, usize::MAX).await?;

    let advertise_addr = params.text("advertiseAddr").to_owned();
    let node_id = app.node.raw().restore(backup, advertise_addr, mode).await?;
    Ok(Json(node_id.to_string()))
}
