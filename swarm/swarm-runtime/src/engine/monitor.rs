//! Monitors the engine's health and follows its container events.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use serde_json::json;
use swarm_api::Event;
use swarm_io::{
    engine::{Client, EngineError},
    tick,
};
use tokio::{sync::Notify, time::sleep};

use super::{
    discovery::{Engine, EngineChoice, PING_TIMEOUT, explain},
    settings,
    shared::{NODE_LABEL, Shared},
};

/// Keeps [`Shared::engine`] up to date. Never returns.
pub(super) async fn run(shared: Arc<Shared>) {
    loop {
        if let Some(engine) = shared.engine().filter(Engine::works) {
            let events_ended = Notify::new();
            let error = tokio::select! {
                error = ping_until_failure(&engine.client, &events_ended) => error,
                never = follow_events(&shared, &engine.client, &events_ended) => match never {},
                never = follow_swarm_mode(&shared) => match never {},
            };

            // Fetch the engine again, because its settings may have been reloaded while we waited.
            let mut engine = shared.engine().unwrap_or(engine);
            let socket = engine.status.socket.display();
            engine.status.failure = Some(format!("{socket}: {}", explain(&error)));
            publish(&shared, engine);
        }

        let is_installed = shared.engine().is_some();
        tick(if is_installed {
            RECONNECT_INTERVAL
        } else {
            PING_INTERVAL
        })
        .await;
        connect(&shared, PING_TIMEOUT).await;
    }
}

/// Looks for the engine once.
pub(super) async fn connect(shared: &Arc<Shared>, timeout: Duration) {
    let on_thread = Arc::clone(shared);
    let choice = swarm_io::blocking(move || on_thread.choice()).await;
    let mut found = choice.connect(timeout).await;

    // Tasks must not be scheduled on the node before the managers know the engine's labels.
    if let Some(engine) = found.as_mut().filter(|engine| engine.works())
        && let Err(error) = settings::update(engine).await
    {
        *engine = Engine::failed(&engine.status.socket, &explain(&error));
    }

    let engine = match (found, shared.engine()) {
        (Some(found), _) if found.works() => found,
        // Keep the engine's name and version while it is down.
        (Some(found), Some(mut known)) if found.status.socket == known.status.socket => {
            known.status.failure = found.status.failure;
            known
        }
        // Report a broken engine only if it was chosen or has been used before. A stray default
        // socket is ignored.
        (Some(mut found), _) if choice != EngineChoice::Auto => {
            let data_dir = shared.config.data_dir.clone();
            found.status.labels =
                swarm_io::blocking(move || settings::saved_labels(&data_dir)).await;
            found
        }
        (Some(_) | None, _) => return,
    };
    publish(shared, engine);
}

fn publish(shared: &Shared, engine: Engine) {
    if shared.engine().as_ref() == Some(&engine) {
        return;
    }

    let status = &engine.status;
    match &status.failure {
        Some(failure) => tracing::warn!(failure, "the container engine does not work"),
        None => tracing::info!(
            engine = status.name,
            version = status.version,
            socket = %status.socket.display(),
            "using a container engine"
        ),
    }
    shared.engine.set(Some(engine));
}

/// Returns the error of the first failed ping. A closed event stream often means that the engine has stopped, so it
/// triggers a ping immediately.
async fn ping_until_failure(client: &Client, events_ended: &Notify) -> EngineError {
    loop {
        tokio::select! {
            () = tick(PING_INTERVAL) => {}
            () = events_ended.notified() => {}
        }
        if let Err(error) = client.get("/_ping").timeout(PING_TIMEOUT).send().await {
            return error;
        }
    }
}

async fn follow_swarm_mode(shared: &Shared) -> ! {
    loop {
        tick(SWARM_MODE_INTERVAL).await;
        if let Some(mut engine) = shared.engine()
            && settings::has_swarm_mode_changed(&engine).await
            && settings::update(&mut engine).await.is_ok()
        {
            publish(shared, engine);
        }
    }
}

async fn follow_events(shared: &Shared, client: &Client, ended: &Notify) -> ! {
    loop {
        if let Err(error) = read_events(shared, client).await {
            tracing::debug!(%error, "cannot read the events of the container engine");
        }
        ended.notify_one();
        sleep(RECONNECT_INTERVAL).await;
    }
}

async fn read_events(shared: &Shared, client: &Client) -> Result<(), EngineError> {
    // We cannot filter by label, because Podman 4 omits labels from some events.
    let filters = if shared.engine().is_some_and(|engine| engine.is_podman()) {
        json!({"type": ["container"]})
    } else {
        json!({"type": ["container", "daemon"]})
    };
    let events = client
        .get("/events")
        .query("filters", filters)
        .stream()
        .await;

    // Catch up on whatever happened while we were not subscribed.
    shared.request_sweep();
    for task in shared.tasks() {
        task.wake();
    }

    let mut events = events?;
    reload_settings(shared).await?;
    while let Some(event) = events.message::<Event>().await? {
        if event.action == "reload" {
            // Docker gives concurrent `/info` requests a single answer, so the first one may predate the reload.
            reload_settings(shared).await?;
            reload_settings(shared).await?;
        }
        handle_event(shared, &event);
    }
    Ok(())
}

/// Rereads the engine's settings after it has reloaded its configuration or may have restarted
/// between two pings.
async fn reload_settings(shared: &Shared) -> Result<(), EngineError> {
    shared.settings_generation.fetch_add(1, Ordering::Relaxed);
    if let Some(mut engine) = shared.engine() {
        settings::update(&mut engine).await?;
        publish(shared, engine);
    }
    Ok(())
}

fn handle_event(shared: &Shared, event: &Event) {
    let attributes = &event.actor.attributes;

    // The names of both a task's container and its pause container end with the task id.
    let name = attributes.get("name").map_or("", String::as_str);
    let task = name
        .rsplit('.')
        .next()
        .and_then(|id| shared.task(id))
        .filter(|task| !task.is_over());

    match (event.action.as_str(), task) {
        // Docker and Podman have different names for the same events.
        ("die" | "died" | "destroy" | "remove", Some(task)) => task.wake(),
        // One of our containers has appeared without a live task: either a request that we gave up
        // on went through, or a user restarted a finished task's container.
        ("create" | "start", None) if attributes.get(NODE_LABEL) == Some(&shared.node()) => {
            shared.request_sweep();
        }
        _ => {}
    }
}

/// Pings are only needed to notice an engine that hangs or has just been installed, because one that exits closes
/// its event stream.
const PING_INTERVAL: Duration = Duration::from_secs(5);
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// `docker info` waits this long for a change to show.
const SWARM_MODE_INTERVAL: Duration = Duration::from_secs(2);
