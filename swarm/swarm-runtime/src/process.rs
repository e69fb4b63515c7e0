//! The default runtime, which runs each task as a host process in its own namespaces and needs no
//! other software.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::fd::{AsFd, AsRawFd},
    path::PathBuf,
    process::Stdio,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::future::{BoxFuture, FutureExt, Shared};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use overlay_linux::{netns::NetNs, process::inherit_only_stdio, resolv_conf::DnsServer};
use swarm_io::{blocking, files::LoadError};
use swarm_state::{object::ExitCause, spec::BuiltInImage};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    task::JoinSet,
    time::{sleep, timeout},
};
use tracing::Instrument;

use crate::{
    catalog::Catalog,
    etc,
    launch::LaunchSpec,
    log_file::{self, LogIndex},
    logs::{LogOptions, LogReader},
    memory_files, process_exec,
    procfs::{is_running, start_time, unless_ended, wait_for_end},
    shim::Report,
    task_dir::{Processes, SHIM_COMMAND, TaskDir},
    task_runtime::{
        AdoptedTask, ExecOutput, PreparedTask, RunningTask, RuntimeError, TaskExit, TaskRuntime,
    },
};

/// Runs tasks as processes, each with a shim and a directory below `<data dir>/tasks`.
///
/// The processes keep running when it is dropped.
#[derive(Debug)]
pub struct ProcessRuntime {
    root: PathBuf,
    watched: Mutex<BTreeMap<String, Watched>>,
    log_indexes: Mutex<BTreeMap<String, LogIndex>>,
}

/// A task that was started or adopted. Stopping it does not depend on its files.
#[derive(Debug)]
struct Watched {
    processes: Processes,
    exit: Shared<BoxFuture<'static, TaskExit>>,
    /// Drives `exit`, so that the shim is reaped even if nobody waits for the task, as during a role change.
    _reaper: JoinSet<TaskExit>,
}

/// How often to poll a shim that we cannot wait on.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often to retry a signal or a read that may have failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// After this many failed attempts to read the exit of a task, it is considered lost.
const MAX_EXIT_READS: usize = 10;
/// How long the shim has to report that the task has started.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The exit of a program that was killed: 128 + SIGKILL.
pub(crate) const KILLED: TaskExit = TaskExit::new(137);

impl ProcessRuntime {
    /// A runtime that stores its tasks below `root`.
    #[must_use]
    pub fn new(root: PathBuf) -> Self {
        Self {
            root,
            watched: Mutex::default(),
            log_indexes: Mutex::default(),
        }
    }

    fn dir(&self, task: &str) -> TaskDir {
        TaskDir::new(self.root.join(task))
    }

    /// Starts tracking a running task. `shim` is `None` if a previous daemon spawned it.
    fn watch(&self, task: &str, processes: Processes, shim: Option<Child>) {
        let exit = wait_for_exit(self.dir(task), processes, shim)
            .boxed()
            .shared();
        let mut reaper = JoinSet::new();
        reaper.spawn(exit.clone().in_current_span());

        let watched = Watched {
            processes,
            exit,
            _reaper: reaper,
        };
        lock(&self.watched)
            .entry(task.to_owned())
            .or_insert(watched);
    }

    async fn signal(&self, task: &str, signal: Signal) {
        let watched = lock(&self.watched)
            .get(task)
            .map(|watched| watched.processes);
        let processes = match watched {
            Some(processes) => Some(processes),
            None => self
                .dir(task)
                .access(TaskDir::processes)
                .await
                .ok()
                .flatten(),
        };

        if let Some(processes) = processes {
            signal_init(processes, signal);
        }
    }

    async fn start_shim(
        &self,
        launch: &LaunchSpec,
        netns: &NetNs,
    ) -> Result<RunningTask, RuntimeError> {
        let dir = self.dir(&launch.task);
        let stored = launch.clone();
        let (shim_log, files) = dir.access(move |dir| create_files(dir, &stored)).await?;
        let files_path = files
            .as_ref()
            .map(|file| format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()));
        self.forget(&launch.task);

        // The shim receives the network namespace as its standard input. A separate process group
        // shields it from signals sent to the daemon's group.
        let netns = netns
            .as_fd()
            .try_clone_to_owned()
            .map_err(system_error("network namespace"))?;
        let mut command = Command::new("/proc/self/exe");
        inherit_only_stdio(command.as_std_mut());
        let mut shim = command
            .arg(SHIM_COMMAND)
            .arg(dir.path())
            .args(files_path)
            .stdin(Stdio::from(netns))
            .stdout(Stdio::piped())
            .stderr(shim_log)
            .process_group(0)
            .spawn()
            .map_err(system_error("shim"))?;

