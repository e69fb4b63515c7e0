//! Starts the containers of a task, and finds those of an earlier daemon.

use std::{fs, os::unix::fs::PermissionsExt, path::Path, sync::Arc};

use overlay_linux::netns::NetNs;
use tokio::sync::oneshot;

use super::{
    client::{LONG_TIMEOUT, engine_error},
    create_request::CreateRequest,
    discovery::Engine,
    memory_dir::MemoryDir,
    mounts,
    options::Options,
    pause::{self, Pause},
    shared::{Shared, save_socket},
    supervisor::{self, Inspection},
    task::{CONTAINER_FILE, Container, LOST, Process, Task},
};
use crate::{
    launch::LaunchSpec,
    process::system_error,
    task_runtime::{AdoptedTask, RunningTask, RuntimeError},
};

/// Returns when the container runs. After an error it does not run, and never will.
pub(super) async fn start(
    shared: &Arc<Shared>,
    launch: &LaunchSpec,
    netns: &NetNs,
) -> Result<RunningTask, RuntimeError> {
    // The container of an interrupted start has the namespace of an earlier worker.
    if let Some(earlier) = shared.task(&launch.task) {
        earlier.abandon();
        earlier.wait().await;
        return Err(engine_error(START)("an earlier attempt was interrupted"));
    }

    let engine = shared.require_engine().await?;
    let options = Options::parse(&launch.spec)?;
    let netns = netns
        .try_clone()
        .map_err(system_error("network namespace"))?;

    let task = Arc::new(Task::new(shared, launch));
    shared.insert(&task);
    save_socket(&shared.config.data_dir, &engine.status.socket);
    if let Err(error) = create_files(&task, launch) {
        shared.remove(&task.id);
        return Err(error);
    }

    // In the background, so that no request is cancelled with an unknown outcome.
    let (sender, result) = oneshot::channel();
    let starter = Starter {
        shared: Arc::clone(shared),
        task,
        engine,
        launch: launch.clone(),
        options,
        netns,
        may_run: false,
    };
    shared.spawn(starter.run(sender));

    let stopped = engine_error(START)("the daemon stops");
    result.await.unwrap_or(Err(stopped))
}

/// Loads the tasks of an earlier daemon, and supervises those that have not ended.
pub(super) fn recover(shared: &Arc<Shared>) {
    let mut running = Vec::new();
    for entry in fs::read_dir(shared.root()).into_iter().flatten().flatten() {
        let dir = shared.task_dir(&entry.file_name().to_string_lossy());
        let Ok(launch) = dir.launch() else {
            let _ = dir.remove();
            continue;
        };

        let task = Arc::new(Task::new(shared, &launch));
        shared.insert(&task);
        if task.exit().is_some() {
            continue;
        }

        if task.container().is_none() {
            task.abandon();
        }
        running.push(launch.task);
        shared.spawn(supervisor::run(Arc::clone(shared), task));
    }

    MemoryDir::remove_others(&shared.node(), &running);
}

/// Returns a task that has started and is not known to have ended. Kills it if that is impossible,
/// because the node will report it as failed.
pub(super) fn adopt(task: &Task) -> Option<AdoptedTask> {
    if task.exit().is_some() {
        return None;
    }

    let adopted = find_running(task);
    if adopted.is_none() {
        task.abandon();
    }
    adopted
}

fn find_running(task: &Task) -> Option<AdoptedTask> {
    let container = task.container()?;
    let netns = match pause::netns(&task.memory) {
        Ok(netns) => netns,
        Err(_) => NetNs::of_process(task.process().filter(Process::runs)?.pid).ok()?,
    };

    Some(AdoptedTask {
        launch: task.dir.launch().ok()?,
        running: container.running_task(),
        netns: Arc::new(netns),
    })
}

fn create_files(task: &Task, launch: &LaunchSpec) -> Result<(), RuntimeError> {
    let created = task.dir.create(launch);
    created.map_err(system_error("task directory"))?;

    // Every user of the container reads them, whatever the daemon's umask is.
    for name in mounts::ETC_FILES {
        let readable = fs::Permissions::from_mode(0o644);
        let result = fs::set_permissions(task.dir.path().join(name), readable);
        result.map_err(system_error("task directory"))?;
    }

    let created = task.memory.create(&launch.files);
    created.map_err(system_error("directory for secrets"))
}

