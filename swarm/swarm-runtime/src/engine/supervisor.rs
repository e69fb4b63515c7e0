//! Performs the steps that [`lifecycle`](super::lifecycle) decides on, for new and recovered tasks alike.

use std::{future::pending, sync::Arc, time::Duration};

use swarm_api::ContainerDetails;
use swarm_io::engine::{Client, EngineError};
use swarm_io::is_new_failure;
use tokio::time::{sleep, timeout};

use super::{
    discovery::Engine,
    interruption::is_interrupted,
    lifecycle::{Observed, Step, next_step},
    own_mounts::{EtcDir, MemoryLink},
    pause,
    shared::Shared,
    sweep,
    task::{CONTAINER_FILE, Container, Process, Task},
};
use crate::{ExitCause, process::find_signal, task_dir::TaskDir, task_runtime::TaskExit};

/// Supervises a container that may have been asked to start, until it has exited or is discarded.
pub(super) async fn run(shared: Arc<Shared>, task: Arc<Task>) {
    let exit = tokio::select! {
        exit = reconcile(&shared, &task) => exit,
        never = watch_process(&task) => match never {},
    };
    finish(&shared, &task, exit).await;
}

/// Records the task's exit or, without one, that its containers are discarded.
pub(super) async fn finish(shared: &Shared, task: &Task, exit: Option<TaskExit>) {
    let exit = task.exit().or(exit);
    let memory = task.memory.clone();
    let cleaned_up = task.dir.access(move |dir| {
        // These fail harmlessly if the task has already been removed.
        let _ = match exit {
            Some(exit) => {
                let _ = MemoryLink::new(dir.path()).point_to_empty_files();
                dir.save_exit(exit)
            }
            None => EtcDir::new(dir.path()).fence(),
        };
        memory.remove();
    });
    cleaned_up.await;

    task.note_over(exit);
    shared.request_sweep();
}

/// Sends `signal` (or the container's stop signal, if empty), then kills the container after `grace`.
pub(super) async fn stop(task: &Task, signal: &str, grace: Duration) -> TaskExit {
    task.request_stop(signal);

    // The grace period begins with the signal.
    task.until(|state| state.facts.is_signalled || state.facts.has_process_ended || state.is_over)
        .await;
    if let Ok(exit) = timeout(grace, task.wait()).await {
        return exit;
    }

    task.kill(ExitCause::StopTimeout);
    task.wait().await
}

async fn reconcile(shared: &Shared, task: &Task) -> Option<TaskExit> {
    let mut observed = None;
    let mut details = ContainerDetails::default();
    loop {
        let facts = task.facts();
        let step = next_step(facts, observed);
        tracing::debug!(task = task.id, ?observed, ?step, "reconciling");
        if step != Step::Adopt {
            observed = None;
        }

        match step {
            Step::Inspect => tokio::select! {
                answer = inspect(shared, task) => match answer {
                    Ok(Some((state, found))) => {
                        observed = Some(state);
                        details = found;
                    }
                    Ok(None) => observed = Some(Observed::Missing),
                    Err(error) => {
                        tracing::debug!(task = task.id, %error, "cannot inspect a container");
                        wait(task, SHORT_INTERVAL).await;
                    }
                },
                // A silent engine must not hold up the stop signal.
                () = task.until(|state| state.facts.must_stop), if !facts.must_stop => {}
            },
            Step::Adopt => adopt(task, &details).await,
            Step::Fence => fence(task).await,
            Step::Discard => return None,
            Step::Signal => {
                send_stop_signal(shared, task).await;
                wait(task, LONG_INTERVAL).await;
            }
            Step::Kill(cause) => {
                task.note_kill(cause);
                let client = shared.working_engine().await.client;
                let _ = request_signal(&client, task, "SIGKILL").await; // the next inspection tells
                wait(task, SHORT_INTERVAL).await;
            }
            Step::Poll if facts.has_process_ended => wait(task, SHORT_INTERVAL).await,
            Step::Poll => wait(task, LONG_INTERVAL).await,
            Step::Wait => task.wakeups.notified().await,
            // The engine itself would not have spared the pause container.
            Step::Finish(exit)
                if exit.cause == ExitCause::Engine && pause::runs(&task.memory).await =>
            {
                return Some(exit.with_cause(ExitCause::User));
            }
            Step::Finish(exit) => return Some(exit),
        }
    }
}

