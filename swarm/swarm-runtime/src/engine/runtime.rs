//! The runtime that dispatches each task to either the engine or a [`ProcessRuntime`].

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::{BoxFuture, FutureExt};
use overlay_linux::{netns::NetNs, resolv_conf::DnsServer};
use swarm_io::{Alarm, TaskGroup, blocking};
use swarm_state::spec::BuiltInImage;
use tokio::{sync::OnceCell, time::timeout};
use tracing::Instrument;

use super::{
    config::EngineConfig,
    container_logs,
    create_request::mounts,
    discovery::{Engine, EngineChoice, FIRST_TIMEOUT},
    exec, image_hold,
    images::{self, ImageRequest, Images},
    monitor, name_probe, networks, options,
    own_mounts::EtcDir,
    recovery,
    shared::{Shared, lock, saved_socket},
    start, supervisor, sweep,
    task::Task,
    task_namespace,
};
use crate::{
    etc,
    launch::{LaunchSpec, NetworkDefinition},
    logs::{LogOptions, LogReader},
    name_defaults::NameDefaults,
    process::ProcessRuntime,
    status::EngineStatus,
    task_runtime::{
        AdoptedTask, ExecOutput, ImageHold, PreparedTask, RunningTask, RuntimeError, TaskExit,
        TaskNamespace, TaskRuntime, engine_error,
    },
};

/// Runs images with Docker or Podman, and built-in images through a [`ProcessRuntime`]. Without an
/// engine, it behaves exactly like that runtime.
///
/// ```no_run
/// use swarm_runtime::{EngineConfig, EngineRuntime, TaskRuntime};
///
/// # async fn example() {
/// let runtime = EngineRuntime::connect(EngineConfig::new("/var/lib/my-node")).await;
/// match runtime.engine() {
///     Some(engine) => println!("{} {}", engine.name, engine.version),
///     None => println!("only built-in images"),
/// }
/// # }
/// ```
///
/// Your application must call [`run_helper_process`](crate::run_helper_process). The engine must
/// run as root and be able to see your executable and `/run/swarm-tasks`. Dropping the runtime stops its
/// background tasks but leaves the containers running.
///
#[doc = include_str!("fields.md")]
#[derive(Debug)]
pub struct EngineRuntime {
    shared: Arc<Shared>,
    processes: ProcessRuntime,
    images: Images,
    /// The images needed by tasks that have been prepared but not yet started.
    prepared: Mutex<BTreeMap<String, Vec<String>>>,
    /// Set once the previous daemon's containers have been recovered. Until then, nothing is swept.
    recovery: OnceCell<()>,
    background: TaskGroup,
    alarm: Alarm,
}

/// Where a task runs.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Place {
    Process,
    Engine,
    /// In the engine if it can pull the image, otherwise as the built-in stand-in.
    EngineOrStandIn,
    /// In the engine if it already has an image of that name, otherwise as the built-in server.
    EngineOrBuiltIn,
}

impl EngineRuntime {
    /// Looks for the engine for up to a few seconds, then keeps monitoring it in the background, so
    /// an engine that starts later is picked up too. No containers are touched yet.
    pub async fn connect(config: EngineConfig) -> Self {
        let processes = ProcessRuntime::new(config.data_dir.join("tasks"));
        let images = Images::new(&config.data_dir);
        let shared = Arc::new(Shared::new(config));

        // The runtime is created before its node, whose span has the same directory.
        let span =
            tracing::error_span!(parent: None, "node", dir = %shared.config.data_dir.display());
        let alarm = Alarm::default();
        let background = TaskGroup::new(&alarm, span.clone());
        if shared.config.engine != EngineChoice::None {
            monitor::connect(&shared, FIRST_TIMEOUT)
                .instrument(span)
                .await;
            background.spawn_loop("engine monitor", monitor::run(Arc::clone(&shared)));
        }
        Self {
            shared,
            processes,
            images,
            prepared: Mutex::default(),
            recovery: OnceCell::new(),
            background,
            alarm,
        }
    }

    /// Takes over the previous daemon's containers and starts removing those that have no task.
    ///
    /// This happens automatically on first use. Call it explicitly once the data directory is
    /// locked, so that a node that is not in a swarm cleans up too.
    ///
    /// # Errors
    /// Fails without removing anything if it cannot tell which containers belong to tasks. The next
    /// call tries again.
    pub async fn recover(&self) -> Result<(), RuntimeError> {
        let recovered = self.recovery.get_or_try_init(|| async {
            let config = self.shared.config.clone();
            blocking(move || {
                if has_changed_engine(&config) {
                    sweep::remove_containers(&config.data_dir);
                }
            })
            .await;

            if self.shared.config.engine == EngineChoice::None {
                return Ok(());
            }
            recovery::recover(&self.shared, &self.background.spawner()).await
        });
        recovered.await.copied()
    }

