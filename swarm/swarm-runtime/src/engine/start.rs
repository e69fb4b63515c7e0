//! Starts the containers of a task.

use std::{fs, io, mem::take, os::unix::fs::PermissionsExt, path::Path, sync::Arc};

use overlay_linux::netns::NetNs;
use swarm_api::ContainerState;
use swarm_io::{
    Spawner, blocking,
    socket_paths::{is_default_socket, is_engine_socket},
};
use swarm_state::spec::{ContainerSpec, MountKind};
use tokio::sync::oneshot;
use tracing::Instrument;

use super::{
    create_request::{CreateRequest, fixed_hostname},
    discovery::Engine,
    options::check_spec,
    own_mounts::{EtcDir, MemoryLink},
    pause,
    settings::save_labels,
    shared::{Shared, save_socket},
    slow_requests::{create_container, perform},
    supervisor, sweep, sysctls,
    task::{State, Task},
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
    let engine = shared.require_engine().await?;

    // The new files would lift the fence of a discarded container, so that has to be gone first.
    if let Some(earlier) = shared.task(&launch.task) {
        if !earlier.is_over() || earlier.exit().is_some() {
            earlier.abandon();
            earlier.wait().await;
            return Err(engine_error(START)("the task has been started before"));
        }
        sweep::wait_for_task(shared, &launch.task).await?;
    }

    check_spec(&launch.spec)?;
    let netns = netns
        .try_clone()
        .map_err(system_error("network namespace"))?;

    let dir = shared.task_dir(&launch.task);
    let memory = shared.memory_dir(&launch.task);
    let mut state = State::default();
    state.facts.is_fenced = true;
    let task = Arc::new(Task::new(dir, memory, launch, state));
    shared.insert(&task);

    // Run in a separate task, so that the container has a supervisor even if the caller gives up.
    let (sender, result) = oneshot::channel();
    let starter = Starter {
        shared: Arc::clone(shared),
        task: Arc::clone(&task),
        engine,
        launch: launch.clone(),
        container: launch.spec.container_spec.clone().unwrap_or_default(),
        netns: Arc::new(netns),
    };
    spawner.spawn("container starter", starter.run(sender).in_current_span());

    let stopped = engine_error(START)("the daemon is shutting down");
    let requested = result.await.map_err(|_| stopped)?;

    // What the supervisor finds counts for more than the answer to the request.
    task.until(|state| state.container.is_some() || state.is_over)
        .await;
    match (task.container(), task.exit(), requested) {
        (Some(container), _, _) => Ok(container.running_task()),
        (None, None, Err(error)) => {
            // The next daemon would take the record for an interrupted start, and wait for the engine.
            if !error.is_transient() {
                shared.remove(&task.id).await;
            }
            Err(error)
        }
        (None, _, _) => Err(engine_error(START)("the engine has lost it")),
    }
}

fn create_files(task: &Task, launch: &LaunchSpec) -> Result<(), RuntimeError> {
    let created = task
        .dir
        .remove()
        .and_then(|()| task.dir.create(launch))
        .and_then(|()| move_etc_files(task.dir.path()))
        .and_then(|()| MemoryLink::new(task.dir.path()).create(&task.memory, launch.files.len()));
    created.map_err(system_error("task directory"))?;

    // Docker creates missing mount sources, so a late start of a discarded container may have left a directory.
    task.memory.remove();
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
}

impl Starter {
    /// Creates the containers, requests the start exactly once, and leaves the rest to the supervisor.
    async fn run(self, caller: oneshot::Sender<Result<(), RuntimeError>>) {
        let shared = Arc::clone(&self.shared);
        let task = Arc::clone(&self.task);

        // Giving up is safe at any point, just as a crash is.
        let result = tokio::select! {
            biased;
            () = task.until(|state| state.facts.must_stop || state.facts.kill.is_some()) => {
                Err(engine_error(START)("the task was stopped"))
            }
            // This future is large, and would otherwise take up memory for as long as the container runs.
            result = Box::pin(self.start()) => result,
        };
        let _ = caller.send(result);

        if task.facts().is_fenced {
            supervisor::finish(&shared, &task, None).await;
        } else {
            supervisor::run(shared, task).await;
        }
    }

    async fn start(mut self) -> Result<(), RuntimeError> {
        self.save_files().await?;

        let _permit = self.shared.start_permits.acquire().await;
        let id = self.create().await?;

        self.task.note_fence_lifted();
        let answer = perform(&self.engine.client, &id, "start", ContainerState::has_run).await;
        answer.map_err(engine_error(START))
    }

    /// Writes the task's files, and records which engine runs it. This has to happen before any
    /// container is created, because recovery discards a directory without `launch.json`.
    async fn save_files(&mut self) -> Result<(), RuntimeError> {
        let data_dir = self.shared.config.data_dir.clone();
        let socket = self.engine.status.socket.clone();
        let task = Arc::clone(&self.task);
        let mut launch = take(&mut self.launch);
        let created = self.task.dir.access(move |_| {
            save_socket(&data_dir, &socket);
            create_files(&task, &launch)?;

            // The files can have megabytes, and the later steps copy the launch.
            for file in &mut launch.files {
                file.content = Vec::new();
            }
            Ok::<_, RuntimeError>(launch)
        });
        self.launch = created.await?;

        save_labels(&self.shared.config.data_dir, &self.engine.status.labels).await;
        Ok(())
    }

    /// Starts the pause container, and returns the id of the task's container.
    async fn create(&self) -> Result<String, RuntimeError> {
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
        pause::share_shim(&mut body, engine, &launch.task);

        if !launch.host_network {
            let netns = Arc::clone(&self.netns);
            let forwards = sysctls::forwards(&body.host_config);
            blocking(move || {
                sysctls::set_defaults(&netns);
                if forwards {
                    sysctls::enable_forwarding(&netns);
                }
            })
            .await;
        }

        // Under Docker, a container inherits the pause container's hostname, which defaults to the
        // task container's id. We therefore create the task's container first and refer to the
        // pause container by name. Podman needs the opposite order, but derives the default
        // hostname itself.
        let mut launch = launch.clone();
        if engine.is_podman() {
            pause::start(shared, engine, &launch, &self.netns, api_socket).await?;
        }
        body.host_config.network_mode = format!("container:{}", pause::name(&launch.task));
        let id = create_container(&engine.client, &self.task.name, &body)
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

        if !engine.is_podman() {
            pause::start(shared, engine, &launch, &self.netns, api_socket).await?;
        }
        Ok(id)
    }

    /// The bind mount sources where tasks expect to find the swarm's API: our own socket, and Docker's.
    async fn api_sources(&self) -> Vec<String> {
        let mounts = &self.container.mounts;
        let mut sources: Vec<String> = mounts
            .iter()
            .filter(|mount| mount.kind() == Some(MountKind::Bind))
            .map(|mount| mount.source.clone())
            .collect();
        let own = self.shared.config.api_socket.clone();
        let Some(own) = own.filter(|_| !sources.is_empty()) else {
            return Vec::new();
        };

        let engine = self.engine.client.socket.clone();
        let is_podman = self.engine.is_podman();
        let is_guarded = self.engine.status.has_authorization_plugins;
        blocking(move || {
            sources.retain(|source| {
                // The usual path has to work on every node, even one where something else listens there.
                let is_dockers =
                    is_default_socket(source) || is_engine_socket(source, &engine, is_podman);
                pause::is_api_socket(source, &own) || (is_dockers && !is_guarded)
            });
            sources
        })
        .await
    }
}

const START: &str = "start the container";
