//! Runs tasks as in-process functions, for tests and for applications that embed their own services.

use std::{
    collections::BTreeMap,
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use futures_util::future::{BoxFuture, FutureExt, LocalBoxFuture, ready};
use overlay_linux::netns::NetNs;
use swarm_io::{Publisher, Subscriber};
use tokio::{sync::oneshot, time::timeout};

use crate::{
    launch::LaunchSpec,
    logs::{LogOptions, LogReader},
    process::{KILLED, container_id, parse_signal, system_error},
    task_runtime::{AdoptedTask, RunningTask, RuntimeError, TaskExit, TaskRuntime},
};

/// Runs tasks as async functions, each on its own thread in the task's network namespace.
///
/// A service's image name selects the function. Stopping a task cancels it at its next `await`. A
/// function that never yields cannot be cancelled: it is reported as stopped after the grace
/// period, but its thread keeps running. Tasks have no logs, and are cancelled when the runtime is
/// dropped.
///
/// ```
/// use swarm_runtime::FunctionRuntime;
/// use tokio::{io::AsyncWriteExt, net::TcpListener};
///
/// let runtime = FunctionRuntime::new().with_image("greeter", |task| async move {
///     let listener = TcpListener::bind("0.0.0.0:80").await?;
///     loop {
///         let (mut client, from) = listener.accept().await?;
///         client.write_all(format!("{} greets {from}\n", task.name).as_bytes()).await?;
///     }
/// });
/// # drop(runtime);
/// ```
#[derive(Default)]
pub struct FunctionRuntime {
    functions: BTreeMap<String, Function>,
    tasks: Mutex<BTreeMap<String, FunctionTask>>,
}

type Function = Arc<dyn Fn(LaunchSpec) -> LocalBoxFuture<'static, io::Result<()>> + Send + Sync>;

struct FunctionTask {
    /// Sending on this cancels the function, and the value becomes its exit status.
    stop: Option<oneshot::Sender<TaskExit>>,
    exit: Subscriber<Option<TaskExit>>,
    /// Kept so that a new worker in this process can adopt the task.
    adopted: AdoptedTask,
}

impl FunctionRuntime {
    /// A runtime without functions.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers the function to run for services with this image. Returning an error fails the task.
    #[must_use]
    pub fn with_image<F>(
        mut self,
        image: &str,
        function: impl Fn(LaunchSpec) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = io::Result<()>> + 'static,
    {
        self.functions.insert(
            image.to_owned(),
            Arc::new(move |launch| function(launch).boxed_local()),
        );
        self
    }

    fn function(&self, image: &str) -> Result<Function, RuntimeError> {
        match self.functions.get(image) {
            Some(function) => Ok(Arc::clone(function)),
            None => Err(RuntimeError::NoSuchImage {
                image: image.to_owned(),
            }),
        }
    }

    fn tasks(&self) -> MutexGuard<'_, BTreeMap<String, FunctionTask>> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn start_thread(
        &self,
        launch: &LaunchSpec,
        netns: &NetNs,
    ) -> Result<RunningTask, RuntimeError> {
        let function = self.function(&launch.image)?;
        let netns = netns
            .try_clone()
            .map_err(system_error("network namespace"))?;
        let running = RunningTask {
            pid: std::process::id(),
            container_id: container_id(&launch.task),
        };
        let netns = Arc::new(netns);
        let adopted = AdoptedTask::new(launch.clone(), running.clone(), Arc::clone(&netns));

        let task = FunctionTask::spawn(function, adopted, netns)
            .map_err(system_error("start a thread"))?;
        self.tasks().insert(launch.task.clone(), task);
        Ok(running)
    }

    async fn exit(&self, task: &str) -> TaskExit {
        let exit = self.tasks().get(task).map(|task| task.exit.clone());
        let Some(mut exit) = exit else {
            return PANICKED;
        };

        match exit.try_wait_until(Option::is_some).await {
            Ok(exit) => exit.unwrap_or(PANICKED),
            Err(_) => PANICKED,
        }
    }
}

impl FunctionTask {
    /// Runs the function on a new thread in the task's network namespace.
    fn spawn(function: Function, adopted: AdoptedTask, netns: Arc<NetNs>) -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let ended = Publisher::new(None);
        let exit = ended.subscribe();
        let launch = adopted.launch.clone();

        let thread = thread::Builder::new().name(launch.name.clone());
        let span = tracing::Span::current();
        thread.spawn(move || {
            let _span = span.enter();
            let result = catch_unwind(AssertUnwindSafe(|| {
                netns.enter().and_then(|()| run(function(launch), stopped))
            }));
            let exit = match result {
                Ok(Ok(exit)) => exit,
                Ok(Err(error)) => {
                    tracing::warn!(%error, "a task has failed");
                    TaskExit::new(1)
                }
                Err(_) => PANICKED,
            };
            ended.set(Some(exit));
        })?;

        Ok(Self {
            stop: Some(stop),
            exit,
            adopted,
        })
    }
}