    /// Waits up to 5 s for the engine to delete the containers of removed tasks. Call this before
    /// exiting, or they will remain until the next daemon starts.
    pub async fn flush(&self) {
        let _ = timeout(FLUSH_TIMEOUT, self.wait_for_removals()).await;
    }

    /// The container state after recovery. If recovery fails, the state is empty and
    /// [`TaskRuntime::adopt`] reports the error.
    async fn containers(&self) -> &Shared {
        let _ = self.recover().await;
        &self.shared
    }

    async fn container(&self, task: &str) -> Option<Arc<Task>> {
        self.containers().await.task(task)
    }

    fn place(&self, launch: &LaunchSpec) -> Place {
        let Some(engine) = self.shared.engine() else {
            return Place::Process;
        };

        match BuiltInImage::parse(&launch.image) {
            None => Place::Engine,
            Some(BuiltInImage::HelloWorld) if launch.spec.needs_engine() => Place::Engine,
            Some(BuiltInImage::Hello) if engine.works() => Place::EngineOrBuiltIn,
            Some(_) if self.shared.config.prefers_stand_in => Place::Process,
            Some(BuiltInImage::HelloWorld) if engine.works() => Place::EngineOrStandIn,
            Some(_) => Place::Process,
        }
    }

    async fn prepare_images(
        &self,
        launch: &LaunchSpec,
        progress: &(dyn Fn(String) + Sync),
        has_stand_in: bool,
    ) -> Result<PreparedTask, RuntimeError> {
        let engine = self.shared.require_engine().await?;
        if let Some(reason) = engine.status.incompatibility {
            return Err(RuntimeError::Unsupported { reason });
        }
        options::check_spec(&launch.spec)?;
        let requested = launch.spec.mounts();
        for mount in requested {
            mounts::check_support(&engine, mount)?;
        }

        // Ask before the pull, during which another task may create the same volumes.
        let mut new_volumes = mounts::missing_volumes(&engine, requested).await?;

        let images = options::images(launch);
        let mut prepared = PreparedTask::default();
        for image in &images {
            // The service's credentials must not reach the registry of another image.
            let is_own = *image == launch.image;
            let auth = if is_own {
                launch.registry_auth.as_ref()
            } else {
                None
            };
            let request = ImageRequest {
                client: &engine.client,
                is_podman: engine.is_podman(),
                image,
                auth,
                has_stand_in,
                progress,
            };
            let found = self.images.get(&request).await?;
            if is_own {
                new_volumes.extend(mounts::image_volumes(&found, requested));
                prepared.health_check = found.config.health_check;
            }
        }

        prepared.new_volumes = new_volumes;
        prepared.is_container = true;
        lock(&self.prepared).insert(launch.task.clone(), images);
        Ok(prepared)
    }

    /// An image that the engine lacks is not pulled, because anybody may own that name in a registry.
    async fn prepare_own_or_built_in(
        &self,
        launch: &LaunchSpec,
        progress: &(dyn Fn(String) + Sync),
    ) -> Result<PreparedTask, RuntimeError> {
        let engine = self.shared.require_engine().await?;
        if images::exists(&engine.client, &launch.image).await? {
            return self.prepare_images(launch, progress, false).await;
        }

        self.processes.check(launch)?;
        self.processes.prepare(launch, progress).await
    }
}

impl TaskRuntime for EngineRuntime {
    fn check(&self, launch: &LaunchSpec) -> Result<(), RuntimeError> {
        match self.place(launch) {
            Place::Engine => options::check_spec(&launch.spec),
            Place::Process | Place::EngineOrStandIn => self.processes.check(launch),
            // What is supported depends on the image, so `prepare` checks that.
            Place::EngineOrBuiltIn => Ok(()),
        }
    }

