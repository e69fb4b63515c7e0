//! Takes over the previous daemon's containers.
//!
//! This needs only the files, so it also works while the engine is silent. Whatever they do not say,
//! because the start was interrupted or a record is unreadable, the task's supervisor asks the engine.

use std::{io, sync::Arc};

use overlay_linux::netns::NetNs;
use swarm_io::{Spawner, blocking};

use super::{
    memory_dir::MemoryDir,
    own_mounts::EtcDir,
    pause,
    shared::Shared,
    supervisor, sweep,
    task::{CONTAINER_FILE, State, Task},
};
use crate::{
    process::system_error,
    procfs::unless_ended,
    task_dir::TaskDir,
    task_runtime::{AdoptedTask, RuntimeError},
};

/// Loads the previous daemon's tasks, supervises those still running, and starts the sweeper.
pub(super) async fn recover(shared: &Arc<Shared>, spawner: &Spawner) -> Result<(), RuntimeError> {
    let on_thread = Arc::clone(shared);
    let stored = blocking(move || load_tasks(&on_thread)).await;
    let tasks = stored.map_err(system_error(FIND))?;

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
        if task.is_over() && task.container().is_some() {
            continue;
        }

        spawner.spawn(
            "container supervisor",
            supervisor::run(Arc::clone(shared), task),
        );
    }
    spawner.spawn_loop("container sweeper", sweep::run(Arc::clone(shared)));
    Ok(())
}

/// Adopts a task unless its exit is known. If its network namespace is gone, the node cannot connect it, so
/// it is killed.
pub(super) async fn adopt(task: &Task) -> Result<Option<AdoptedTask>, RuntimeError> {
    if task.exit().is_some() {
        return Ok(None);
    }

    // A dead process must not get traffic, although its pause container may still have the namespace.
    let mut netns = None;
    if !task.process().is_some_and(|process| process.has_ended()) {
        netns = find_netns(task).await.map_err(system_error(FIND))?;
        if netns.is_none() {
            task.abandon();
        }
    }

    let running = task.running_task();
    let adopted = task
        .dir
        .access(|dir| AdoptedTask::from_saved(&dir.task(), dir.launch(), running, netns));
    adopted.await.map(Some).map_err(system_error(FIND))
}

fn load_tasks(shared: &Shared) -> io::Result<Vec<Arc<Task>>> {
    let mut tasks = Vec::new();
    for dir in TaskDir::list(&shared.root())? {
        let container = dir.load(CONTAINER_FILE).inspect_err(|error| {
            tracing::warn!(%error, "cannot load the record of a container; asking the engine");
        });

        // `launch.json` is written before any container is created, so a directory without it is
        // just a leftover.
        let launch = dir.launch();
        let lacks_launch = launch
            .as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        if lacks_launch && matches!(container, Ok(None)) {
            if let Err(error) = dir.remove() {
                tracing::warn!(%error, "cannot delete the files of a task");
            }
            continue;
        }

        // If the exit cannot be loaded, the supervisor asks the engine again.
        let exit = dir.exit().unwrap_or_default();
        let mut state = State {
            exit,
            is_over: exit.is_some(),
            ..State::default()
        };
        if let Ok(Some(container)) = container {
            state.set_container(container);
        }
        state.facts.is_fenced = EtcDir::new(dir.path()).is_fenced();

        let memory = shared.memory_dir(&dir.task());
        let task = Task::new(dir, memory, &launch.unwrap_or_default(), state);
        tasks.push(Arc::new(task));
    }
    Ok(tasks)
}

/// Finds a task's network namespace. Returns `None` only if it has definitely been released.
async fn find_netns(task: &Task) -> io::Result<Option<NetNs>> {
    let of_pause = pause::netns(&task.memory).await;
    if matches!(of_pause, Ok(Some(_))) {
        return of_pause;
    }

    // The task can outlive its pause container, in which case its own process holds the namespace.
    match task.process() {
        Some(process) => unless_ended(NetNs::of_process(process.pid)),
        None => of_pause,
    }
}

const FIND: &str = "cannot find the running containers";
