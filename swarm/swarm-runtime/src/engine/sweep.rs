//! Garbage-collects containers that no task needs.
//!
//! This is the only place where task containers are removed, so it makes no difference whether the
//! task went away just now, before a crash, or while the engine was down.
//! Each task is cleaned up independently, so a removal that hangs holds up no other.

use std::{collections::BTreeMap, path::Path, pin::pin, sync::Arc, thread, time::Duration};

use futures_util::{
    StreamExt,
    future::{join_all, maybe_done},
    stream::FuturesUnordered,
};
use serde_json::json;
use swarm_api::{ContainerSummary, pause_key};
use swarm_io::engine::{Client, EngineError};
use swarm_io::is_new_failure;
use swarm_state::TaskId;
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};

use super::{
    anonymous_volumes,
    config::EngineConfig,
    discovery::{Engine, EngineChoice, PING_TIMEOUT},
    memory_dir::MemoryDir,
    pause::network_holder_name,
    shared::{NODE_LABEL, Shared, TASK_LABEL, lock, saved_socket},
};
use crate::task_runtime::{RuntimeError, engine_error};

/// What is due for one container, in the order in which those of a task are dealt with. Podman refuses to
/// remove a pause container before its task's container.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Chore {
    RemoveHolder,
    RemoveProgram,
    RemovePause,
    Kill,
}

/// Sweeps whenever it is requested, and again after a failure. Never returns.
pub(super) async fn run(shared: Arc<Shared>) {
    let permits = Semaphore::new(MAX_CONCURRENT_REQUESTS);
    let mut cleanups = FuturesUnordered::new();
    let mut listing = Box::pin(next_list(&shared));

    // The tasks that are being cleaned up, and whether a later sweep has had to skip them.
    let mut in_progress = BTreeMap::new();
    let mut delays = BTreeMap::new();
    shared.request_sweep();
    loop {
        tokio::select! {
            (client, containers) = &mut listing => {
                listing.set(next_list(&shared));
                let due = plan(&shared, containers);
                delays.retain(|task, _| due.contains_key(task));

                for (task, chores) in due {
                    let is_busy = in_progress.contains_key(&task);
                    in_progress.insert(task.clone(), is_busy);
                    if !is_busy {
                        let cleanup = clean_up(client.clone(), &permits, chores);
                        let delay = delays.entry(task.clone()).or_insert(FIRST_BACKOFF);
                        cleanups.push(complete(&shared, task, cleanup, *delay));
                        *delay = MAX_BACKOFF.min(*delay * 2);
                    }
                }
            }
            Some((task, is_done)) = cleanups.next() => {
                if in_progress.remove(&task) == Some(true) || !is_done {
                    shared.request_sweep();
                }
                shared.swept.notify_waiters();
            }
        }
    }
}

/// Waits until the containers of an earlier attempt to start this task are gone.
pub(super) async fn wait_for_task(shared: &Shared, task: &str) -> Result<(), RuntimeError> {
    wait_for(shared, |container| task_of(container) == Some(task)).await
}

/// Waits until the sweeper has nothing left to do for the containers that concern the caller.
pub(super) async fn wait_for(
    shared: &Shared,
    is_relevant: impl Fn(&ContainerSummary) -> bool,
) -> Result<(), RuntimeError> {
    let finished = timeout(WAIT_TIMEOUT, async {
        loop {
            let swept = shared.swept.notified();
            let client = shared.working_engine().await.client;
            if let Ok(mut containers) = list(shared, &client).await {
                containers.retain(&is_relevant);
                if plan(shared, containers).is_empty() {
                    return;
                }
                shared.request_sweep();
            }
            let _ = timeout(RETRY_DELAY, swept).await;
        }
    });
    finished
        .await
        .map_err(|_| engine_error("remove a container")(EngineError::Timeout(WAIT_TIMEOUT)))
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
        let containers = runtime
            .block_on(list(&shared, &client))
            .inspect_err(|error| tracing::warn!(%error, "cannot remove the node's containers"))
            .ok()?;

        let permits = Semaphore::new(MAX_CONCURRENT_REQUESTS);
        let tasks = plan(&shared, containers).into_values();
        let cleanups = tasks.map(|chores| clean_up(client.clone(), &permits, chores));
        if runtime.block_on(join_all(cleanups)).contains(&false) {
            return None;
        }
        swarm_io::files::sync::remove(&shared.root()).ok()
    });
    if let Ok(sweeper) = sweeper {
        let _ = sweeper.join();
    }
}

/// Asks the engine for the id of a task's main container, without relying on the task's files.
pub(super) async fn find_container(
    shared: &Shared,
    client: &Client,
    task: &str,
) -> Result<Option<String>, EngineError> {
    let found = list(shared, client)
        .await?
        .into_iter()
        .find(|container| task_of(container) == Some(task) && !is_pause(container));
    Ok(found.map(|container| container.id))
}