/// Runs a function until it returns or is stopped.
fn run(
    function: LocalBoxFuture<'static, io::Result<()>>,
    stopped: oneshot::Receiver<TaskExit>,
) -> io::Result<TaskExit> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;

    runtime.block_on(async {
        tokio::select! {
            result = function => result.map(|()| TaskExit::new(0)),
            exit = stopped => Ok(exit.unwrap_or(KILLED)), // an error: the task was removed
        }
    })
}

impl TaskRuntime for FunctionRuntime {
    fn check(&self, launch: &LaunchSpec) -> Result<(), RuntimeError> {
        self.function(&launch.image).map(drop)
    }

    fn start<'a>(
        &'a self,
        launch: &'a LaunchSpec,
        netns: &'a NetNs,
    ) -> BoxFuture<'a, Result<RunningTask, RuntimeError>> {
        async { self.start_thread(launch, netns) }.boxed()
    }

    fn wait<'a>(&'a self, task: &'a str) -> BoxFuture<'a, TaskExit> {
        self.exit(task).boxed()
    }

    fn stop<'a>(
        &'a self,
        task: &'a str,
        signal: &'a str,
        grace: Duration,
    ) -> BoxFuture<'a, TaskExit> {
        // No signal is really sent. Report the exit code that a process killed by it would have.
        let stopped = TaskExit::new(128 + parse_signal(signal) as i32);
        if let Some(stop) = self.tasks().get_mut(task).and_then(|task| task.stop.take()) {
            let _ = stop.send(stopped);
        }

        async move { timeout(grace, self.exit(task)).await.unwrap_or(stopped) }.boxed()
    }

    fn past_exit<'a>(&'a self, task: &'a str) -> BoxFuture<'a, Option<TaskExit>> {
        ready(self.tasks().get(task).and_then(|task| task.exit.get())).boxed()
    }

    fn remove<'a>(&'a self, task: &'a str) -> BoxFuture<'a, ()> {
        self.tasks().remove(task); // ends the function if it still runs
        ready(()).boxed()
    }

    fn adopt(&self) -> BoxFuture<'_, Result<Vec<AdoptedTask>, RuntimeError>> {
        let running = self
            .tasks()
            .values()
            .filter(|task| task.exit.get().is_none())
            .map(|task| task.adopted.clone())
            .collect();
        ready(Ok(running)).boxed()
    }

    fn ended(&self) -> BoxFuture<'_, Vec<String>> {
        let ended = self
            .tasks()
            .iter()
            .filter(|(_, task)| task.exit.get().is_some())
            .map(|(id, _)| id.clone())
            .collect();
        ready(ended).boxed()
    }

    fn logs<'a>(&'a self, _: &'a str, _: LogOptions) -> BoxFuture<'a, io::Result<LogReader>> {
        let error = io::Error::new(io::ErrorKind::Unsupported, "a function has no log");
        ready(Err(error)).boxed()
    }
}

impl fmt::Debug for FunctionRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FunctionRuntime")
            .field("images", &self.functions.keys())
            .finish_non_exhaustive()
    }
}

/// The exit code of a Rust program after a panic.
const PANICKED: TaskExit = TaskExit::new(101);
