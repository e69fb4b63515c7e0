//! Tracks container changes that don't go through our API: processes exiting, clients using the engine's own
//! socket, and restarts of the engine or this daemon.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use swarm_api::{ContainerSummary, Event};
use swarm_io::Task;
use tokio::time::{sleep, timeout};

use super::resolver_gate::ResolverGate;
use super::{lifecycle, pause};
use crate::api::app::AppState;
use crate::api::app::records::Record;
use crate::engine::{Engine, events, with_params};

/// Starts the watcher, which runs until the server stops. It leaves the engine alone until a container joins
/// an overlay.
pub(crate) async fn watch(app: &AppState) {
    // Load the records before serving, because requests depend on finding them.
    let is_complete = app.containers.load().await;
    if !is_complete {
        let records = Arc::clone(&app.containers);
        app.tasks.spawn("container record loader", async move {
            while !records.load().await {
                sleep(RELOAD_INTERVAL).await;
            }
        });
    }

    let watched = app.clone();
    app.tasks
        .spawn_loop("container watcher", async move { run(&watched).await });
}

/// Releases the addresses and ports of exited containers ahead of a request that may need them.
pub(crate) async fn catch_up(app: &AppState) {
    if app.containers.all().is_empty() {
        return;
    }
    let Some(engine) = app.working_engine() else {
        return;
    };

    // Spawn the work so that the timeout doesn't cancel it halfway.
    let task = spawn_comparison(app, &engine, false);
    let _ = timeout(CATCH_UP_TIMEOUT, task).await;
}

async fn run(app: &AppState) {
    loop {
        app.containers.wait_for_any().await;
        if let Some(engine) = app.engine() {
            tokio::select! {
                _ = follow_events(app, &engine) => {}
                () = compare_regularly(app, &engine) => {}
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn follow_events(app: &AppState, engine: &Engine) -> Option<()> {
    let request = Request::get("/events").body(Body::empty()).ok()?;
    let request = with_params(request, &[("filters", r#"{"type":["container"]}"#)]);
    let response = engine.forward(request).await.ok()?;

    let mut events = std::pin::pin!(events::objects::<Event>(response.into_body()));
    while let Some(event) = events.next().await {
        // Docker and Podman have different names for the same events.
        let delay = match event.action.as_str() {
            "start" | "rename" | "destroy" | "remove" => Duration::ZERO,
            "die" | "died" | "cleanup" => RESTART_GRACE,
            _ => continue,
        };
        let Some(record) = app.containers.of(&event.actor.id) else {
            continue;
        };

        let tasks = &app.tasks;
        if event.action == "die" && !record.has_pause() {
            let gate = guard_restart(app.clone(), engine.clone(), record.clone());
            tasks.spawn("resolver gate", gate);
        }

        let app = app.clone();
        let engine = engine.clone();
        tasks.spawn("container reconciler", async move {
            sleep(delay).await;
            reconcile(&app, &engine, &record).await;
        });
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

/// Reconciles periodically, because events can be lost and `attach` can fail temporarily.
async fn compare_regularly(app: &AppState, engine: &Engine) {
    while !app.containers.all().is_empty() {
        // Spawn the work so that it isn't cancelled halfway when the event stream ends.
        spawn_comparison(app, engine, true).await;
        sleep(COMPARE_INTERVAL).await;
    }
}

fn spawn_comparison(app: &AppState, engine: &Engine, with_running: bool) -> Task<()> {
    let owned = app.clone();
    let engine = engine.clone();
    let comparison = async move { compare(&owned, &engine, with_running).await };
    app.tasks.spawn("container comparison", comparison)
}

/// Reconciles the containers whose networks do not agree with the engine's list. Running containers are
/// included only if `with_running` is set.
async fn compare(app: &AppState, engine: &Engine, with_running: bool) {
    let Ok(listed) = engine.containers().await else {
        return;
    };

    let mut outdated = Vec::new();
    for record in app.containers.all() {
        let is_outdated = match listed
            .iter()
            .find(|container| container.id == record.container)
        {
            None => true,
            Some(container) if is_alive(container) => {
                let count = lifecycle::attachments(app, &record).len();
                with_running && (!record.is_up || count != record.endpoints.len())
            }
            Some(_) => record.is_up || pause::of(app, &record).is_running().await,
        };
        if is_outdated {
            outdated.push(record);
        }
    }
    join_all(outdated.iter().map(|record| reconcile(app, engine, record))).await;
}

async fn reconcile(app: &AppState, engine: &Engine, record: &Record) {
    let Some(mut locked) = app.containers.lock(&record.key).await else {
        return;
    };
    if let Err(error) = lifecycle::reconcile(app, engine, &mut locked).await {
        let container = &record.container;
        tracing::warn!(
            container,
            error = error.message,
            "cannot update the networks of a container"
        );
    }
}

fn is_alive(summary: &ContainerSummary) -> bool {
    matches!(
        summary.state.as_str(),
        "running" | "paused" | "restarting" | "stopping"
    )
}

/// How long to keep an exited container's network, in case the engine restarts it in the same namespace.
const RESTART_GRACE: Duration = Duration::from_secs(1);
const COMPARE_INTERVAL: Duration = Duration::from_secs(10);
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The longest delay that a hanging engine adds to a request about the swarm.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