async fn next_list(shared: &Shared) -> (Client, Vec<ContainerSummary>) {
    // Tasks often exit together, and listing containers is expensive, so batch the requests.
    shared.sweep_requests.notified().await;
    sleep(BATCH_DELAY).await;

    loop {
        let client = shared.working_engine().await.client;
        match list(shared, &client).await {
            Ok(containers) => return (client, containers),
            Err(error) => tracing::debug!(%error, "cannot list the containers"),
        }
        sleep(RETRY_DELAY).await;
    }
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

/// Returns the chores of each task, with the IDs of their containers.
fn plan(
    shared: &Shared,
    containers: Vec<ContainerSummary>,
) -> BTreeMap<String, Vec<(Chore, String)>> {
    let mut chores: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for container in &containers {
        let Some(id) = task_of(container).filter(|id| !lock(&shared.starting).contains(*id)) else {
            continue;
        };

        // The containers of a task that has exited are kept for their logs.
        let is_kept = match shared.task(id) {
            Some(task) if !task.is_over() => continue,
            Some(task) => task.exit().is_some(),
            None => false,
        };
        if let Some(chore) = chore(container, id, is_kept) {
            chores
                .entry(id.to_owned())
                .or_default()
                .push((chore, container.id.clone()));
        }
    }
    chores
}

fn chore(container: &ContainerSummary, task: &str, is_kept: bool) -> Option<Chore> {
    // Podman would not remove a network that even a stopped container refers to.
    if container
        .names
        .contains(&format!("/{}", network_holder_name(task)))
    {
        Some(Chore::RemoveHolder)
    } else if is_kept {
        (container.state == "running").then_some(Chore::Kill)
    } else if is_pause(container) {
        Some(Chore::RemovePause)
    } else {
        Some(Chore::RemoveProgram)
    }
}

/// Awaits a cleanup. A failure is held back for `delay`, during which sweeps skip the task.
async fn complete(
    shared: &Arc<Shared>,
    task: String,
    cleanup: impl Future<Output = bool>,
    delay: Duration,
) -> (String, bool) {
    if !cleanup.await {
        sleep(delay).await;
        return (task, false);
    }

    // Docker creates missing mount sources, so a late start request may have brought back the directories of a
    // removed task. The ID comes from a label, and must not be trusted as a path.
    if task.parse::<TaskId>().is_ok() {
        let dir = shared.task_dir(&task);
        let shared = Arc::clone(shared);
        let removed = dir.access(move |dir| {
            if shared.task(&dir.task()).is_none() {
                shared.memory_dir(&dir.task()).remove();
                swarm_io::files::sync::discard(dir.path());
            }
        });
        removed.await;
    }
    (task, true)
}

/// Does the chores of one task, and returns whether all have succeeded.
async fn clean_up(client: Client, permits: &Semaphore, mut chores: Vec<(Chore, String)>) -> bool {
    let mut is_done = true;
    chores.sort();
    for (chore, id) in chores {
        // A request that hangs gives up its permit.
        let permit = permits.acquire().await;
        let mut answer = pin!(maybe_done(perform(&client, chore, &id)));
        let _ = timeout(USUAL_REMOVAL_TIME, &mut answer).await;
        drop(permit);

        answer.as_mut().await;
        if let Some(Err(error)) = answer.take_output()
            && !error.is_not_found()
        {
            if is_new_failure(&id, &error) {
                tracing::info!(container = id, ?chore, %error, "cannot clean up after a task");
            }
            is_done = false;
        }
    }
    is_done
}

async fn perform(client: &Client, chore: Chore, id: &str) -> Result<(), EngineError> {
    let request = match chore {
        Chore::RemoveProgram => return anonymous_volumes::remove_with_container(client, id).await,
        Chore::Kill => client.post(&format!("/containers/{id}/kill")),

        // A container that holds an image has the volumes which that image declares.
        Chore::RemoveHolder | Chore::RemovePause => client
            .delete(&format!("/containers/{id}"))
            .query("force", 1)
            .query("v", 1),
    };
    request.send().await.map(drop)
}

/// The task that this container belongs to. The name has to match too, because a user's
/// container can inherit our labels from its image.
pub(super) fn task_of(container: &ContainerSummary) -> Option<&str> {
    let task = container.labels.get(TASK_LABEL)?;
    let suffix = format!(".{task}");
    let has_name = container.names.iter().any(|name| name.ends_with(&suffix));

    // An image could guess a short suffix, such as `.com`.
    let is_ours = has_name && (is_pause(container) || task.parse::<TaskId>().is_ok());
    is_ours.then_some(task)
}

fn is_pause(container: &ContainerSummary) -> bool {
    container.names.iter().any(|name| pause_key(name).is_some())
}

const BATCH_DELAY: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(3);
const FIRST_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
const USUAL_REMOVAL_TIME: Duration = Duration::from_secs(2);
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_CONCURRENT_REQUESTS: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::shared::ROLE_LABEL;

    #[test]
    fn the_labels_of_an_image_do_not_decide_what_is_removed() {
        let id = "vdwu3kq0c1x5m8z2b7n4t6y9e";
        for (prefix, task, expected) in [
            ("example", "com", None),
            ("web.1", id, Some(Chore::RemoveProgram)),
            ("swarm-pause", "probe1", Some(Chore::RemovePause)),
            ("swarm-pause.net", id, Some(Chore::RemoveHolder)),
        ] {
            let labels = json!({TASK_LABEL: task, ROLE_LABEL: "pause"});
            let listed = json!({"Names": [format!("/{prefix}.{task}")], "Labels": labels});
            let container = serde_json::from_value(listed).unwrap();

            let due = task_of(&container).and_then(|task| chore(&container, task, false));
            assert_eq!(due, expected, "{prefix}");
        }
    }
}
