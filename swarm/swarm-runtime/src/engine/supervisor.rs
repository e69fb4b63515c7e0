//! Detects when a container exits, and stops it on request.
//!
//! A task is considered finished only when the engine reports it or its process is gone. An
//! unresponsive engine proves nothing, because containers can outlive it.

use std::{future::pending, sync::Arc, time::Duration};

use nix::sys::signal::Signal;
use swarm_api::{ContainerDetails, ContainerState};
use swarm_io::engine::{Client, EngineError};
use tokio::time::{sleep, timeout};

use super::{
    discovery::Engine,
    pause,
    shared::Shared,
    task::{LOST, Task},
};
use crate::{ExitCause, process::parse_signal, task_runtime::TaskExit};

/// Waits for a task's container to exit and records the result.
pub(super) async fn run(shared: Arc<Shared>, task: Arc<Task>) {
    let exit = tokio::select! {
        exit = ask_engine(&shared, &task) => exit,
        exit = watch_process(&shared, &task) => exit,
    };
    finish(&shared, &task, exit).await;
}

pub(super) async fn finish(shared: &Shared, task: &Task, exit: TaskExit) {
    let memory = task.memory.clone();
    let cleaned_up = task.dir.access(move |dir| {
        // This fails harmlessly if the task has already been removed.
        let _ = dir.save_exit(exit);
        memory.remove();
    });
    cleaned_up.await;

    task.state.send_modify(|state| state.exit = Some(exit));
    shared.request_sweep();
}

/// Sends `signal` (or the container's stop signal, if empty), then kills the container after `grace`.
pub(super) async fn stop(shared: &Shared, task: &Task, signal: &str, grace: Duration) -> TaskExit {
    let graceful = async {
        let Some(container) = task.container() else {
            return task.abandon();
        };

        let signal = [signal, &container.stop_signal]
            .into_iter()
            .find(|name| !name.is_empty())
            .unwrap_or("SIGTERM");
        send_signal(shared, task, signal).await;
        sleep(grace).await;
    };
    tokio::select! {
        biased;
        exit = task.wait() => return exit,
        () = graceful => {}
    }

    // `kill` has the supervisor ask the engine. Signal the process directly as well, because the
    // engine may not be responding.
    task.kill(ExitCause::StopTimeout);
    if let Some(process) = task.process() {
        process.signal(Signal::SIGKILL);
    }
    task.wait().await
}

/// Signals through the engine if possible, so that the signal shows up in its events.
async fn send_signal(shared: &Shared, task: &Task, signal: &str) {
    if let Some(engine) = shared.engine().filter(Engine::works) {
        let result = request_signal(&engine.client, task, signal).await;
        if result.is_ok() {
            return;
        }
    }

    if let Some(process) = task.process() {
        process.signal(parse_signal(signal));
    }
}

async fn request_signal(client: &Client, task: &Task, signal: &str) -> Result<(), EngineError> {
    let request = client.post(&task.path("/kill")).query("signal", signal);
    request.timeout(SIGNAL_TIMEOUT).send().await.map(drop)
}

async fn ask_engine(shared: &Shared, task: &Task) -> TaskExit {
    loop {
        let client = shared.working_engine().await.client;
        let inspection = match client.get(&task.path("/json")).find().await {
            Ok(Some(ContainerDetails { state, .. })) => state,
            Ok(None) => return LOST,
            Err(error) => {
                tracing::debug!(task = task.id, %error, "cannot inspect a container");
                sleep(RETRY_INTERVAL).await;
                continue;
            }
        };
        if let Some(exit) = exit_of(task, &inspection).await {
            return exit;
        }

        // A new PID means that someone ran `docker restart`. As in Docker's swarm mode, that ends
        // the task.
        let first_pid = task.container().map(|container| container.pid);
        if inspection.pid != 0 && first_pid != Some(inspection.pid) {
            task.state
                .send_modify(|state| state.kill = state.kill.or(Some(ExitCause::Engine)));
        }

        let must_die = task.state.borrow().kill.is_some();
        if must_die {
            let _ = request_signal(&client, task, "SIGKILL").await; // repeated until it exits
        }

        // Events can be lost. `watch_process` covers that if the process is visible; otherwise we poll.
        let request = task.inspect_requests.notified();
        if must_die {
            let _ = timeout(RETRY_INTERVAL, request).await;
        } else if task.process().is_none() {
            let _ = timeout(INSPECT_INTERVAL, request).await;
        } else {
            request.await;
        }
    }
}

/// Interprets a container's state, returning `None` while it is running.
async fn exit_of(task: &Task, state: &ContainerState) -> Option<TaskExit> {
    match state.status.as_str() {
        "exited" | "stopped" | "dead" | "removing" => {}
        // The container never started, or Podman reset it after a reboot.
        "created" | "configured" | "initialized" => return Some(LOST),
        _ => return None,
    }

    let code = state.exit_code;
    let kill = task.state.borrow().kill;
    let cause = if code == 0 {
        ExitCause::Program
    } else if state.oom_killed {
        ExitCause::OutOfMemory
    } else if code == KILLED_CODE
        && let Some(cause) = kill
    {
        cause
    } else if pause::runs(&task.memory).await {
        ExitCause::Program
    } else {
        // The pause container is gone too, so blame the engine rather than the application.
        ExitCause::Engine
    };
    Some(TaskExit::new(code).with_cause(cause))
}

/// A fallback that resolves when the process is gone but the engine has not reported how it exited.
async fn watch_process(shared: &Shared, task: &Task) -> TaskExit {
    let Some(process) = task.process() else {
        return pending().await;
    };
    if !process.has_ended() {
        process.wait_for_end().await;
    }
    while !process.has_ended() {
        sleep(POLL_INTERVAL).await;
    }

    // Give the engine time to report the real exit code, for as long as it is responding.
    for _ in 0..MAX_POLLS_AFTER_END {
        task.inspect_soon();
        sleep(POLL_INTERVAL).await;
        if !shared.engine().is_some_and(|engine| engine.works()) {
            break;
        }
    }

    match task.state.borrow().kill {
        Some(cause) => TaskExit::new(KILLED_CODE).with_cause(cause),
        None => LOST,
    }
}

/// The exit code after `SIGKILL`: 128 plus the signal's number.
const KILLED_CODE: i32 = 137;

const SIGNAL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const INSPECT_INTERVAL: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const MAX_POLLS_AFTER_END: usize = 30;
