//! Starts the containers of a task.

use std::{fs, io, os::unix::fs::PermissionsExt, path::Path, sync::Arc};

use overlay_linux::netns::NetNs;
use swarm_api::ContainerDetails;
use swarm_io::{
    Spawner, blocking,
    engine::LONG_TIMEOUT,
    socket_paths::{is_default_socket, is_engine_socket},
};
use swarm_state::spec::{ContainerSpec, MountKind};
use tokio::sync::oneshot;
use tracing::Instrument;

use super::{
    create_request::{CreateRequest, fixed_hostname},
    discovery::Engine,
    options::check_spec,
    own_mounts::EtcDir,
    pause::{self, Pause},
    settings::save_labels,
    shared::{Shared, save_socket},
    supervisor,
    task::{CONTAINER_FILE, Container, LOST, Process, State, Task},
};
use crate::{
    launch::LaunchSpec,
    process::system_error,
    task_runtime::{RunningTask, RuntimeError, engine_error},
};

/// Starts a task's container. An error guarantees that it is not running and never will be.
pub(super) async fn start(
    shared: &Arc<Shared>,
    spawner: &Spawner,
    launch: &LaunchSpec,
    netns: &NetNs,
) -> Result<RunningTask, RuntimeError> {
    // A container from an interrupted start cannot be reused, because it is in a namespace that
    // belonged to the previous worker.
    if let Some(earlier) = shared.task(&launch.task) {
        earlier.abandon();
        earlier.wait().await;
        return Err(engine_error(START)("an earlier attempt was interrupted"));
    }

    let engine = shared.require_engine().await?;
    check_spec(&launch.spec)?;
    let netns = netns
        .try_clone()
        .map_err(system_error("network namespace"))?;

    let dir = shared.task_dir(&launch.task);
    let memory = shared.memory_dir(&launch.task);
    let task = Arc::new(Task::new(dir, memory, launch, State::default()));
    shared.insert(&task);

    // Run in a separate task, so that cancelling the caller never leaves a request with an unknown
    // outcome.
    let (sender, result) = oneshot::channel();
    let starter = Starter {
        shared: Arc::clone(shared),
        task,
        engine,
        launch: launch.clone(),
        container: launch.spec.container_spec.clone().unwrap_or_default(),
        netns: Arc::new(netns),
        may_run: false,
    };
    spawner.spawn("container starter", starter.run(sender).in_current_span());

    let stopped = engine_error(START)("the daemon is shutting down");
    result.await.unwrap_or(Err(stopped))
}

fn create_files(task: &Task, launch: &LaunchSpec) -> Result<(), RuntimeError> {
    let created = task
        .dir
        .create(launch)
        .and_then(|()| move_etc_files(task.dir.path()));
    created.map_err(system_error("task directory"))?;

    let created = task.memory.create(&launch.files);
    created.map_err(system_error("directory for secrets"))
}

fn move_etc_files(dir: &Path) -> io::Result<()> {
    let etc = EtcDir::new(dir).path();
    fs::create_dir(&etc)?;

    // These must be readable by any user in the container, regardless of the daemon's umask.
    for name in EtcDir::FILES {
        fs::rename(dir.join(name), etc.join(name))?;
        fs::set_permissions(etc.join(name), fs::Permissions::from_mode(0o644))?;
    }
    Ok(())
}

/// Completes the files in `/etc` once the container has an ID, and with it its final host name.
fn finish_etc_files(dir: &Path, id: &str, provisional: &str, hostname: &str) -> io::Result<()> {
    let etc = EtcDir::new(dir);
    if hostname != provisional {
        for name in ["hosts", "hostname"] {
            let path = etc.path().join(name);
            let content = fs::read_to_string(&path)?;
            fs::write(path, rename_host(&content, provisional, hostname))?;
        }
    }
    etc.name_after(id)
}

/// Replaces whole words only, because the user's entries may contain the task's ID.
fn rename_host(content: &str, old: &str, new: &str) -> String {
    let words = content.split_inclusive(char::is_whitespace);
    words
        .map(|word| {
            if word.trim_end() == old {
                word.replacen(old, new, 1)
            } else {
                word.to_owned()
            }
        })
        .collect()
}

struct Starter {
    shared: Arc<Shared>,
    task: Arc<Task>,
    engine: Engine,
    launch: LaunchSpec,
    container: ContainerSpec,
    netns: Arc<NetNs>,
    /// Whether the engine may have started the container.
    may_run: bool,
}

impl Starter {
    /// Starts the task and supervises it until it exits.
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

