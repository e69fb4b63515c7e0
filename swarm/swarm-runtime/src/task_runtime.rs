use std::{fmt, io, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use overlay_linux::netns::NetNs;
use serde::{Deserialize, Serialize};

use crate::logs::{LogOptions, LogReader};

/// How to start a task. It is stored in the task's directory for a restart of the daemon.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct LaunchSpec {
    /// The task's id.
    pub task: String,
    /// The task's name for users: `helloworld.1`.
    pub name: String,
    /// The host name of the node.
    pub node: String,
    /// The image in the service's specification, see [`Catalog`](crate::Catalog).
    pub image: String,
    /// Replaces the image's program.
    pub command: Vec<String>,
    /// Appended to the program's own arguments.
    pub args: Vec<String>,
    /// Environment variables, `KEY=value`.
    pub env: Vec<String>,
    /// The task's host name; at most 64 bytes.
    pub hostname: String,
    /// `UID`, `UID:GID` or `root`. Empty: `nobody`, or the daemon's user for the built-in program.
    pub user: String,
    /// Working directory; by default an empty one that is removed with the task.
    pub dir: Option<String>,
    /// Further lines for `/etc/hosts`.
    pub hosts: Vec<String>,
    /// Whether the task uses the node's own network namespace.
    pub host_network: bool,
    /// Contents of the task's `/etc/resolv.conf`.
    pub resolv_conf: String,
}

/// A started task.
#[derive(Clone, Debug)]
pub struct RunningTask {
    /// The program's process id in the node's PID namespace.
    pub pid: u32,
    /// 64 hexadecimal digits, like Docker's container ids.
    pub container_id: String,
}

/// A task that an earlier daemon has started.
#[derive(Clone, Debug)]
pub struct AdoptedTask {
    /// How it was started.
    pub launch: LaunchSpec,
    /// Its process.
    pub running: RunningTask,
    /// Its network namespace.
    pub netns: Arc<NetNs>,
}

/// How a program ended.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct TaskExit {
    /// Exit code; 128 + signal if a signal ended the program, as in shells.
    pub code: i32,
}

/// Why a task could not be prepared or started.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum RuntimeError {
    /// The image is not in the catalog. The text is Docker's.
    #[error("No such image: {image}")]
    NoSuchImage { image: String },
    /// The program of a `host://` image does not exist or cannot be executed.
    #[error("cannot run {program}: {reason}")]
    CannotRun { program: String, reason: String },
    /// The operating system refused an operation.
    #[error("{what}: {source}")]
    System {
        what: &'static str,
        source: io::Error,
    },
}

/// Runs tasks.
///
/// For each new task, the node's worker calls `check`, `start` and `wait`; `stop` during `wait`,
/// unless the program ends by itself; and `remove` when the log is not kept any longer. When the
/// node leaves the swarm, it calls `stop` for all tasks, also for ended ones and those that never
/// started: then `stop` returns at once.
///
/// `adopt`, `ended` and `past_exit` tell a new worker what happened before it started. That is after
/// a restart of the daemon, and when the node changes its role. By default they report nothing, so
/// the new worker reports the earlier tasks as failed, and the managers replace them.
///
/// The argument `task` is always [`LaunchSpec::task`]. The crate's README shows an implementation.
pub trait TaskRuntime: fmt::Debug + Send + Sync + 'static {
    /// Checks that the task can be started. Changes nothing.
    ///
    /// # Errors
    /// The image or its program does not exist. The task is rejected with this error.
    fn check(&self, launch: &LaunchSpec) -> Result<(), RuntimeError>;

    /// Starts the program in the network namespace `netns`, and returns when it runs.
    fn start<'a>(
        &'a self,
        launch: &'a LaunchSpec,
        netns: &'a NetNs,
    ) -> BoxFuture<'a, Result<RunningTask, RuntimeError>>;

    /// Waits until the program has ended. Also for adopted tasks.
    fn wait<'a>(&'a self, task: &'a str) -> BoxFuture<'a, TaskExit>;

    /// Sends `signal` to the program, and kills it after `grace`. Returns when it has ended.
    fn stop<'a>(
        &'a self,
        task: &'a str,
        signal: &'a str,
        grace: Duration,
    ) -> BoxFuture<'a, TaskExit>;

    /// The recorded end of the task, also under an earlier daemon. `None`: it never ran here, still
    /// runs, or its record was lost in a power cut.
    fn past_exit(&self, _task: &str) -> Option<TaskExit> {
        None
    }

    /// Deletes an ended task and its log.
    fn remove(&self, task: &str);

    /// Finds the running tasks of an earlier daemon.
    fn adopt(&self) -> Vec<AdoptedTask> {
        Vec::new()
    }

    /// The ended tasks that are not removed, the oldest first, also those of an earlier daemon.
    fn ended(&self) -> Vec<String> {
        Vec::new()
    }

    /// Reads the part of the task's output that `options` select.
    ///
    /// The output can be stored anywhere. [`LogReader::select`] applies the options to it, and
    /// [`LogReader::new`] takes a source that has applied them. Work that has to wait, such as a
    /// request to a container engine, belongs into the reader's stream.
    ///
    /// # Errors
    /// The task has no log, or it cannot be read.
    fn logs(&self, task: &str, options: LogOptions) -> io::Result<LogReader>;
}
