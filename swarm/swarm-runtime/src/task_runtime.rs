use std::{fmt, io, net::IpAddr, sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, FutureExt, pending, ready};
use overlay_linux::{netns::NetNs, resolv_conf::DnsServer};
use swarm_io::engine::EngineError;
pub use swarm_state::object::TaskExit;
use swarm_state::spec::HealthCheck;

use crate::{
    launch::{LaunchSpec, NetworkDefinition},
    logs::{LogOptions, LogReader},
    name_defaults::NameDefaults,
    status::EngineStatus,
};

/// The result of [`TaskRuntime::prepare`].
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct PreparedTask {
    /// The health check of the image.
    pub health_check: Option<HealthCheck>,
    /// A note for the user, such as that a stand-in replaces the image. It becomes the running
    /// task's status message.
    pub note: Option<String>,
    /// The volumes that do not exist on this node yet: named ones by name, and those that only the image
    /// declares by path. They tell the managers when a task has left its data behind, or would.
    pub new_volumes: Vec<String>,
    /// Whether the task will be a container, to which [`TaskRuntime::name_defaults`] apply.
    pub is_container: bool,
}

/// The result of [`TaskRuntime::hold_images`]. Dropping it releases the images.
#[derive(Debug, Default)]
pub struct ImageHold {
    _guard: Option<Box<dyn fmt::Debug + Send + Sync>>,
}

impl ImageHold {
    /// Wraps a value whose destructor releases the images.
    pub fn new(guard: impl fmt::Debug + Send + Sync + 'static) -> Self {
        Self {
            _guard: Some(Box::new(guard)),
        }
    }
}

/// The result of [`TaskRuntime::create_namespace`].
#[derive(Debug)]
#[non_exhaustive]
pub struct TaskNamespace {
    /// The namespace, with the interfaces `eth0`, `eth1` and so on, one for each network.
    pub netns: NetNs,
    /// The addresses of those interfaces.
    pub addresses: Vec<IpAddr>,
    /// The DNS servers for names in those networks, as seen from the namespace.
    pub dns_servers: Vec<IpAddr>,
}

impl TaskNamespace {
    /// Wraps a namespace that has no addresses or DNS servers of its own.
    #[must_use]
    pub fn new(netns: NetNs) -> Self {
        Self {
            netns,
            addresses: Vec::new(),
            dns_servers: Vec::new(),
        }
    }
}

/// The result of [`TaskRuntime::exec`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct ExecOutput {
    /// The exit code, or `None` if the command timed out.
    pub code: Option<i32>,
    /// The beginning of its standard output and error, at most [`Self::MAX_LEN`] bytes.
    pub output: String,
}

impl ExecOutput {
    /// Describes how a command ended.
    #[must_use]
    pub fn new(code: Option<i32>, output: impl Into<String>) -> Self {
        Self {
            code,
            output: output.into(),
        }
    }

    /// The output limit, the same as in Docker's health check log.
    pub const MAX_LEN: usize = 4096;
}

/// A started task.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct RunningTask {
    /// The program's process id in the node's PID namespace.
    pub pid: u32,
    /// 64 hexadecimal digits, like Docker's container ids.
    pub container_id: String,
}

impl RunningTask {
    /// Describes a task that has started.
    #[must_use]
    pub fn new(pid: u32, container_id: impl Into<String>) -> Self {
        Self {
            pid,
            container_id: container_id.into(),
        }
    }
}

/// A task that a previous daemon started, and that is not known to have exited.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AdoptedTask {
    /// How it was started.
    pub launch: LaunchSpec,
    /// The task's process, or `None` if the node has to ask [`TaskRuntime::wait_for_start`].
    pub running: Option<RunningTask>,
    /// The task's network namespace, unless it is gone.
    pub netns: Option<Arc<NetNs>>,
    /// Why the stored [`LaunchSpec`] could not be loaded, if it could not. `launch` then contains
    /// only `task` and `host_network`, which is enough to keep the task running and connected.
    pub launch_error: Option<String>,
}

impl AdoptedTask {
    /// Describes a task that is still running with the specification that it was started with.
    #[must_use]
    pub fn new(launch: LaunchSpec, running: RunningTask, netns: impl Into<Arc<NetNs>>) -> Self {
        Self {
            launch,
            running: Some(running),
            netns: Some(netns.into()),
            launch_error: None,
        }
    }