        // If the container may have started, make sure that it is dead before reporting the failure.
        if may_run {
            task.abandon();
            supervisor::run(Arc::clone(&shared), Arc::clone(&task)).await;
        } else {
            supervisor::finish(&shared, &task, LOST).await;
        }
        shared.remove(&task.id).await;
        let _ = caller.send(Err(error));
    }

    async fn start(&mut self) -> Result<RunningTask, RuntimeError> {
        let shared = Arc::clone(&self.shared);
        self.save_files().await?;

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

        // If the request times out or the connection breaks, the engine may still start the
        // container, so only a definite failure lets `run` skip killing it.
        let client = &self.engine.client;
        let request = client.post(&format!("/containers/{id}/start"));
        if let Err(error) = request.timeout(LONG_TIMEOUT).send().await {
            self.may_run = error.is_outcome_unknown();
            return Err(engine_error(START)(error));
        }
        self.may_run = true;

        let inspection = client.get(&format!("/containers/{id}/json")).parse().await;
        let ContainerDetails { state, config, .. } = inspection.map_err(engine_error(START))?;

        let process = if pause.is_visible {
            Process::find_in(&self.netns, state.pid)
        } else {
            None
        };
        let container = Container {
            id,
            pid: state.pid,
            process,
            stop_signal: config.stop_signal,
            has_tty: self.container.tty,
        };

        // Save the record before reporting success, because a restarted daemon kills any container
        // that has none.
        let stored = container.clone();
        let saved = self
            .task
            .dir
            .access(move |dir| dir.save(CONTAINER_FILE, &stored));
        saved.await.map_err(system_error("task directory"))?;

        let running = container.running_task();
        self.task
            .state
            .send_modify(|state| state.container = Some(container));
        Ok(running)
    }

    /// Writes the task's files, and records which engine runs it. This has to happen before any
    /// container is created, because recovery discards a directory without `launch.json`.
    async fn save_files(&self) -> Result<(), RuntimeError> {
        let data_dir = self.shared.config.data_dir.clone();
        let socket = self.engine.status.socket.clone();
        let task = Arc::clone(&self.task);
        let launch = self.launch.clone();
        let created = self.task.dir.access(move |_| {
            save_socket(&data_dir, &socket);
            create_files(&task, &launch)
        });
        created.await?;

        save_labels(&self.shared.config.data_dir, &self.engine.status.labels).await;
        Ok(())
    }

    /// Returns the running pause container, and the id of the task's container.
    async fn create(&self) -> Result<(Pause, String), RuntimeError> {
        let Self {
            shared,
            engine,
            launch,
            ..
        } = self;

        let api_sources = self.api_sources().await;
        let api_socket = if api_sources.is_empty() {
            None
        } else {
            shared.config.api_socket.as_deref()
        };
        let request = CreateRequest {
            shared,
            engine,
            launch,
            container: &self.container,
            task: &self.task,
            api_sources: &api_sources,
        };
        let mut body = request.build().await?;

        if !launch.host_network {
            let netns = Arc::clone(&self.netns);
            blocking(move || set_default_sysctls(&netns)).await;
        }

        // Under Docker, a container inherits the pause container's hostname, which defaults to the
        // task container's id. We therefore create the task's container first and refer to the
        // pause container by name. Podman needs the opposite order, but derives the default
        // hostname itself.
        let mut launch = launch.clone();
        let mut pause = None;
        if engine.is_podman() {
            pause = Some(pause::start(shared, engine, &launch, &self.netns, api_socket).await?);
        }
        body.host_config.network_mode = format!("container:{}", pause::name(&launch.task));
        let id = pause::create_container(&engine.client, &self.task.name, &body)
            .await
            .map_err(engine_error("create the container"))?;

        // The default hostname is the container's short id, which was unknown when we wrote the
        // files in `/etc`.
        let hostname = fixed_hostname(&launch).map_or_else(|| format!("{id:.12}"), str::to_owned);
        let provisional = std::mem::replace(&mut launch.hostname, hostname.clone());
        let container = id.clone();
        let finished = self
            .task
            .dir
            .access(move |dir| finish_etc_files(dir.path(), &container, &provisional, &hostname));
        finished.await.map_err(system_error("task directory"))?;

        let pause = match pause {
            Some(pause) => pause,
            None => pause::start(shared, engine, &launch, &self.netns, api_socket).await?,
        };
        Ok((pause, id))
    }

    /// The bind mount sources that mean Docker's socket, where tasks expect to find the swarm's API.
    async fn api_sources(&self) -> Vec<String> {
        let mounts = &self.container.mounts;
        let mut sources: Vec<String> = mounts
            .iter()
            .filter(|mount| mount.kind() == Some(MountKind::Bind))
            .map(|mount| mount.source.clone())
            .collect();
        if sources.is_empty() || self.shared.config.api_socket.is_none() {
            return Vec::new();
        }

        // The usual path has to work on every node, even one where something else listens there.
        let engine = self.engine.client.socket.clone();
        let is_podman = self.engine.is_podman();
        blocking(move || {
            sources.retain(|source| {
                is_default_socket(source) || is_engine_socket(source, &engine, is_podman)
            });
            sources
        })
        .await
    }
}

/// Lets unprivileged users bind low ports and ping, as Docker does in the namespaces that it
/// creates itself.
pub(super) fn set_default_sysctls(netns: &NetNs) {
    set_sysctl(netns, "ipv4/ip_unprivileged_port_start", "0");
    set_sysctl(netns, "ipv4/ping_group_range", "0 2147483647");
}

/// Logs a failure, unless the kernel lacks the setting or a user namespace lacks the groups that it names.
pub(super) fn set_sysctl(netns: &NetNs, setting: &str, value: &str) {
    let written = netns.run(|| fs::write(format!("/proc/sys/net/{setting}"), value));
    if let Err(error) = written.flatten()
        && !matches!(
            error.kind(),
            io::ErrorKind::NotFound | io::ErrorKind::InvalidInput
        )
    {
        tracing::warn!(setting, %error, "cannot set a sysctl of a container");
    }
}

const START: &str = "start the container";
