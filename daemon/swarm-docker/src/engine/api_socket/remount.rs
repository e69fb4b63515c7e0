//! Replaces the previous daemon's socket in running containers.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use futures_util::StreamExt as _;
use overlay_linux::mount::replace_socket;
use swarm_api::{ContainerDetails, Event, MountPoint};
use swarm_io::{blocking, is_new_failure};
use tokio::time::sleep;

use crate::api::app::AppState;
use crate::engine::kind::{is_hidden, is_running, is_task, process_dir};
use crate::engine::{Engine, events, with_params};

/// Runs until the server stops. It leaves the engine alone until a container is given a socket.
pub(crate) async fn watch(app: AppState) {
    let sockets = Arc::clone(&app.sockets);
    if matches!(blocking(move || sockets.are_used()).await, Ok(false)) {
        app.sockets.until_open().await;
    }

    loop {
        if let Some(engine) = app.working_engine() {
            follow(&app, &engine).await;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Repairs all containers, and then each one that starts, until a request to the engine fails.
async fn follow(app: &AppState, engine: &Engine) -> Option<()> {
    let sockets = Arc::clone(&app.sockets);
    let original = engine.socket().to_owned();
    if let Err(error) = blocking(move || sockets.open(Some(&original))).await {
        if is_new_failure(engine.socket(), &error) {
            tracing::warn!(%error, "cannot open the Docker sockets of containers");
        }
        return None;
    }

    // A container that is starting may already have the old socket without being listed, so subscribe first.
    let request = Request::get("/events").body(Body::empty()).ok()?;
    let filters = r#"{"type":["container"],"event":["start"]}"#;
    let response = engine
        .forward(with_params(request, &[("filters", filters)]))
        .await
        .ok()?;

    let listed = engine.containers().await.ok()?;
    for container in listed {
        if !own_mounts(app, &container.mounts).is_empty() {
            repair(app, engine, &container.id).await?;
        }
    }

    let mut events = std::pin::pin!(events::objects::<Event>(response.into_body()));
    while let Some(event) = events.next().await {
        let container = &event.actor;
        if !is_task(container) && !is_hidden(app, container) {
            repair(app, engine, &container.id).await?;
        }
    }
    Some(())
}

/// Returns `None` if the engine does not answer.
async fn repair(app: &AppState, engine: &Engine, container: &str) -> Option<()> {
    let details = engine.inspect(container).await.ok()?.unwrap_or_default();
    if !is_running(&details) {
        return Some(());
    }

    for mount in own_mounts(app, &details.mounts) {
        let details = details.clone();
        if let Err(error) = blocking(move || replace(&details, &mount)).await {
            tracing::warn!(container, %error, "cannot renew the Docker socket of a container; restart the container");
        }
    }
    Some(())
}

fn own_mounts(app: &AppState, mounts: &[MountPoint]) -> Vec<MountPoint> {
    let mut mounts = mounts.to_vec();
    mounts.retain(|mount| app.sockets.requested(&mount.source).is_some());
    mounts
}

fn replace(details: &ContainerDetails, mount: &MountPoint) -> io::Result<()> {
    let Some(process) = process_dir(details) else {
        return Ok(());
    };

    // Check again with the namespace open, in case another process has been given the PID in between.
    let namespace = File::open(process.join("ns/mnt"));
    if process_dir(details).is_none() {
        return Ok(());
    }

    let source = Path::new(&mount.source);
    let target = Path::new(&mount.destination);
    replace_socket(&namespace?, source, target, !mount.is_writable)
}

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
