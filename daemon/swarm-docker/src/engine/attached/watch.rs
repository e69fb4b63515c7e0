//! Wakes the workers after changes that don't go through our API: processes exiting, clients using the engine's
//! own socket, and restarts of the engine or this daemon.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use futures_util::StreamExt as _;
use swarm_api::Event;
use tokio::time::sleep;

use super::resolver_gate::ResolverGate;
use super::{status, worker};
use crate::api::app::AppState;
use crate::api::app::records::Record;
use crate::api::app::workers::Job;
use crate::engine::kind::Labelled as _;
use crate::engine::{Engine, events, with_params};

/// Starts the workers and the watcher, which runs until the server stops. It leaves the engine alone until a
/// container joins an overlay.
pub(crate) async fn watch(app: &AppState) {
    // Load the records before serving, because requests depend on finding them.
    if !load(app).await {
        let loading = app.clone();
        app.tasks.spawn("container record loader", async move {
            while !load(&loading).await {
                sleep(RELOAD_INTERVAL).await;
            }
        });
    }

    let watched = app.clone();
    app.tasks
        .spawn_loop("container watcher", async move { run(&watched).await });
}

/// Returns whether all records are loaded.
async fn load(app: &AppState) -> bool {
    let (records, is_complete) = app.containers.load().await;
    for record in records {
        worker::start(app, record, Job::default());
    }
    is_complete
}

async fn run(app: &AppState) {
    loop {
        app.containers.wait_for_any().await;
        tokio::select! {
            () = follow_events(app) => {}
            () = compare_regularly(app) => {}
        }
    }
}

async fn follow_events(app: &AppState) {
    loop {
        follow_stream(app).await;
        sleep(RETRY_INTERVAL).await;
    }
}

async fn follow_stream(app: &AppState) -> Option<()> {
    let engine = app.engine()?;
    let request = Request::get("/events").body(Body::empty()).ok()?;
    let request = with_params(request, &[("filters", r#"{"type":["container"]}"#)]);
    let response = engine.forward(request).await.ok()?;
    if !response.status().is_success() {
        return None;
    }

    // Anything may have happened while we were not listening, including a restart of the engine.
    for (record, _) in app.containers.all() {
        app.containers.wake(&record.key);
    }

    let mut events = std::pin::pin!(events::objects::<Event>(response.into_body()));
    while let Some(event) = events.next().await {
        if !CHANGES.contains(&event.action.as_str()) {
            continue;
        }

        if let Some(record) = app.containers.of(&event.actor.id) {
            app.containers.wake(&record.key);
            if event.action == "die" && !record.has_pause() {
                let gate = guard_restart(app.clone(), engine.clone(), record);
                app.tasks.spawn("resolver gate", gate);
            }
        } else if let Some(key) = event.actor.name().strip_prefix("swarm-pause.") {
            app.containers.wake(key);
        }
    }
    Some(())
}

/// Closes the gate of a container that the engine's restart policy will start in a new namespace.
async fn guard_restart(app: AppState, engine: Engine, record: Record) {
    if let Ok(Some(details)) = engine.inspect(&record.container).await
        && details.state.restarting
        && let Some(gate) = ResolverGate::close(&engine, &record, &details).await
    {
        gate.until_attached_again(&app, &record).await;
    }
}

/// Events can be lost, and the node sends none when it drops an attachment.
async fn compare_regularly(app: &AppState) {
    while !app.containers.all().is_empty() {
        sleep(COMPARE_INTERVAL).await;
        status::wake_outdated(app).await;
    }
}

/// Docker and Podman have different names for the same events.
const CHANGES: [&str; 7] = [
    "start", "rename", "die", "died", "cleanup", "destroy", "remove",
];
const COMPARE_INTERVAL: Duration = Duration::from_secs(10);
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
