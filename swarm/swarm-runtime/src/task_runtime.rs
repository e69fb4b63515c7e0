use std::{fmt, io, net::IpAddr, sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, FutureExt, pending, ready};
use overlay_linux::netns::NetNs;
pub use swarm_state::object::TaskExit;
use swarm_state::spec::HealthCheck;

use crate::{
    launch::LaunchSpec,
    logs::{LogOptions, LogReader},
    name_defaults::NameDefaults,
    status::EngineStatus,
};

/// What [`TaskRuntime::prepare`] has found out.
#[derive(Clone, Debug, Default)]
pub struct PreparedTask {
    /// The health check of the image.
    pub health_check: Option<HealthCheck>,
    /// What the user should know, for example that a stand-in replaces the image. It becomes the
    /// message of the running task.
    pub note: Option<String>,
    /// Whether the task will be a container, to which [`TaskRuntime::name_defaults`] apply.
    pub is_container: bool,
}

/// The result of [`TaskRuntime::exec`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ExecOutput {
    /// The exit code; `None` if the command has not ended in time.
    pub code: Option<i32>,
    /// The beginning of its standard output and error, at most [`Self::MAX_LEN`] bytes.
    pub output: String,
}

impl ExecOutput {
    /// As in Docker's log of health checks.
    pub const MAX_LEN: usize = 4096;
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
    /// Why the stored [`LaunchSpec`] could not be loaded, if it could not. `launch` then contains
    /// only `task` and `host_network`, which is enough to keep the task running and connected.
    pub launch_error: Option<String>,
}

impl AdoptedTask {
    /// Combines a running task with its stored `launch`, or with the reason why that is unavailable.
    pub(crate) fn new(
        task: &str,
        launch: io::Result<LaunchSpec>,
        running: RunningTask,
        netns: NetNs,
    ) -> io::Result<Self> {
        let (mut launch, launch_error) = match launch {
            Ok(launch) => (launch, None),
            Err(error) => {
                tracing::warn!(task, %error, "cannot load the record of a task; it keeps running");
                let launch = LaunchSpec {
                    host_network: netns.inode() == NetNs::current()?.inode(),
                    ..LaunchSpec::default()
                };
                (launch, Some(error.to_string()))
            }
        };
        task.clone_into(&mut launch.task);

        Ok(Self {
            launch,
            running,
            netns: Arc::new(netns),
            launch_error,
        })
    }
}

/// Why a task could not be prepared, started or adopted.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum RuntimeError {
    /// The image is not in the catalog. The text is Docker's.
    #[error("No such image: {image}")]
    NoSuchImage { image: String },
    /// The engine does not have the image, and cannot pull it.
    #[error("No such image: {image}: {reason}")]
    Pull { image: String, reason: String },
    /// The container engine has refused a request, or does not answer.
    #[error("cannot {what}: {reason}")]
    Engine { what: &'static str, reason: String },
    /// The program of a `host://` image does not exist or cannot be executed.
    #[error("cannot run {program}: {reason}")]
    CannotRun { program: String, reason: String },
    /// The runtime does not support these options of the service.
    #[error("{reason}")]
    Unsupported { reason: String },
    /// The operating system refused an operation.
    #[error("{what}: {source}")]
    System {
        what: &'static str,
        source: io::Error,
    },
}

impl RuntimeError {
    /// The error for a task that cannot run without a container, because it has mounts, limits or
    /// similar options; `None` if it has none.
    #[must_use]
    pub fn for_engine_options(launch: &LaunchSpec) -> Option<Self> {
        let options = launch.spec.engine_options();
        if options.is_empty() {
            return None;
        }

        let reason = format!(
            "this node does not support {} for {}, because it runs without a container engine",
            options.join(", "),
            launch.image
        );
        Some(Self::Unsupported { reason })
    }
}