struct Starter {
    shared: Arc<Shared>,
    task: Arc<Task>,
    engine: Engine,
    launch: LaunchSpec,
    options: Options,
    netns: NetNs,
    /// Whether the engine may have started the container.
    may_run: bool,
}

impl Starter {
    /// Starts the task and supervises it until it has ended.
    async fn run(mut self, caller: oneshot::Sender<Result<RunningTask, RuntimeError>>) {
        let result = self.start().await;
        let Self {
            shared,
            task,
            may_run,
            ..
        } = { self };

        let error = match result {
            Ok(running) => {
                if caller.send(Ok(running)).is_err() {
                    task.abandon();
                }
                return supervisor::run(shared, task).await;
            }
            Err(error) => error,
        };

        if may_run {
            task.abandon();
            supervisor::run(Arc::clone(&shared), Arc::clone(&task)).await;
        } else {
            supervisor::finish(&shared, &task, LOST);
        }
        shared.remove(&task.id);
        let _ = caller.send(Err(error));
    }

    async fn start(&mut self) -> Result<RunningTask, RuntimeError> {
        let shared = Arc::clone(&self.shared);
        let _permit = shared.start_permits.acquire().await;

        // Until the container starts, giving up is safe: a sweep removes what was created.
        let mut states = self.task.state.subscribe();
        let (pause, id) = tokio::select! {
            biased;
            _ = states.wait_for(|state| state.kill.is_some()) => {
                return Err(engine_error(START)("the task was stopped"));
            }
            created = self.create() => created?,
        };

        let client = &self.engine.client;
        let request = client.post(&format!("/containers/{id}/start"));
        if let Err(error) = request.timeout(LONG_TIMEOUT).send().await {
            self.may_run = error.is_outcome_unknown();
            return Err(engine_error(START)(error));
        }
        self.may_run = true;

        let inspection = client.get(&format!("/containers/{id}/json")).parse().await;
        let Inspection { state, config } = inspection.map_err(engine_error(START))?;
        let container = Container {
            id,
            pid: state.pid,
            process: self.own_process(&pause, state.pid),
            stop_signal: config.stop_signal.unwrap_or_default(),
            has_tty: self.options.container.tty,
        };

        let saved = self.task.dir.save(CONTAINER_FILE, &container);
        saved.map_err(system_error("task directory"))?;
        let running = container.running_task();
        self.task
            .state
            .send_modify(|state| state.container = Some(container));
        Ok(running)
    }

    /// Returns the running pause container, and the id of the task's container.
    async fn create(&self) -> Result<(Pause, String), RuntimeError> {
        let Self {
            shared,
            engine,
            launch,
            ..
        } = self;

        let api_socket = if self.options.binds_api_socket() {
            shared.config.api_socket.as_deref()
        } else {
            None
        };
        let request = CreateRequest {
            shared,
            engine,
            launch,
            options: &self.options,
            task: &self.task,
        };
        let mut body = request.build().await?;

        if !launch.host_network {
            let _ = self.netns.run(set_default_sysctls);
        }
        let pause = pause::start(shared, engine, launch, &self.netns, api_socket).await?;
        body.set_network_of(&pause.id);

        let id = pause::create_container(&engine.client, &self.task.name, &body.into()).await;
        Ok((pause, id.map_err(engine_error("create the container"))?))
    }

    /// The container's process, if `pid` means the same to the daemon as to the engine.
    fn own_process(&self, pause: &Pause, pid: u32) -> Option<Process> {
        if !pause.is_visible {
            return None;
        }

        let process = Process::find(pid)?;
        let is_in_task = self.netns.is_at(format!("/proc/{pid}/ns/net")).ok()?;
        is_in_task.then_some(process)
    }
}

/// Docker lets every user bind low ports and ping, but only in namespaces that it has created.
pub(super) fn set_default_sysctls() {
    let dir = Path::new("/proc/sys/net/ipv4");
    let _ = fs::write(dir.join("ip_unprivileged_port_start"), "0");
    let _ = fs::write(dir.join("ping_group_range"), "0 2147483647");
}

const START: &str = "start the container";
