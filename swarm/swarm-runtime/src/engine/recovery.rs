//! Takes over the previous daemon's containers.
//!
//! An unreadable file must never get a container killed. A task is adopted even without
//! `launch.json`, and `container.json` can be reconstructed from the engine. If that fails too,
//! recovery gives up without touching any container and is retried later.

use std::{io, sync::Arc};

use overlay_linux::netns::NetNs;
use swarm_api::ContainerDetails;
use swarm_io::{Spawner, blocking, files::LoadError};

use super::{
    discovery::Engine,
    memory_dir::MemoryDir,
    pause,
    shared::Shared,
    supervisor, sweep,
    task::{CONTAINER_FILE, Container, Process, State, Task},
};
use crate::{
    process::system_error,
    procfs::unless_ended,
    task_dir::TaskDir,
    task_runtime::{AdoptedTask, RuntimeError, engine_error},
};

/// Loads the previous daemon's tasks, supervises those still running, and starts the sweeper.
pub(super) async fn recover(shared: &Arc<Shared>, spawner: &Spawner) -> Result<(), RuntimeError> {
    let on_thread = Arc::clone(shared);
    let stored = blocking(move || load_tasks(&on_thread)).await;

    let mut tasks = Vec::new();
    for (task, container_error) in stored.map_err(system_error(FIND))? {
        if let Some(error) = container_error {
            let container = ask_engine(shared, &task, &error).await?;
            task.state.send_modify(|state| state.container = container);
        }
        tasks.push(Arc::new(task));
    }

    // The in-memory directories hold secrets, so keep only those of tasks that may still run.
    let running: Vec<String> = tasks
        .iter()
        .filter(|task| task.exit().is_none())
        .map(|task| task.id.clone())
        .collect();
    let node = shared.node();
    blocking(move || MemoryDir::remove_others(&node, &running)).await;

    // Nothing below may fail or wait, because a second attempt would supervise the tasks twice.
    for task in tasks {
        shared.insert(&task);
        if task.exit().is_some() {
            continue;
        }

        // The previous daemon was interrupted while starting this container.
        if task.container().is_none() {
            task.abandon();
        }
        spawner.spawn(
            "container supervisor",
            supervisor::run(Arc::clone(shared), task),
        );
    }
    spawner.spawn_loop("container sweeper", sweep::run(Arc::clone(shared)));
    Ok(())
}

/// Adopts a task that has started and is not known to have exited. If its network namespace is
/// gone, the task is killed instead, because the node will report it as failed.
pub(super) async fn adopt(task: &Task) -> Result<Option<AdoptedTask>, RuntimeError> {
    if task.exit().is_some() {
        return Ok(None);
    }

    let netns = find_netns(task).await.map_err(system_error(FIND))?;
    let (Some(container), Some(netns)) = (task.container(), netns) else {
        task.abandon();
        return Ok(None);
    };

    let running = container.running_task();
    let adopted = task
        .dir
        .access(|dir| AdoptedTask::from_saved(&dir.task(), dir.launch(), running, netns));
    adopted.await.map(Some).map_err(system_error(FIND))
}

/// Loads all tasks, each with the error from loading its container record, if any.
fn load_tasks(shared: &Shared) -> io::Result<Vec<(Task, Option<LoadError>)>> {
    let mut tasks = Vec::new();
    for dir in TaskDir::list(&shared.root())? {
        let (container, container_error) = match dir.load(CONTAINER_FILE) {
            Ok(container) => (container, None),
            Err(error) => (None, Some(error)),
        };

        // `launch.json` is written before any container is created, so a directory without it is
        // just a leftover.
        let launch = dir.launch();
        let lacks_launch = launch
            .as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        if lacks_launch && container.is_none() && container_error.is_none() {
            if let Err(error) = dir.remove() {
                tracing::warn!(%error, "cannot delete the files of a task");
            }
            continue;
        }

        // If the exit cannot be loaded, the supervisor asks the engine again.
        let exit = dir.exit().unwrap_or_default();
        let state = State {
            container,
            exit,
            kill: None,
        };
        let memory = shared.memory_dir(&dir.task());
        let task = Task::new(dir, memory, &launch.unwrap_or_default(), state);
        tasks.push((task, container_error));
    }
    Ok(tasks)
}

/// Reconstructs the content of `container.json`, which could not be loaded because of `error`.
async fn ask_engine(
    shared: &Shared,
    task: &Task,
    error: &LoadError,
) -> Result<Option<Container>, RuntimeError> {
    tracing::warn!(task = task.id, %error, "cannot load the record of a container; asking the engine");

    // After a power cut, files may be empty and the engine often starts later than we do. But the
    // in-memory directory is gone too, which proves that the task is no longer running.
    let Some(engine) = shared.engine().filter(Engine::works) else {
        if task.exit().is_some() || !task.memory.is_trusted() {
            return Ok(None);
        }
        return Err(engine_error(ASK)(format!(
            "{error}, and the engine does not answer"
        )));
    };

    let found = sweep::find_container(shared, &engine.client, &task.id).await;
    let Some(id) = found.map_err(engine_error(ASK))? else {
        return Ok(None);
    };
    let inspection = engine
        .client
        .get(&format!("/containers/{id}/json"))
        .find()
        .await;
    let Some(ContainerDetails { state, config, .. }) = inspection.map_err(engine_error(ASK))?
    else {
        return Ok(None);
    };

    let netns = pause::netns(&task.memory).await.ok().flatten();
    Ok(Some(Container {
        id,
        pid: state.pid,
        process: netns.and_then(|netns| Process::find_in(&netns, state.pid)),
        stop_signal: config.stop_signal,
        has_tty: config.tty,
    }))
}

/// Finds a task's network namespace. Returns `None` only if it has definitely been released.
async fn find_netns(task: &Task) -> io::Result<Option<NetNs>> {
    let of_pause = pause::netns(&task.memory).await;
    if matches!(of_pause, Ok(Some(_))) {
        return of_pause;
    }

    // The task can outlive its pause container, in which case its own process holds the namespace.
    match task.process() {
        Some(process) if process.has_ended() => Ok(None),
        Some(process) => unless_ended(NetNs::of_process(process.pid)),
        None => of_pause,
    }
}

const FIND: &str = "cannot find the running containers";
const ASK: &str = "find the container of a task";
