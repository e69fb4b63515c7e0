//! `swarm-bin demo-stop` and `demo-kill`: control demos that run in the background.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use overlay_linux::process::ProcessId;
use swarm_client::api::Client;
use swarm_client::out;
use swarm_client::system_error::{Context as _, SystemError};

use crate::controller::Request;
use crate::error::DemoError;
use crate::sandbox;
use crate::scenario;
use crate::topology::DemoNode;

/// Stops demos that were started with --keep, and removes their containers and directories
#[derive(Clone, Debug, clap::Args)]
pub struct StopArgs {
    /// Directory of the demo [default: all running demos]
    dir: Option<PathBuf>,
}

/// Cuts the power of a node of a running demo: disconnects it and kills all its processes
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
The swarm notices it within two seconds and starts the node's tasks elsewhere. The published port keeps answering.

Example:
  swarm-bin demo --keep
  swarm-bin demo-kill")]
pub struct KillArgs {
    /// Name of the node: master, node01, … [default: a worker that runs a task]
    node: Option<String>,
    /// Directory of the demo; required if several demos run
    #[arg(long)]
    dir: Option<PathBuf>,
}

impl StopArgs {
    /// Stops the supervisors, and with them all processes of the demos.
    ///
    /// # Errors
    ///
    /// There is no such demo, or it belongs to another user.
    pub fn run(self) -> Result<(), DemoError> {
        let dirs = self.dir.map_or_else(kept_demos, |dir| vec![dir]);
        if dirs.is_empty() {
            out::stderr_line("no demo is running");
        }

        for dir in dirs {
            stop(&dir)?;
            out::stderr_line(format_args!(
                "stopped the demo in {} and removed its files",
                dir.display()
            ));
        }
        Ok(())
    }
}

impl KillArgs {
    /// Asks the demo's supervisor to kill the node.
    ///
    /// # Errors
    ///
    /// There is no such node, or it belongs to another user.
    pub fn run(self) -> Result<(), DemoError> {
        let mut dirs = self.dir.map_or_else(running_demos, |dir| vec![dir]);
        let dir = dirs.pop().ok_or(DemoError::NoneRunning)?;
        if !dirs.is_empty() {
            return Err(DemoError::SeveralRunning {
                example: dir.display().to_string(),
            });
        }

        if !read_process_id(&dir).is_some_and(ProcessId::is_alive) {
            return Err(DemoError::NotRunning {
                dir: dir.display().to_string(),
            });
        }

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("start the asynchronous runtime")?;
        let node = match self.node {
            Some(node) => node,
            None => runtime.block_on(worker_with_task(&dir))?,
        };
        runtime.block_on(Request::PowerOff { node: node.clone() }.send(&dir))?;

        let consequence = if node == first_node(&dir).name {
            "the other nodes keep their tasks, but unless there are other managers, tasks are not replaced and commands fail"
        } else {
            "`docker node ls` shows it as Down soon"
        };
        out::stderr_line(format_args!("cut the power of {node}; {consequence}"));
        out::line(node);
        Ok(())
    }
}

/// The node that has created the swarm.
fn first_node(dir: &Path) -> DemoNode {
    DemoNode::nodes(dir, 1).remove(0)
}

async fn worker_with_task(dir: &Path) -> Result<String, DemoError> {
    let manager = Client::new(first_node(dir).docker_host());
    let worker = scenario::worker_with_task(&manager)
        .await
        .map_err(|source| DemoError::Api {
            step: "find a worker that runs a task",
            source,
        })?;
    worker
        .map(|(name, _)| name)
        .ok_or(DemoError::NoWorkerWithTask)
}

fn stop(dir: &Path) -> Result<(), DemoError> {
    let process = read_process_id(dir).ok_or_else(|| DemoError::NotRunning {
        dir: dir.display().to_string(),
    })?;

    if let Some(process) = process.open().context("find the supervisor")? {
        process.kill(Signal::SIGTERM).context("stop the demo")?;
        let has_ended = process
            .wait_ended(CLEANUP_TIMEOUT)
            .context("wait for the supervisor")?;
        if !has_ended {
            process.kill(Signal::SIGKILL).context("stop the demo")?;
            process
                .wait_ended(CLEANUP_TIMEOUT)
                .context("wait for the supervisor")?;
        }
    }

    sandbox::remove_files(dir);
    Ok(())
}

/// Directories of this user's demos that run in the background.
fn running_demos() -> Vec<PathBuf> {
    let mut dirs = kept_demos();
    dirs.retain(|dir| read_process_id(dir).is_some_and(ProcessId::is_alive));
    dirs
}

/// The same, and those of demos that were killed.
fn kept_demos() -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(std::env::temp_dir()) else {
        return Vec::new();
    };

    entries
        .flatten()
        .filter(|entry| {
            entry
                .file_name()
                .to_string_lossy()
                .starts_with(DIRECTORY_PREFIX)
        })
        .map(|entry| entry.path())
        .filter(|dir| read_process_id(dir).is_some())
        .collect()
}

/// Writes the identity of the supervisor into the directory of its demo.
pub(crate) fn write_process_id(dir: &Path, pid: u32) -> Result<(), SystemError> {
    let id = ProcessId::of(pid).context("identify a process of the demo")?;

    // The start time tells the supervisor from a later process with the same PID.
    let content = format!("{} {}\n", id.pid, id.start_time);
    fs::write(dir.join(ID_FILE), content).context("write the process ID of the demo")
}

pub(crate) fn read_process_id(dir: &Path) -> Option<ProcessId> {
    let text = fs::read_to_string(dir.join(ID_FILE)).ok()?;
    let (pid, start_time) = text.trim().split_once(' ')?;
    Some(ProcessId {
        pid: pid.parse().ok()?,
        start_time: start_time.parse().ok()?,
    })
}

/// Start of the names of the demos' directories.
pub(crate) const DIRECTORY_PREFIX: &str = "swarm-demo";
/// Time after which a supervisor that cleans up is killed. Most of it is for removing containers.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// File in the directory of a running demo with the supervisor's process ID and start time.
const ID_FILE: &str = "process";