    /// Combines a running task with its stored `launch`, or with the reason why that is unavailable.
    pub(crate) fn from_saved(
        task: &str,
        launch: io::Result<LaunchSpec>,
        running: Option<RunningTask>,
        netns: Option<NetNs>,
    ) -> io::Result<Self> {
        let (mut launch, launch_error) = match launch {
            Ok(launch) => (launch, None),
            Err(error) => {
                tracing::warn!(task, %error, "cannot load the record of a task; it keeps running");
                let launch = LaunchSpec {
                    host_network: netns.as_ref().map(NetNs::inode)
                        == Some(NetNs::current()?.inode()),
                    ..LaunchSpec::default()
                };
                (launch, Some(error.to_string()))
            }
        };
        task.clone_into(&mut launch.task);

        Ok(Self {
            launch,
            running,
            netns: netns.map(Arc::new),
            launch_error,
        })
    }
}

/// Why a task could not be prepared, started or adopted.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum RuntimeError {
    /// The image is not in the catalog. The message matches Docker's.
    #[error("No such image: {image}")]
    NoSuchImage { image: String },
    /// The engine does not have the image, and cannot pull it.
    #[error("No such image: {image}: {reason}")]
    Pull { image: String, reason: String },
    /// The container engine rejected a request or is not responding.
    #[error("cannot {what}: {reason}")]
    Engine {
        what: &'static str,
        reason: String,
        /// Set if the engine's socket cannot be reached.
        source: Option<io::Error>,
        /// See [`RuntimeError::is_transient`].
        is_transient: bool,
    },
    /// The program of a `host://` image does not exist or cannot be executed.
    #[error("cannot run {program}: {reason}")]
    CannotRun { program: String, reason: String },
    /// The runtime does not support these options of the service.
    #[error("{reason}")]
    Unsupported { reason: String },
    /// A system call failed.
    #[error("{what}: {source}")]
    System {
        what: &'static str,
        source: io::Error,
    },
}

impl RuntimeError {
    /// Whether the error says nothing about the task, because the engine's answer was lost, for example. The
    /// task's program has not run, so the node prepares and starts the same task again.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Engine {
                is_transient: true,
                ..
            }
        )
    }

    fn only_overlays() -> Self {
        let reason =
            "this node has no container engine, so it supports only overlay networks".to_owned();
        Self::Unsupported { reason }
    }

    /// Returns an error if the task has mounts, limits or other options that require a container.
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

