//! Runs health checks in containers.

use std::{collections::BTreeMap, time::Duration};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde::Deserialize;
use swarm_api::{Created, ExecConfig, ExecStart};
use swarm_io::{
    blocking,
    engine::{BodyReader, Client, EngineError},
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    shared::lock,
    task::{Process, Task},
};
use crate::{procfs, task_runtime::ExecOutput};

/// Runs a command in the task's container. An error means that the engine failed or the container
/// has exited.
pub(super) async fn exec(
    client: &Client,
    task: &Task,
    command: &[String],
    limit: Duration,
) -> Result<ExecOutput, EngineError> {
    // The Engine API cannot kill an exec. If we failed to kill the previous health check ourselves,
    // don't start another until it exits, or they would pile up.
    let stuck = lock(&task.stuck_exec).clone();
    if let Some(stuck) = stuck {
        let state = client.get(&format!("/exec/{stuck}/json")).find().await?;
        if state.is_some_and(|state: ExecState| state.running) {
            return Ok(ExecOutput {
                code: None,
                output: "the previous check is still running".to_owned(),
            });
        }
        *lock(&task.stuck_exec) = None;
    }

    let body = ExecConfig {
        cmd: command.to_vec(),
        attach_stdout: true,
        attach_stderr: true,
        ..ExecConfig::default()
    };
    let Created { id, .. } = client.post(&task.path("/exec")).json(&body).parse().await?;
    let start = client.post(&format!("/exec/{id}/start"));
    let mut stream = start.json(&ExecStart::default()).stream().await?;

    let mut output = Vec::new();
    let began = Instant::now();
    if let Ok(result) = timeout(limit, read_output(&mut stream, &mut output)).await {
        result?;
    }

    // The end of the output is not the end of the command: the connection may have broken, and the engine
    // may record the exit code later.
    let state = loop {
        let elapsed = began.elapsed();
        let state: ExecState = client.get(&format!("/exec/{id}/json")).parse().await?;

        // If the engine has not got around to starting the command or to noting its exit, the task is not to blame.
        let is_known = if state.running {
            let exists = task.process().is_none() || Process::find(state.pid).is_some();
            elapsed >= limit && state.pid != 0 && exists
        } else {
            state.exit_code.is_some()
        };
        if is_known {
            break state;
        }
        if elapsed.saturating_sub(limit) >= MAX_EXIT_DELAY {
            return Err(EngineError::Timeout(elapsed));
        }
        sleep(POLL_INTERVAL).await;
    };

    if state.running && !kill_command(task, state.pid).await {
        *lock(&task.stuck_exec) = Some(id);
    }

    // Replacing invalid UTF-8 can make the text longer than the bytes were.
    let mut output = String::from_utf8_lossy(&output).into_owned();
    while output.len() > ExecOutput::MAX_LEN {
        output.pop();
    }
    let code = if state.running { None } else { state.exit_code };
    Ok(ExecOutput { code, output })
}

/// Keeps the start of the output and drains the rest, so that the command never blocks on a write.
async fn read_output(stream: &mut BodyReader, output: &mut Vec<u8>) -> Result<(), EngineError> {
    while let Some((_, bytes)) = stream.frame().await? {
        let free = ExecOutput::MAX_LEN.saturating_sub(output.len());
        output.extend(bytes.iter().take(free));
    }
    Ok(())
}

/// Kills a command and its descendants. Returns `false` if we cannot confirm that `pid` is inside
/// the container.
async fn kill_command(task: &Task, pid: u32) -> bool {
    let Some(init) = task.process().filter(Process::runs) else {
        return false;
    };
    let container = procfs::pid_namespace(init.pid);
    if container.is_none() || procfs::pid_namespace(pid) != container {
        return false;
    }

    // Not every OCI runtime gives the command a process group, so walk the tree. Stop the command
    // first to keep it from forking in the meantime.
    blocking(move || {
        signal(pid, Signal::SIGSTOP);
        for member in with_descendants(pid) {
            signal(member, Signal::SIGKILL);
        }
    })
    .await;
    true
}

fn signal(pid: u32, signal: Signal) {
    let _ = kill(Pid::from_raw(pid.cast_signed()), signal); // it may have exited
}

fn with_descendants(root: u32) -> Vec<u32> {
    let mut children: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for (pid, parent) in procfs::parents().unwrap_or_default() {
        children.entry(parent).or_default().push(pid);
    }

    let mut found = Vec::new();
    let mut waiting = vec![root];
    while let Some(pid) = waiting.pop() {
        found.push(pid);
        waiting.extend(children.remove(&pid).unwrap_or_default());
    }
    found
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ExecState {
    running: bool,
    exit_code: Option<i32>,
    #[serde(default)]
    pid: u32,
}

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// dockerd records an exit seconds late if a child of an earlier command has kept the output open.
const MAX_EXIT_DELAY: Duration = Duration::from_secs(10);
