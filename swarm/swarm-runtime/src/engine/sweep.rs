//! Garbage-collects containers that no task needs.
//!
//! This is the only place where task containers are removed, so it makes no difference whether the
//! task went away just now, before a crash, or while the engine was down.

use std::{path::Path, sync::Arc, thread, time::Duration};

use futures_util::{StreamExt, stream};
use serde_json::json;
use swarm_api::ContainerSummary;
use swarm_io::engine::{Client, EngineError};
use tokio::time::{sleep, timeout};

use super::{
    config::EngineConfig,
    discovery::{Engine, EngineChoice, PING_TIMEOUT},
    memory_dir::MemoryDir,
    pause::network_holder_name,
    shared::{NODE_LABEL, ROLE_LABEL, Shared, TASK_LABEL, lock, saved_socket},
};

/// Sweeps whenever it is requested, and again after a failure. Never returns.
pub(super) async fn run(shared: Arc<Shared>) {
    let mut delay = FIRST_RETRY_DELAY;
    loop {
        let engine = shared.working_engine().await;
        match sweep(&shared, &engine.client).await {
            Ok(()) => {
                delay = FIRST_RETRY_DELAY;
                shared.sweep_requests.notified().await;

                // Tasks often exit together, and listing containers is expensive, so batch the
                // requests.
                sleep(BATCH_DELAY).await;
            }
            Err(error) => {
                if delay == LAST_RETRY_DELAY {
                    tracing::warn!(%error, "cannot remove the containers of ended tasks");
                }
                let _ = timeout(delay, shared.sweep_requests.notified()).await;
                delay = LAST_RETRY_DELAY.min(delay * 2);
            }
        }
    }
}

/// Removes the containers and secrets of a node that will not use its engine again. It blocks.
pub(crate) fn remove_containers(data_dir: &Path) {
    let Some(socket) = saved_socket(data_dir) else {
        return;
    };
    let shared = Shared::new(EngineConfig::new(data_dir));

    // Use a separate thread, because `block_on` would panic if the caller is inside an async runtime.
    let span = tracing::Span::current();
    let sweeper = thread::Builder::new().spawn(move || {
        let _span = span.enter();
        MemoryDir::remove_others(&shared.node(), &[]);

        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().ok()?;
        let engine = runtime.block_on(EngineChoice::Socket(socket).connect(PING_TIMEOUT));
        let client = engine.filter(Engine::works)?.client;
        runtime
            .block_on(sweep(&shared, &client))
            .inspect_err(|error| tracing::warn!(%error, "cannot remove the node's containers"))
            .ok()?;

        swarm_io::files::sync::remove(&shared.root()).ok()
    });
    if let Ok(sweeper) = sweeper {
        let _ = sweeper.join();
    }
}

/// Removes the containers of unknown tasks, and kills any still running for finished tasks.
pub(super) async fn sweep(shared: &Shared, client: &Client) -> Result<(), EngineError> {
    let containers = list(shared, client).await?;

    // Podman refuses to remove a pause container before its task's container.
    let (pauses, programs): (Vec<_>, Vec<_>) = containers
        .into_iter()
        .partition(|container| container.labels.contains_key(ROLE_LABEL));

    // Carry on after a failure, so that one stuck container does not keep all the others.
    let mut result = Ok(());
    for group in [programs, pauses] {
        let mut results = stream::iter(group)
            .map(|container| clean_up(shared, client, container))
            .buffer_unordered(MAX_CONCURRENT_REQUESTS);
        while let Some(next) = results.next().await {
            result = result.and(next);
        }
    }
    result
}

/// Asks the engine for the id of a task's main container, without relying on the task's files.
pub(super) async fn find_container(
    shared: &Shared,
    client: &Client,
    task: &str,
) -> Result<Option<String>, EngineError> {
    let found = list(shared, client).await?.into_iter().find(|container| {
        task_of(container) == Some(task) && !container.labels.contains_key(ROLE_LABEL)
    });
    Ok(found.map(|container| container.id))
}

async fn list(shared: &Shared, client: &Client) -> Result<Vec<ContainerSummary>, EngineError> {
    let label = format!("{NODE_LABEL}={}", shared.node());
    client
        .get("/containers/json")
        .query("all", 1)
        .query("filters", json!({"label": [label]}))
        .parse()
        .await
}

async fn clean_up(
    shared: &Shared,
    client: &Client,
    container: ContainerSummary,
) -> Result<(), EngineError> {
    let Some(task) = task_of(&container) else {
        return Ok(());
    };

    // A probe in progress has no task, and requests another sweep when it is done.
    if task == shared.probe_key() && shared.names.try_lock().is_err() {
        return Ok(());
    }

    if lock(&shared.starting).contains(task) {
        return Ok(());
    }

    // Podman would not remove a network that even a stopped container refers to.
    let holder = format!("/{}", network_holder_name(task));
    let holds_networks = container.names.contains(&holder);

    let path = format!("/containers/{}", container.id);
    match shared.task(task) {
        // Omit `v` so that volumes are kept, including anonymous ones.
        None => client.delete(&path).remove_container().await,
        Some(task) if task.exit().is_some() && holds_networks => {
            client.delete(&path).remove_container().await
        }
        Some(task) if task.exit().is_some() && container.state == "running" => {
            match client.post(&format!("{path}/kill")).send().await {
                Err(error) if !error.is_not_found() => Err(error),
                Ok(_) | Err(_) => Ok(()),
            }
        }
        Some(_) => Ok(()),
    }
}

/// The task that this container belongs to. The name has to match too, because a user's
/// container can inherit our labels through `docker commit`.
fn task_of(container: &ContainerSummary) -> Option<&str> {
    let task = container.labels.get(TASK_LABEL)?;
    let suffix = format!(".{task}");
    let has_name = container.names.iter().any(|name| name.ends_with(&suffix));
    has_name.then_some(task)
}

const BATCH_DELAY: Duration = Duration::from_millis(100);
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(500);
const LAST_RETRY_DELAY: Duration = Duration::from_secs(60);
const MAX_CONCURRENT_REQUESTS: usize = 8;