/// Starts, stops and monitors tasks on behalf of a node.
///
/// For each new task, the node's worker calls `check`, `prepare`, `start` and `wait`, in that
/// order. It may call `stop` while waiting, and calls `remove` once the log is no longer needed.
/// When the node leaves the swarm, it calls `stop` for every task, so `stop` must return
/// immediately for one that has already exited or never started.
///
/// `adopt`, `ended` and `past_exit` bring a new worker up to date after the daemon restarts or the
/// node changes its role. Their default implementations return nothing, so the worker reports the
/// previous tasks as failed and the managers replace them.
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

    /// Fetches the image. At this point the task's network does not exist yet, and its predecessor
    /// may still be running. The future is dropped if the task is no longer needed.
    ///
    /// `progress` takes a short status message, such as `pulling nginx: 12 of 70 MB`, and may be
    /// called often. Returning an error rejects the task.
    fn prepare<'a>(
        &'a self,
        _launch: &'a LaunchSpec,
        _progress: &'a (dyn Fn(String) + Sync),
    ) -> BoxFuture<'a, Result<PreparedTask, RuntimeError>> {
        ready(Ok(PreparedTask::default())).boxed()
    }

    /// Keeps the images of a prepared task from being pruned. The node calls this if the task has to wait for
    /// its turn, and drops the result once the task has started or ended.
    fn hold_images<'a>(
        &'a self,
        _launch: &'a LaunchSpec,
    ) -> BoxFuture<'a, Result<ImageHold, RuntimeError>> {
        ready(Ok(ImageHold::default())).boxed()
    }

    /// Creates the namespace of a task with [`LaunchSpec::engine_networks`], and connects it to them. The node
    /// adds the overlay networks, and then calls either [`start`](Self::start) or [`remove`](Self::remove).
    fn create_namespace<'a>(
        &'a self,
        _launch: &'a LaunchSpec,
    ) -> BoxFuture<'a, Result<TaskNamespace, RuntimeError>> {
        ready(Err(RuntimeError::only_overlays())).boxed()
    }

    /// Creates this node's instance of a network unless it exists, for containers that are not tasks.
    fn create_network<'a>(
        &'a self,
        _network: &'a NetworkDefinition,
    ) -> BoxFuture<'a, Result<(), RuntimeError>> {
        ready(Err(RuntimeError::only_overlays())).boxed()
    }

    /// Removes the instances of all networks except those with these ids. The node tries again after an error.
    fn retain_networks<'a>(
        &'a self,
        _ids: &'a [String],
    ) -> BoxFuture<'a, Result<(), RuntimeError>> {
        ready(Ok(())).boxed()
    }

    /// Starts the task in the network namespace `netns`, and returns once it is running. An error
    /// must guarantee that it is not running.
    fn start<'a>(
        &'a self,
        launch: &'a LaunchSpec,
        netns: &'a NetNs,
    ) -> BoxFuture<'a, Result<RunningTask, RuntimeError>>;

    /// Waits for the task to exit. This must work for adopted tasks too.
    fn wait<'a>(&'a self, task: &'a str) -> BoxFuture<'a, TaskExit>;

    /// Waits until it is known whether a task that was adopted without [`AdoptedTask::running`] runs. If it
    /// does not and has no [`past_exit`](Self::past_exit) either, it has never run, and the node starts it again.
    fn wait_for_start<'a>(&'a self, _task: &'a str) -> BoxFuture<'a, Option<RunningTask>> {
        ready(None).boxed()
    }

    /// Waits until the task's process is gone, so that traffic can leave it. Only a runtime that may learn the
    /// exit status later than that needs to implement this.
    fn wait_for_process<'a>(&'a self, _task: &'a str) -> BoxFuture<'a, ()> {
        pending().boxed()
    }

    /// Sends `signal`, kills the task if it is still running after `grace`, and returns once it has
    /// exited. An empty `signal` means the image's stop signal, or SIGTERM if there is none.
    /// A task is signalled only once, even if a new daemon repeats the call.
    fn stop<'a>(
        &'a self,
        task: &'a str,
        signal: &'a str,
        grace: Duration,
    ) -> BoxFuture<'a, TaskExit>;

    /// Runs a health check inside a running task, with the task's user, environment and working
    /// directory, giving up after `timeout`.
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
        _servers: Vec<DnsServer>,
    ) -> BoxFuture<'a, io::Result<()>> {
        ready(Ok(())).boxed()
    }

    /// Returns the task's recorded exit status, even if a previous daemon started it. `None` means that the task never
    /// ran here, is still running, or lost its record in a power cut.
    fn past_exit<'a>(&'a self, _task: &'a str) -> BoxFuture<'a, Option<TaskExit>> {
        ready(None).boxed()
    }

    /// Deletes a finished task and its log.
    fn remove<'a>(&'a self, task: &'a str) -> BoxFuture<'a, ()>;

    /// Waits, for a limited time, for whatever [`remove`](Self::remove) has left to the background.
    fn wait_for_removals(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    /// Finds the tasks that a previous daemon may have left running.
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

    /// Lists the finished tasks that have not been removed, oldest first, including a previous
    /// daemon's. The node may remove any of them, so leave out tasks whose state is unknown.
    fn ended(&self) -> BoxFuture<'_, Vec<String>> {
        ready(Vec::new()).boxed()
    }

    /// Completes, with the reason, if a background task of the runtime has panicked. The runtime is
    /// unreliable from then on, and the node fails.
    fn failed(&self) -> BoxFuture<'_, String> {
        pending().boxed()
    }

    /// The status of the runtime's container engine, if it has one. In a swarm with engines, tasks
    /// that need one are scheduled only on nodes where it works.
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

    /// Lists the images that this runtime pulled and no local task uses, under the names that their
    /// services gave. The node removes those that no current or previous specification refers to.
    fn unused_images(&self) -> BoxFuture<'_, Vec<String>> {
        ready(Vec::new()).boxed()
    }

    /// Removes one of the [`unused_images`](Self::unused_images), unless something else on the host is using it.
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

/// Returns a closure that wraps an error with `what` the request was meant to do.
pub(crate) fn engine_error<E: Into<Box<dyn std::error::Error>>>(
    what: &'static str,
) -> impl FnOnce(E) -> RuntimeError {
    move |error| {
        let error = error.into();
        let reason = error.to_string();
        let is_transient = error.downcast_ref().is_some_and(EngineError::is_transient);
        let source = match error.downcast().map(|error| *error) {
            Ok(EngineError::Connect(source)) => Some(source),
            Ok(_) | Err(_) => None,
        };
        RuntimeError::Engine {
            what,
            reason,
            source,
            is_transient,
        }
    }
}
