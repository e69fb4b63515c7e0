//! A node that runs on threads of the test.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use overlay_linux::netns::NetNs;
use swarm_runtime::{ProcessRuntime, TaskRuntime, remove_task_files};
use tempfile::TempDir;
use test_harness::scaled;
use tokio::runtime::{Builder, Runtime};

use crate::timeline;

/// The threads and files of a node. Start the node itself with [`run`](Self::run). Dropping this
/// ends the node and its tasks, as a power failure would. All methods panic if they fail.
#[derive(Debug)]
pub struct InProcessNode {
    /// The host name.
    pub name: String,
    /// The network namespace of its threads.
    pub netns: Arc<NetNs>,
    /// For its data, which survives a crash.
    pub dir: TempDir,
    tokio: Option<Runtime>,
}

impl InProcessNode {
    /// Starts the threads, with an empty directory.
    pub fn new(name: &str, netns: &Arc<NetNs>) -> Self {
        let mut node = Self {
            name: name.to_owned(),
            netns: Arc::clone(netns),
            dir: tempfile::tempdir().expect("create a directory"),
            tokio: None,
        };
        node.restart();
        node
    }

    /// Runs a future to its end. Whatever it spawns keeps running until the next crash.
    pub fn run<T: Send>(&self, future: impl Future<Output = T> + Send) -> T {
        // Unoptimised code would copy a large future on the stack at every call on the way.
        let future = Box::pin(future);
        let output = self.netns.run(|| {
            timeline::enter_node(&self.name);
            self.tokio().block_on(future)
        });
        output.expect("enter the namespace")
    }

    /// The tokio runtime of a running node.
    pub fn tokio(&self) -> &Runtime {
        self.tokio.as_ref().expect("the node is running")
    }

    /// False between a crash and the next restart.
    pub fn is_running(&self) -> bool {
        self.tokio.is_some()
    }

    /// Ends the threads without notice, like SIGKILL. The node's tasks keep running.
    pub fn crash(&mut self) {
        if let Some(tokio) = self.tokio.take() {
            // A write that is still running could overwrite one of the next daemon.
            tokio.shutdown_timeout(scaled(Duration::from_secs(10)));
        }
    }

    /// Starts new threads, after the current ones have crashed.
    pub fn restart(&mut self) {
        self.crash();

        let netns = Arc::clone(&self.netns);
        let name = self.name.clone();
        let tokio = Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .on_thread_start(move || {
                netns.enter().expect("enter the namespace");
                timeline::enter_node(&name);
            })
            .build();
        self.tokio = Some(tokio.expect("start tokio"));
    }

    /// Ends the threads and the tasks.
    pub fn power_off(&mut self) {
        if let Some(tokio) = self.tokio.take() {
            tokio.shutdown_background();
        }
        self.kill_tasks();
    }

    /// A runtime for the node's configuration, whose tasks the methods below can find.
    pub fn task_runtime(&self) -> Arc<dyn TaskRuntime> {
        Arc::new(ProcessRuntime::new(self.tasks_dir()))
    }

    /// Whether a task runs on the node, or did.
    pub fn has_task(&self, task: &str) -> bool {
        self.tasks_dir().join(task).exists()
    }

    /// The process IDs of the tasks' shims.
    pub fn shims(&self) -> Vec<i32> {
        fs::read_dir(self.tasks_dir())
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|task| shim_pid(&task.path()))
            .collect()
    }

    /// Kills the shim of a task, which makes the kernel kill the task.
    pub fn kill_task(&self, task: &str) {
        let shim = shim_pid(&self.tasks_dir().join(task)).expect("the task has started");
        kill(Pid::from_raw(shim), Signal::SIGKILL).expect("the task is running");
    }

    /// Kills all tasks that still run.
    pub fn kill_tasks(&self) {
        for shim in self.shims() {
            let _ = kill(Pid::from_raw(shim), Signal::SIGKILL);
        }
    }

    fn tasks_dir(&self) -> PathBuf {
        self.dir.path().join("tasks")
    }
}

impl Drop for InProcessNode {
    fn drop(&mut self) {
        self.power_off();
        remove_task_files(self.dir.path());
    }
}

/// Returns `None` if the task was not started.
fn shim_pid(task_dir: &Path) -> Option<i32> {
    let text = fs::read(task_dir.join("processes.json")).ok()?;
    let processes: serde_json::Value = serde_json::from_slice(&text).ok()?;
    let pid = i32::try_from(processes.get("shim")?.as_i64()?).ok()?;
    (pid > 1).then_some(pid)
}
