//! `swarm-bin demo-stop` and `demo-kill`: control demos that run in the background.

use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use swarm_client::api::Client;
use swarm_client::out;
use swarm_client::system_error::Context as _;

use crate::controller::Request;
use crate::demo_dir::DemoDir;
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

/// Simulates a power failure by disconnecting a demo node and killing all its processes
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
The swarm detects the failure and reschedules the node's tasks. The service stays reachable through the other nodes.

Example:
  swarm-bin demo --keep
  swarm-bin demo-kill")]
pub struct KillArgs {
    /// Name of the node: master, node01, … [default: a worker that runs a task]
    node: Option<String>,
    /// Directory of the demo; required if several are running
    #[arg(long)]
    dir: Option<PathBuf>,
}

impl StopArgs {
    /// Stops each demo's supervisor, which takes the rest of its processes down with it.
    ///
    /// # Errors
    ///
    /// There is no such demo, or it belongs to another user.
    pub fn run(self) -> Result<(), DemoError> {
        let demos = match self.dir {
            Some(dir) => vec![DemoDir::open(&dir)?],
            None => DemoDir::all(),
        };
        if demos.is_empty() {
            out::stderr_line("no demo is running");
        }

        for demo in demos {
            stop(&demo)?;
            out::stderr_line(format_args!(
                "stopped the demo in {} and removed its files",
                demo.path().display()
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
        let demo = match self.dir {
            Some(dir) => DemoDir::open(&dir)?,
            None => only_running_demo()?,
        };
        let dir = demo.path();
        if !demo.supervisor().is_alive() {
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
            None => runtime.block_on(worker_with_task(dir))?,
        };
        runtime.block_on(Request::PowerOff { node: node.clone() }.send(dir))?;

        let consequence = if node == first_node(dir).name {
            "tasks on the other nodes keep running, but without another manager, lost tasks are not replaced and commands fail"
        } else {
            "`docker node ls` will show it as Down in a moment"
        };
        out::stderr_line(format_args!("powered off {node}; {consequence}"));
        out::line(node);
        Ok(())
    }
}

/// Returns the node that created the swarm.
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

fn stop(demo: &DemoDir) -> Result<(), DemoError> {
    // Try SIGTERM first, which gives the supervisor a chance to clean up.
    if let Some(process) = demo.supervisor().open().context("find the supervisor")? {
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

    sandbox::remove_files(demo.path());
    Ok(())
}

fn only_running_demo() -> Result<DemoDir, DemoError> {
    let mut demos = DemoDir::all();
    demos.retain(|demo| demo.supervisor().is_alive());

    let demo = demos.pop().ok_or(DemoError::NoneRunning)?;
    if !demos.is_empty() {
        return Err(DemoError::SeveralRunning {
            example: demo.path().display().to_string(),
        });
    }
    Ok(demo)
}

/// How long a supervisor may spend cleaning up before it is killed. Removing containers is the slow part.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