        match read_report(&mut shim).await.map_err(system_error("shim"))? {
            Report::Started(processes) => {
                self.watch(&launch.task, processes, Some(shim));
                Ok(running_task(&launch.task, processes))
            }
            Report::Failed { reason } => {
                let _ = shim.wait().await;
                Err(RuntimeError::CannotRun {
                    program: launch.image.clone(),
                    reason,
                })
            }
        }
    }

    async fn exit(&self, task: &str) -> TaskExit {
        let exit = lock(&self.watched)
            .get(task)
            .map(|watched| watched.exit.clone());
        match exit {
            Some(exit) => exit.await,
            None => stored_exit(&self.dir(task)).await.unwrap_or(KILLED),
        }
    }

    fn forget(&self, task: &str) {
        lock(&self.watched).remove(task);
        lock(&self.log_indexes).remove(task);
    }
}

/// Creates the task's directory. Returns the shim's log and, if the task has secrets, a memfd that
/// must stay open until it has started.
fn create_files(dir: &TaskDir, launch: &LaunchSpec) -> Result<(File, Option<File>), RuntimeError> {
    // A previous attempt may have left the directory behind. If its process is still running,
    // deleting the records would leave no way to stop it.
    let earlier = dir
        .running_processes()
        .map_err(system_error("task directory"))?;
    if earlier.is_some() {
        return Err(RuntimeError::CannotRun {
            program: launch.image.clone(),
            reason: "the task is already running".to_owned(),
        });
    }
    if let Err(error) = dir.remove() {
        tracing::debug!(%error, "cannot delete the files of an earlier attempt");
    }

    dir.create(launch).map_err(system_error("task directory"))?;
    let shim_log = File::create(dir.path().join("shim.log")).map_err(system_error("shim log"))?;
    if launch.files.is_empty() {
        return Ok((shim_log, None));
    }

    let files = memory_files::to_memory(&launch.files);
    Ok((
        shim_log,
        Some(files.map_err(system_error("secrets and configs"))?),
    ))
}

/// Returns the task in `dir` if it is running, or an error if that cannot be determined.
fn find_running(dir: &TaskDir) -> io::Result<Option<(AdoptedTask, Processes)>> {
    let Some(processes) = dir.running_processes()? else {
        // A program can outlive a shim that was killed, see `wait_for_exit`.
        if let Some(processes) = dir.processes()? {
            signal_init(processes, Signal::SIGKILL);
            dir.remove_work_dir();
        }
        return Ok(None);
    };
    let Some(netns) = unless_ended(NetNs::of_process(processes.shim))? else {
        return Ok(None);
    };

    let task = dir.task();
    let running = running_task(&task, processes);
    let adopted = AdoptedTask::from_saved(&task, dir.launch(), Some(running), Some(netns))?;
    Ok(Some((adopted, processes)))
}

fn running_task(task: &str, processes: Processes) -> RunningTask {
    RunningTask {
        pid: processes.init,
        container_id: container_id(task),
    }
}

/// Waits for a task's process to exit.
async fn wait_for_exit(dir: TaskDir, processes: Processes, shim: Option<Child>) -> TaskExit {
    // Unless it is killed, the shim exits with the task's exit code. On a full disk, that is the
    // only record.
    let shim_code = match shim {
        Some(mut shim) => shim.wait().await.ok().and_then(|status| status.code()),
        None => None,
    };

    // An adopted shim is not a child of this process.
    wait_for_end(processes.shim, processes.shim_started).await;
    while is_running(processes.shim, processes.shim_started) {
        sleep(POLL_INTERVAL).await;
    }

    // If the shim was killed, the parent-death signal normally takes the task with it, but not if
    // the task has switched users.
    signal_init(processes, Signal::SIGKILL);

    // Nor has such a shim cleaned up.
    if shim_code.is_none() {
        let dir = dir.clone();
        blocking(move || dir.remove_work_dir()).await;
    }

    let shim_exit = shim_code.map(TaskExit::new);
    stored_exit(&dir).await.or(shim_exit).unwrap_or(KILLED)
}

