//! `swarm-bin demo-stop` and `demo-kill`: control demos that run in the background.

use std::fs;
use std::io::{self, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use overlay_linux::process::ProcessId;
use swarm_client::api::Client;
use swarm_client::out;
use swarm_client::system_error::{Context as _, SystemError};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixListener;
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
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

        let node = match self.node {
            Some(node) => node,
            None => worker_with_task(&dir)?,
        };
        match request_kill(&dir, &node).context("reach the demo")? {
            answer if answer == KILLED => {}
            answer if answer.is_empty() => return Err(DemoError::SupervisorKilled),
            reason => return Err(DemoError::NotKilled { reason }),
        }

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

/// The supervisor's socket for `demo-kill`. A request is the name of a node; the answer is
/// [`KILLED`] or an error message.
#[derive(Debug)]
pub(crate) struct KillRequests(UnixListener);

impl KillRequests {
    pub(crate) fn listen(dir: &Path) -> io::Result<Self> {
        UnixListener::bind(dir.join(KILL_SOCKET)).map(Self)
    }

    /// Kills the requested nodes, and unplugs those that something else has killed. Never returns.
    pub(crate) async fn serve(&self, cluster: &mut Cluster) {
        loop {
            let Ok(accepted) = timeout(NODE_CHECK_INTERVAL, self.0.accept()).await else {
                cluster.unplug_ended_nodes();
                continue;
            };
            let Ok((mut stream, _)) = accepted else {
                sleep(Duration::from_millis(100)).await; // too many open files
                continue;
            };

            let mut node = String::new();
            let mut request = (&mut stream).take(MAX_REQUEST_LEN);
            let Ok(Ok(_)) = timeout(REQUEST_TIMEOUT, request.read_to_string(&mut node)).await
            else {
                continue;
            };

            let answer = match cluster.kill_node(&node) {
                Ok(()) => KILLED.to_owned(),
                Err(error) => error.to_string(),
            };
            let _ = stream.write_all(answer.as_bytes()).await;
        }
    }
}

fn request_kill(dir: &Path, node: &str) -> io::Result<String> {
    let mut stream = UnixStream::connect(dir.join(KILL_SOCKET))?;
    stream.set_read_timeout(Some(CLEANUP_TIMEOUT))?;

    // The supervisor reads until the end of the stream.
    stream.write_all(node.as_bytes())?;
    stream.shutdown(Shutdown::Write)?;
    io::read_to_string(stream)
}

/// The node that has created the swarm.
fn first_node(dir: &Path) -> DemoNode {
    DemoNode::nodes(dir, 1).remove(0)
}

fn worker_with_task(dir: &Path) -> Result<String, DemoError> {
    let manager = Client::new(first_node(dir).docker_host());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("start the asynchronous runtime")?;

    let worker = runtime
        .block_on(scenario::worker_with_task(&manager))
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
/// Socket in the directory of a running demo.
const KILL_SOCKET: &str = "kill.sock";
const KILLED: &str = "killed";
const MAX_REQUEST_LEN: u64 = 256;
const NODE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