async fn wait(task: &Task, limit: Duration) {
    let _ = timeout(limit, task.wakeups.notified()).await;
}

async fn inspect(
    shared: &Shared,
    task: &Task,
) -> Result<Option<(Observed, ContainerDetails)>, EngineError> {
    let client = shared.working_engine().await.client;
    let mut path = task.path("/json");

    // If none of the task's records can be read, not even the name of its container is known.
    if task.container().is_none() && task.name.starts_with('.') {
        let Some(id) = sweep::find_container(shared, &client, &task.id).await? else {
            return Ok(None);
        };
        path = format!("/containers/{id}/json");
    }
    let Some(details) = client.get(&path).find().await? else {
        return Ok(None);
    };

    let is_interrupted = is_interrupted(shared, &client, task, &details).await?;
    Ok(Some((
        Observed::new(&details.state, is_interrupted),
        details,
    )))
}

async fn adopt(task: &Task, details: &ContainerDetails) {
    let container = Container {
        id: details.id.clone(),
        pid: details.state.pid,
        process: pause::find_process(&task.memory, details.state.pid).await,
        stop_signal: details.config.stop_signal.clone(),
        has_tty: details.config.tty,
    };

    let stored = container.clone();
    let saved = task.dir.access(move |dir| {
        // The start may have got through just before the fence.
        EtcDir::new(dir.path()).unfence(&stored.id)?;
        dir.save(CONTAINER_FILE, &stored)
    });
    if let Err(error) = saved.await {
        tracing::warn!(task = task.id, %error, "cannot save the record of a container");
    }

    task.note_started(container);
}

async fn fence(task: &Task) {
    let fenced = task.dir.access(|dir| EtcDir::new(dir.path()).fence());
    if let Err(error) = fenced.await {
        if is_new_failure(&task.id, &error) {
            tracing::warn!(task = task.id, %error, "cannot keep a container from starting");
        }
        return wait(task, LONG_INTERVAL).await;
    }
    task.note_fenced();
}

/// Signals the process directly if possible. When a request to the engine goes unanswered, nobody can tell
/// whether the signal was delivered, so the task would get either two signals or none.
async fn send_stop_signal(shared: &Shared, task: &Task) {
    let name = task.stop_signal();
    let process = task.process().filter(Process::may_signal);
    let direct = process.zip(find_signal(&name));

    // SIGCONT is safe to lose or repeat. It lets a suspended program handle its stop signal, and causes the
    // `kill` event that tools expect before `die`.
    if direct.is_some()
        && let Some(engine) = shared.engine().filter(Engine::works)
    {
        let request = request_signal(&engine.client, task, "SIGCONT");
        let _ = timeout(SHORT_INTERVAL, request).await;
    }

    let is_first = task.dir.access(TaskDir::claim_stop_signal).await;
    task.note_signalled();
    if !is_first {
        return;
    }
    if let Some((process, signal)) = direct {
        return process.signal(signal);
    }

    // Only a request that was certainly not sent may be repeated.
    loop {
        let client = shared.working_engine().await.client;
        let Err(EngineError::Connect(_)) = request_signal(&client, task, &name).await else {
            return;
        };
        sleep(SHORT_INTERVAL).await;
    }
}

async fn request_signal(client: &Client, task: &Task, signal: &str) -> Result<(), EngineError> {
    let request = client.post(&task.path("/kill")).query("signal", signal);
    request.timeout(LONG_INTERVAL).send().await.map(drop)
}

/// Notices the end of the process without the engine's help.
async fn watch_process(task: &Task) -> ! {
    task.until(|state| state.container.is_some()).await;
    if let Some(process) = task.process() {
        if !process.has_ended() {
            process.wait_for_end().await;
        }
        while !process.has_ended() {
            sleep(SHORT_INTERVAL).await;
        }

        task.note_process_ended();
    }
    pending().await
}

const SHORT_INTERVAL: Duration = Duration::from_secs(1);
const LONG_INTERVAL: Duration = Duration::from_secs(5);