/// Reads the exit status that the shim stored. Read errors are retried, because losing the status
/// would make a completed job run again.
async fn stored_exit(dir: &TaskDir) -> Option<TaskExit> {
    let mut reads = 1;
    loop {
        let dir = dir.clone();
        match blocking(move || dir.exit()).await {
            Ok(exit) => return exit,
            Err(LoadError::Unreadable { .. }) if reads < MAX_EXIT_READS => reads += 1,
            Err(error) => {
                tracing::warn!(%error, "cannot read a task's exit code");
                return None;
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Reads the one line that the shim writes. Kills the shim if it takes too long.
async fn read_report(shim: &mut Child) -> io::Result<Report> {
    let stdout = shim.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;

    let mut line = String::new();
    let read = timeout(START_TIMEOUT, BufReader::new(stdout).read_line(&mut line)).await;
    if read.is_err() {
        let _ = shim.start_kill();
        return Err(io::ErrorKind::TimedOut.into());
    }

    serde_json::from_str(&line).map_err(|_| {
        io::Error::other("exited without a report; see shim.log in the task's directory")
    })
}

fn signal_init(processes: Processes, signal: Signal) {
    // `is_running` would not do, because it returns `true` when in doubt and the PID may have been
    // reused.
    let is_same_process =
        start_time(processes.init).is_ok_and(|time| time == Some(processes.init_started));
    if is_same_process && let Ok(pid) = i32::try_from(processes.init) {
        let _ = kill(Pid::from_raw(pid), signal); // it may have exited
    }
}

impl TaskRuntime for ProcessRuntime {
    fn check(&self, launch: &LaunchSpec) -> Result<(), RuntimeError> {
        if BuiltInImage::parse(&launch.image).is_none() {
            let image = launch.image.clone();
            return Err(RuntimeError::NoSuchImage { image });
        }
        RuntimeError::for_engine_options(launch).map_or(Ok(()), Err)
    }

    fn prepare<'a>(
        &'a self,
        launch: &'a LaunchSpec,
        _progress: &'a (dyn Fn(String) + Sync),
    ) -> BoxFuture<'a, Result<PreparedTask, RuntimeError>> {
        let launch = launch.clone();
        blocking(move || Catalog.resolve(&launch).map(|_| PreparedTask::default())).boxed()
    }

    fn start<'a>(
        &'a self,
        launch: &'a LaunchSpec,
        netns: &'a NetNs,
    ) -> BoxFuture<'a, Result<RunningTask, RuntimeError>> {
        self.start_shim(launch, netns).boxed()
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
        async move {
            if self.dir(task).access(TaskDir::claim_stop_signal).await {
                self.signal(task, parse_signal(signal)).await;
            }
            if let Ok(exit) = timeout(grace, self.exit(task)).await {
                return exit;
            }

            // Keep retrying, because no signal is sent while the process cannot be identified, for
            // example when the daemon is out of descriptors.
            loop {
                self.signal(task, Signal::SIGKILL).await;
                let is_watched = lock(&self.watched).contains_key(task);
                let exit = match timeout(RETRY_INTERVAL, self.exit(task)).await {
                    Ok(exit) => exit,
                    Err(_) if is_watched => continue,
                    Err(_) => KILLED,
                };

                return exit.with_cause(ExitCause::StopTimeout);
            }
        }
        .boxed()
    }

    fn exec<'a>(
        &'a self,
        task: &'a str,
        command: &'a [String],
        timeout: Duration,
    ) -> BoxFuture<'a, Result<ExecOutput, RuntimeError>> {
        async move {
            let output = process_exec::run(&self.dir(task), command, timeout).await;
            output.map_err(system_error("health check"))
        }
        .boxed()
    }

    fn set_dns_servers<'a>(
        &'a self,
        task: &'a str,
        servers: Vec<DnsServer>,
    ) -> BoxFuture<'a, io::Result<()>> {
        let dir = self.dir(task);
        blocking(move || etc::set_dns_servers(dir.path(), &servers)).boxed()
    }

    fn past_exit<'a>(&'a self, task: &'a str) -> BoxFuture<'a, Option<TaskExit>> {
        async move { stored_exit(&self.dir(task)).await }.boxed()
    }

    fn remove<'a>(&'a self, task: &'a str) -> BoxFuture<'a, ()> {
        async move {
            self.signal(task, Signal::SIGKILL).await;
            self.forget(task);
            if let Err(error) = self.dir(task).access(TaskDir::remove).await {
                tracing::warn!(task, %error, "cannot delete the files of a task");
            }
        }
        .boxed()
    }

    fn adopt(&self) -> BoxFuture<'_, Result<Vec<AdoptedTask>, RuntimeError>> {
        let root = self.root.clone();
        async move {
            let scanned: io::Result<Vec<_>> =
                blocking(move || TaskDir::list(&root)?.iter().map(find_running).collect()).await;
            let found = scanned.map_err(system_error("cannot find the running tasks"))?;

            let mut adopted = Vec::new();
            for (task, processes) in found.into_iter().flatten() {
                self.watch(&task.launch.task, processes, None);
                adopted.push(task);
            }
            Ok(adopted)
        }
        .boxed()
    }

    fn ended(&self) -> BoxFuture<'_, Vec<String>> {
        let root = self.root.clone();
        blocking(move || {
            let mut dirs = TaskDir::list(&root).unwrap_or_default();
            dirs.retain(|dir| matches!(dir.running_processes(), Ok(None)));
            dirs.sort_by_cached_key(TaskDir::ended_at);
            dirs.iter().map(TaskDir::task).collect()
        })
        .boxed()
    }

    fn logs<'a>(
        &'a self,
        task: &'a str,
        options: LogOptions,
    ) -> BoxFuture<'a, io::Result<LogReader>> {
        async move {
            let index = lock(&self.log_indexes)
                .get(task)
                .cloned()
                .unwrap_or_default();
            let (reader, index) = log_file::read(self.dir(task).log(), index, options).await?;
            lock(&self.log_indexes).insert(task.to_owned(), index);
            Ok(reader)
        }
        .boxed()
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a closure that wraps an I/O error with `what` it concerned.
pub(crate) fn system_error(what: &'static str) -> impl FnOnce(io::Error) -> RuntimeError {
    move |source| RuntimeError::System { what, source }
}