    fn prepare<'a>(
        &'a self,
        launch: &'a LaunchSpec,
        progress: &'a (dyn Fn(String) + Sync),
    ) -> BoxFuture<'a, Result<PreparedTask, RuntimeError>> {
        match self.place(launch) {
            Place::Process => self.processes.prepare(launch, progress),
            Place::Engine => self.prepare_images(launch, progress, false).boxed(),
            Place::EngineOrStandIn => async move {
                match self.prepare_images(launch, progress, true).await {
                    Err(error) if !error.is_transient() => {}
                    result => return result,
                }

                let mut prepared = self.processes.prepare(launch, progress).await?;
                prepared.note = Some(STAND_IN_NOTE.to_owned());
                Ok(prepared)
            }
            .boxed(),
            Place::EngineOrBuiltIn => self.prepare_own_or_built_in(launch, progress).boxed(),
        }
    }

    fn hold_images<'a>(
        &'a self,
        launch: &'a LaunchSpec,
    ) -> BoxFuture<'a, Result<ImageHold, RuntimeError>> {
        async move {
            let Some(images) = lock(&self.prepared).get(&launch.task).cloned() else {
                return Ok(ImageHold::default());
            };

            self.recover().await?;
            let client = self.shared.require_engine().await?.client;
            let mut containers = Vec::new();
            for image in &images {
                let held = image_hold::hold(&self.shared, &client, image).await;
                containers.push(held.map_err(engine_error("create the container"))?);
            }
            Ok(ImageHold::new(containers))
        }
        .boxed()
    }

    fn create_namespace<'a>(
        &'a self,
        launch: &'a LaunchSpec,
    ) -> BoxFuture<'a, Result<TaskNamespace, RuntimeError>> {
        async move {
            self.recover().await?;
            task_namespace::create(&self.shared, launch).await
        }
        .boxed()
    }

    fn create_network<'a>(
        &'a self,
        network: &'a NetworkDefinition,
    ) -> BoxFuture<'a, Result<(), RuntimeError>> {
        async move {
            let engine = self.shared.require_engine().await?;
            let _one_at_a_time = self.shared.networks.lock().await;
            networks::create(&self.shared, &engine.client, network).await
        }
        .boxed()
    }

    fn retain_networks<'a>(&'a self, ids: &'a [String]) -> BoxFuture<'a, Result<(), RuntimeError>> {
        async move {
            let Some(engine) = self.shared.engine() else {
                return Ok(());
            };

            self.recover().await?;
            let removed = networks::retain(&self.shared, &engine.client, ids).await;
            removed.map_err(engine_error("remove a network"))
        }
        .boxed()
    }

    fn start<'a>(
        &'a self,
        launch: &'a LaunchSpec,
        netns: &'a NetNs,
    ) -> BoxFuture<'a, Result<RunningTask, RuntimeError>> {
        let is_prepared = lock(&self.prepared).remove(&launch.task).is_some();

        // For an image with a built-in alternative, `prepare` has already decided: only the real one
        // leaves an entry in `prepared`.
        if is_prepared || self.place(launch) == Place::Engine {
            async move {
                self.recover().await?;
                start::start(&self.shared, &self.background.spawner(), launch, netns).await
            }
            .boxed()
        } else {
            self.processes.start(launch, netns)
        }
    }

    fn wait<'a>(&'a self, task: &'a str) -> BoxFuture<'a, TaskExit> {
        async move {
            match self.container(task).await {
                Some(task) => task.wait().await,
                None => self.processes.wait(task).await,
            }
        }
        .boxed()
    }

    fn wait_for_start<'a>(&'a self, task: &'a str) -> BoxFuture<'a, Option<RunningTask>> {
        async move {
            let task = self.container(task).await?;
            let mut running = None;
            task.until(|state| {
                running = state.running_task();
                running.is_some() || state.is_over
            })
            .await;
            running
        }
        .boxed()
    }

    fn wait_for_process<'a>(&'a self, task: &'a str) -> BoxFuture<'a, ()> {
        async move {
            match self.container(task).await {
                Some(task) => task.until(|state| state.facts.has_process_ended).await,
                None => self.processes.wait_for_process(task).await,
            }
        }
        .boxed()
    }

    fn wait_for_removals(&self) -> BoxFuture<'_, ()> {
        async move {
            if self.shared.engine().is_some_and(|engine| engine.works())
                && self.recovery.initialized()
                && let Err(error) = sweep::wait_for(&self.shared, |_| true).await
            {
                tracing::warn!(%error, "containers of removed tasks remain for now");
            }
        }
        .boxed()
    }

    fn stop<'a>(
        &'a self,
        task: &'a str,
        signal: &'a str,
        grace: Duration,
    ) -> BoxFuture<'a, TaskExit> {
        async move {
            match self.container(task).await {
                Some(task) => supervisor::stop(&task, signal, grace).await,
                None => self.processes.stop(task, signal, grace).await,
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
            let Some(task) = self.container(task).await else {
                return self.processes.exec(task, command, timeout).await;
            };

            let client = self.shared.require_engine().await?.client;
            let output = exec::exec(&client, &task, command, timeout).await;
            output.map_err(engine_error("run the health check"))
        }
        .boxed()
    }

    fn set_dns_servers<'a>(
        &'a self,
        task: &'a str,
        servers: Vec<DnsServer>,
    ) -> BoxFuture<'a, io::Result<()>> {
        async move {
            let Some(container) = self.container(task).await else {
                return self.processes.set_dns_servers(task, servers).await;
            };

            let dir = EtcDir::new(container.dir.path()).path();
            blocking(move || etc::set_dns_servers(&dir, &servers)).await
        }
        .boxed()
    }

    fn past_exit<'a>(&'a self, task: &'a str) -> BoxFuture<'a, Option<TaskExit>> {
        async move {
            match self.container(task).await {
                Some(task) => task.exit(),
                None => self.processes.past_exit(task).await,
            }
        }
        .boxed()
    }

    fn remove<'a>(&'a self, task: &'a str) -> BoxFuture<'a, ()> {
        async move {
            lock(&self.prepared).remove(task);
            self.containers().await.remove(task).await;
            self.processes.remove(task).await;
        }
        .boxed()
    }

    fn adopt(&self) -> BoxFuture<'_, Result<Vec<AdoptedTask>, RuntimeError>> {
        async move {
            self.recover().await?;

            let mut adopted = self.processes.adopt().await?;
            for task in self.shared.tasks() {
                adopted.extend(recovery::adopt(&task).await?);
            }
            Ok(adopted)
        }
        .boxed()
    }

    fn ended(&self) -> BoxFuture<'_, Vec<String>> {
        async move {
            let mut containers = self.containers().await.tasks();
            containers.retain(|task| task.is_over());
            let containers = blocking(move || {
                containers.sort_by_cached_key(|task| task.dir.ended_at());
                containers
            });

            let mut ended = self.processes.ended().await;
            ended.extend(containers.await.iter().map(|task| task.id.clone()));
            ended
        }
        .boxed()
    }

    fn failed(&self) -> BoxFuture<'_, String> {
        async move { self.alarm.raised().await.to_string() }.boxed()
    }

    fn engine(&self) -> Option<EngineStatus> {
        self.shared.engine().map(|engine| engine.status)
    }

    fn engine_changed<'a>(&'a self, known: Option<&'a EngineStatus>) -> BoxFuture<'a, ()> {
        async move {
            let mut engines = self.shared.engine.subscribe();
            let changed =
                engines.wait_until(|now| now.as_ref().map(|engine| &engine.status) != known);
            changed.await;
        }
        .boxed()
    }

    fn name_defaults(&self) -> BoxFuture<'_, Result<NameDefaults, RuntimeError>> {
        async move {
            // Recover first, because a concurrent recovery would delete the probe's directory.
            self.recover().await?;
            let engine = self.shared.require_engine().await?;
            name_probe::name_defaults(&self.shared, &engine).await
        }
        .boxed()
    }

    fn unused_images(&self) -> BoxFuture<'_, Vec<String>> {
        async move {
            let pulled = self.images.pulled().await;
            let tasks = self.containers().await.tasks();

            let mut used: Vec<String> = lock(&self.prepared).values().flatten().cloned().collect();
            for task in tasks {
                used.extend(task.images.iter().cloned());
            }
            pulled
                .into_iter()
                .filter(|image| !used.contains(image))
                .collect()
        }
        .boxed()
    }

    fn remove_image<'a>(&'a self, image: &'a str) -> BoxFuture<'a, ()> {
        async move {
            if let Some(engine) = self.shared.engine().filter(Engine::works)
                && let Err(error) = self.images.remove(&engine.client, image).await
            {
                tracing::debug!(image, %error, "cannot remove an unused image");
            }
        }
        .boxed()
    }

    fn logs<'a>(
        &'a self,
        task: &'a str,
        options: LogOptions,
    ) -> BoxFuture<'a, io::Result<LogReader>> {
        async move {
            let Some(task) = self.container(task).await else {
                return self.processes.logs(task, options).await;
            };

            let container = task.container().ok_or(io::ErrorKind::NotFound)?;
            let engine = self.shared.engine().ok_or(io::ErrorKind::NotConnected)?;
            Ok(container_logs::read(engine.client, container, options))
        }
        .boxed()
    }
}

/// Whether the configured engine differs from the one that holds the node's containers. Blocks.
fn has_changed_engine(config: &EngineConfig) -> bool {
    let Some(saved) = saved_socket(&config.data_dir) else {
        return false;
    };

    match &config.engine {
        EngineChoice::Auto => false,
        EngineChoice::None => true,
        EngineChoice::Socket(socket) => {
            *socket != saved && socket.canonicalize().ok() != saved.canonicalize().ok()
        }
    }
}

const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
const STAND_IN_NOTE: &str = "the image cannot be pulled, so the built-in stand-in runs";