/// Runs tasks.
///
/// For each new task, the node's worker calls `check`, `prepare`, `start` and `wait`; `stop` during `wait`,
/// unless the program ends by itself; and `remove` when the log is not kept any longer. When the
/// node leaves the swarm, it calls `stop` for all tasks, also for ended ones and those that never
/// started: then `stop` returns at once.
///
/// `adopt`, `ended` and `past_exit` tell a new worker what happened before it started. That is after
/// a restart of the daemon, and when the node changes its role. By default they report nothing, so
/// the new worker reports the earlier tasks as failed, and the managers replace them.
///
/// No method may block, because they run on the threads that also send the node's heartbeats. Move
/// file I/O to [`tokio::task::spawn_blocking`].
///
/// The argument `task` is always [`LaunchSpec::task`]. The crate's README shows an implementation.
pub trait TaskRuntime: fmt::Debug + Send + Sync + 'static {
    /// Checks the task's specification, without any I/O.
    ///
    /// # Errors
    /// The runtime does not support the image or an option. The task is rejected with this error.
    fn check(&self, launch: &LaunchSpec) -> Result<(), RuntimeError>;

    /// Gets the image. The task's predecessor may still run, and its network does not exist yet.
    /// The future is dropped if the task is not needed any more.
    ///
    /// `progress` takes a short text for users, such as `pulling nginx: 12 of 70 MB`. It may be
    /// called often. After an error, the task is rejected.
    fn prepare<'a>(
        &'a self,
        _launch: &'a LaunchSpec,
        _progress: &'a (dyn Fn(String) + Sync),
    ) -> BoxFuture<'a, Result<PreparedTask, RuntimeError>> {
        ready(Ok(PreparedTask::default())).boxed()
    }

    /// Starts the program in the network namespace `netns`, and returns when it runs.
    fn start<'a>(
        &'a self,
        launch: &'a LaunchSpec,
        netns: &'a NetNs,
    ) -> BoxFuture<'a, Result<RunningTask, RuntimeError>>;

    /// Waits until the program has ended. Also for adopted tasks.
    fn wait<'a>(&'a self, task: &'a str) -> BoxFuture<'a, TaskExit>;

    /// Sends `signal` to the program, and kills it after `grace`. Returns when it has ended. An
    /// empty `signal` means that of the image, or else SIGTERM.
    fn stop<'a>(
        &'a self,
        task: &'a str,
        signal: &'a str,
        grace: Duration,
    ) -> BoxFuture<'a, TaskExit>;

    /// Runs a health check in a running task, with the task's user, environment and directory. It
    /// is given up after `timeout`.
    ///
    /// A command that cannot be found or executed has the exit code 127 or 126. An error means that
    /// the runtime itself has failed, so it does not count against the task.
    fn exec<'a>(
        &'a self,
        _task: &'a str,
        _command: &'a [String],
        _timeout: Duration,
    ) -> BoxFuture<'a, Result<ExecOutput, RuntimeError>> {
        let output = ExecOutput {
            code: Some(126),
            output: "the runtime of this node cannot run health checks".to_owned(),
        };
        ready(Ok(output)).boxed()
    }

    /// Replaces the DNS servers in the `resolv.conf` of a running task. The node calls this for tasks in
    /// the host's network, which query the host's servers directly.
    fn set_dns_servers<'a>(
        &'a self,
        _task: &'a str,
        _servers: Vec<IpAddr>,
    ) -> BoxFuture<'a, io::Result<()>> {
        ready(Ok(())).boxed()
    }

    /// The recorded end of the task, also under an earlier daemon. `None`: it never ran here, still
    /// runs, or its record was lost in a power cut.
    fn past_exit<'a>(&'a self, _task: &'a str) -> BoxFuture<'a, Option<TaskExit>> {
        ready(None).boxed()
    }

    /// Deletes an ended task and its log.
    fn remove<'a>(&'a self, task: &'a str) -> BoxFuture<'a, ()>;

    /// Finds the running tasks of an earlier daemon.
    ///
    /// The node disconnects every task that is not in the result and reports it as failed, so a
    /// task must never be left out merely because one of its files cannot be read.
    ///
    /// # Errors
    /// The runtime cannot tell which tasks are running. The node then leaves all of them and their
    /// networks alone, and tries again later.
    fn adopt(&self) -> BoxFuture<'_, Result<Vec<AdoptedTask>, RuntimeError>> {
        ready(Ok(Vec::new())).boxed()
    }

    /// The ended tasks that are not removed, the oldest first, also those of an earlier daemon. The
    /// node may remove them, so a task whose state is unknown does not belong here.
    fn ended(&self) -> BoxFuture<'_, Vec<String>> {
        ready(Vec::new()).boxed()
    }

    /// Completes, with the reason, if a background task of the runtime has panicked. The runtime is
    /// unreliable from then on, and the node fails.
    fn failed(&self) -> BoxFuture<'_, String> {
        pending().boxed()
    }

    /// The container engine that runs its images; `None` if it has none. In a swarm with engines,
    /// only the nodes with a working one get tasks that need it.
    fn engine(&self) -> Option<EngineStatus> {
        None
    }

    /// Waits until [`engine`](Self::engine) differs from `known`.
    fn engine_changed<'a>(&'a self, _known: Option<&'a EngineStatus>) -> BoxFuture<'a, ()> {
        pending().boxed()
    }

    /// How the containers of the [`engine`](Self::engine) resolve names by default. Finding out may
    /// start a container.
    fn name_defaults(&self) -> BoxFuture<'_, Result<NameDefaults, RuntimeError>> {
        ready(Ok(NameDefaults::default())).boxed()
    }

    /// The images that this runtime has pulled and that no task here uses, as their services name
    /// them. The node removes those that no present or previous specification contains.
    fn unused_images(&self) -> BoxFuture<'_, Vec<String>> {
        ready(Vec::new()).boxed()
    }

    /// Removes one of the [`unused_images`](Self::unused_images), unless somebody else uses it.
    fn remove_image<'a>(&'a self, _image: &'a str) -> BoxFuture<'a, ()> {
        ready(()).boxed()
    }

    /// Reads the part of the task's output that `options` select.
    ///
    /// The output can be stored anywhere. [`LogReader::select`] applies the options to it, and
    /// [`LogReader::new`] takes a source that has applied them. The node polls the reader only as
    /// fast as its client reads, so a long log should be loaded piece by piece.
    ///
    /// # Errors
    /// The task has no log, or it cannot be read.
    fn logs<'a>(
        &'a self,
        task: &'a str,
        options: LogOptions,
    ) -> BoxFuture<'a, io::Result<LogReader>>;
}
