//! Decides whether the engine publishes the ports of a container with a pause container, or the node does.
//!
//! The node can only do so in a swarm. The engine needs a bridge network, and has to be told when the pause container
//! is created.

use axum::http::StatusCode;
use swarm_api::PortMap;
use swarm_node::HostPort;

use super::observe::Snapshot;
use super::{engine_networks, membership, ports};
use crate::api::app::AppState;
use crate::api::app::records::Record;
use crate::api::error::ApiError;
use crate::engine::kind::Labelled as _;

/// The ports that a new pause container is created with. As in Docker, those of a container in a bridge network
/// are the engine's job, so that they do not depend on the swarm.
pub(super) async fn for_new_pause(record: &Record, seen: &Snapshot) -> Result<PortMap, ApiError> {
    let settings = record.settings();
    let mut requested = ports::requested(&settings, &seen.details);

    // Podman needs the pause container first, when we do not know yet which ports the image exposes.
    let is_complete = seen.container.is_some() || !settings.host_config.publish_all_ports;
    if requested.is_empty()
        || !is_complete
        || !engine_networks::has_external_bridge(&seen.engine, record).await?
    {
        return Ok(PortMap::new());
    }

    // Docker would choose again whenever we restart the pause container or change its names. If another program
    // takes such a port in the meantime, the pause container fails to start, and is replaced.
    if !seen.engine.is_podman() {
        ports::fix_automatic(&mut requested).await?;
    }
    Ok(requested)
}

/// Whether only a new pause container can bring back the published ports, because we have published them so far,
/// and cannot do that outside a swarm. Podman does not let us replace it.
pub(super) async fn are_missing(app: &AppState, record: &Record, seen: &Snapshot) -> bool {
    membership::is_outside(app)
        && !seen.engine.is_podman()
        && !ports::has_bindings(&seen.pause_details)
        && for_new_pause(record, seen)
            .await
            .is_ok_and(|ports| !ports.is_empty())
}

/// Outside a swarm, we cannot publish the ports that the engine has not. That fails a start, whereas a program that
/// is already running goes on without them.
pub(super) async fn give_up_ours(
    record: &Record,
    seen: &Snapshot,
    is_in_use: bool,
    ports: &mut Vec<HostPort>,
) -> Result<(), ApiError> {
    // Without such a bridge, Docker publishes no ports either.
    if ports.is_empty() || !engine_networks::has_external_bridge(&seen.engine, record).await? {
        ports.clear();
        return Ok(());
    }

    let remedy = if seen.engine.is_podman() {
        "create the container again"
    } else {
        "restart the container"
    };
    let text = format!(
        "the ports of this container were published by the swarm that this node has left; {remedy}"
    );
    if !is_in_use {
        return Err(ApiError::new(StatusCode::CONFLICT, text));
    }

    tracing::warn!(container = seen.details.name(), "{text}");
    ports.clear();
    Ok(())
}