/// Parses `SIGTERM`, `TERM` or a number. Anything else is SIGTERM.
pub(crate) fn parse_signal(name: &str) -> Signal {
    find_signal(name).unwrap_or(Signal::SIGTERM)
}

/// Returns `None` for an unknown name or a real-time signal.
pub(crate) fn find_signal(name: &str) -> Option<Signal> {
    let upper = name.trim().to_ascii_uppercase();
    if let Ok(number) = upper.parse::<i32>() {
        return Signal::try_from(number).ok();
    }

    let short = upper.strip_prefix("SIG").unwrap_or(&upper);
    format!("SIG{short}").parse().ok()
}

/// Derives a stable, Docker-style container id (64 hexadecimal digits) for a task that runs without
/// an engine.
pub fn container_id(task: &str) -> String {
    hex::encode(aws_lc_rs::digest::digest(
        &aws_lc_rs::digest::SHA256,
        task.as_bytes(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_have_several_spellings() {
        assert_eq!(parse_signal("SIGINT"), Signal::SIGINT);
        assert_eq!(parse_signal("quit"), Signal::SIGQUIT);
        assert_eq!(parse_signal("9"), Signal::SIGKILL);
        assert_eq!(parse_signal(""), Signal::SIGTERM);
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_killed_shim_leaves_nothing_behind_even_if_nobody_waits() {
        let root = tempfile::tempdir().unwrap();
        let runtime = ProcessRuntime::new(root.path().into());
        let task = root.path().file_name().unwrap().to_str().unwrap();
        let work_dir = runtime.dir(task).create_work_dir(None).unwrap();

        let mut shim = Command::new("sleep").arg("60").spawn().unwrap();
        let pid = shim.id().unwrap();
        let started = start_time(pid).unwrap().unwrap();
        let processes = Processes {
            shim: pid,
            shim_started: started,
            init: pid,
            init_started: started,
        };
        shim.start_kill().unwrap();
        runtime.watch(task, processes, Some(shim));

        let cleaned = async {
            while work_dir.exists() || PathBuf::from(format!("/proc/{pid}")).exists() {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(Duration::from_secs(60), cleaned).await.unwrap();
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn ended_tasks_are_known_after_a_restart() {
        let root = tempfile::tempdir().unwrap();
        for (task, seconds) in [("running", 1), ("ended-first", 2), ("ended-last", 3)] {
            let dir = root.path().join(task);
            std::fs::create_dir(&dir).unwrap();

            // The order is that of the directories' times.
            let time = std::time::UNIX_EPOCH + Duration::from_secs(seconds);
            File::open(dir).unwrap().set_modified(time).unwrap();
        }

        let this = std::process::id();
        let started = start_time(this).unwrap().unwrap();
        let processes = Processes {
            shim: this,
            shim_started: started,
            init: this,
            init_started: started,
        };
        TaskDir::new(root.path().join("running"))
            .save_processes(processes)
            .unwrap();

        assert_eq!(
            ProcessRuntime::new(root.path().into()).ended().await,
            ["ended-first", "ended-last"]
        );
    }
}
