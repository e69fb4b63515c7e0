//! The state that the parts of the runtime share.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, OnceLock, atomic::AtomicU64},
    time::Duration,
};

use swarm_io::Publisher;
use tokio::{
    sync::{Notify, Semaphore},
    time::timeout,
};

use super::{
    config::EngineConfig,
    discovery::{Engine, EngineChoice},
    memory_dir::MemoryDir,
    task::Task,
};
pub(super) use crate::process::lock;
use crate::{
    name_defaults::NameDefaults,
    task_dir::TaskDir,
    task_runtime::{RuntimeError, engine_error},
};

/// The container label that holds the node's data directory, since several nodes can share an engine.
pub(super) const NODE_LABEL: &str = "com.docker.swarm.overlay.node";
/// The container label that holds the task id.
pub(super) const TASK_LABEL: &str = "com.docker.swarm.overlay.task";
/// The label that pause containers have, with the value `pause`.
pub(super) const ROLE_LABEL: &str = "com.docker.swarm.overlay.role";

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) config: EngineConfig,
    pub(super) engine: Publisher<Option<Engine>>,
    pub(super) sweep_requests: Notify,
    /// Notified when the sweeper has cleaned up after a task.
    pub(super) swept: Notify,
    /// Limits the number of concurrent starts.
    pub(super) start_permits: Semaphore,
    /// Held while the pause image is being created.
    pub(super) pause_image: tokio::sync::Mutex<()>,
    /// Locked while a container [probes](super::name_probe) the engine's DNS settings.
    pub(super) names: tokio::sync::Mutex<Option<CachedNames>>,
    /// Incremented whenever the engine's settings may have changed.
    pub(super) settings_generation: AtomicU64,
    /// Held while [networks](super::networks) are being created, joined or removed.
    pub(super) networks: tokio::sync::Mutex<()>,
    /// What a sweep must spare although it has no [`Task`]: [temporary](super::temporary) containers, and new
    /// [namespaces](super::task_namespace).
    pub(super) starting: Mutex<BTreeSet<String>>,
    /// Every task that has been started and not yet removed.
    tasks: Mutex<BTreeMap<String, Arc<Task>>>,
    /// The value of [`NODE_LABEL`], once the data directory exists.
    node: OnceLock<String>,
}

/// The result of a probe, and the [`Shared::settings_generation`] for which it is valid.
#[derive(Debug)]
pub(super) struct CachedNames {
    pub(super) generation: u64,
    pub(super) settings: NameDefaults,
}

impl Shared {
    pub(super) fn new(config: EngineConfig) -> Self {
        Self {
            config,
            engine: Publisher::new(None),
            sweep_requests: Notify::new(),
            swept: Notify::new(),
            start_permits: Semaphore::new(MAX_CONCURRENT_STARTS),
            pause_image: tokio::sync::Mutex::default(),
            names: tokio::sync::Mutex::default(),
            settings_generation: AtomicU64::new(0),
            networks: tokio::sync::Mutex::default(),
            starting: Mutex::default(),
            tasks: Mutex::default(),
            node: OnceLock::new(),
        }
    }

    /// The engine to look for. With `Auto`, a node sticks to its previous engine as long as it has
    /// containers there. Blocks.
    pub(super) fn choice(&self) -> EngineChoice {
        // If the directory is unreadable, assume that there are containers. Switching engines would abandon them.
        let has_containers = match fs::read_dir(self.root()) {
            Ok(mut dir) => dir.next().is_some(),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        };
        match saved_socket(&self.config.data_dir) {
            Some(socket) if has_containers && self.config.engine == EngineChoice::Auto => {
                EngineChoice::Socket(socket)
            }
            Some(_) | None => self.config.engine.clone(),
        }
    }

    pub(super) fn engine(&self) -> Option<Engine> {
        self.engine.get()
    }

    /// Waits until the engine works.
    pub(super) async fn working_engine(&self) -> Engine {
        let mut changes = self.engine.subscribe();
        loop {
            let engine = changes.latest();
            if let Some(engine) = engine.filter(Engine::works) {
                return engine;
            }
            changes.changed().await;
        }
    }

    /// Like [`working_engine`](Self::working_engine), but waits only long enough to ride out an
    /// engine restart.
    pub(super) async fn require_engine(&self) -> Result<Engine, RuntimeError> {
        if let Ok(engine) = timeout(RESTART_TIME, self.working_engine()).await {
            return Ok(engine);
        }

        let failure = self
            .engine()
            .and_then(|engine| engine.status.failure)
            .unwrap_or_else(|| "this node has none".to_owned());
        Err(engine_error("use the container engine")(failure))
    }

    pub(super) fn request_sweep(&self) {
        self.sweep_requests.notify_one();
    }

    /// The value of [`NODE_LABEL`]. Only the first call after the data directory has been created
    /// touches the disk, and that one comes from a blocking thread.
    pub(super) fn node(&self) -> String {
        if let Some(node) = self.node.get() {
            return node.clone();
        }

        match self.config.data_dir.canonicalize() {
            Ok(path) => self.node.get_or_init(|| path.display().to_string()).clone(),
            Err(_) => self.config.data_dir.display().to_string(),
        }
    }

    /// The directory with a subdirectory for each task.
    pub(super) fn root(&self) -> PathBuf {
        Path::new(&self.node()).join(ROOT_DIR)
    }

    pub(super) fn task_dir(&self, task: &str) -> TaskDir {
        TaskDir::new(self.root().join(task))
    }

    pub(super) fn memory_dir(&self, task: &str) -> MemoryDir {
        MemoryDir::new(&self.node(), task)
    }

    /// The labels that identify a container as belonging to this node.
    pub(super) fn labels(&self, task: &str) -> BTreeMap<String, String> {
        BTreeMap::from([
            (NODE_LABEL.to_owned(), self.node()),
            (TASK_LABEL.to_owned(), task.to_owned()),
        ])
    }

    pub(super) fn task(&self, id: &str) -> Option<Arc<Task>> {
        lock(&self.tasks).get(id).cloned()
    }

    pub(super) fn tasks(&self) -> Vec<Arc<Task>> {
        lock(&self.tasks).values().cloned().collect()
    }

    pub(super) fn insert(&self, task: &Arc<Task>) {
        lock(&self.tasks).insert(task.id.clone(), Arc::clone(task));
        lock(&self.starting).remove(&task.id);
    }

    /// Deletes the files of a task. The next sweep removes its containers.
    pub(super) async fn remove(&self, id: &str) {
        if lock(&self.starting).remove(id) {
            self.request_sweep();
        }
        let Some(task) = lock(&self.tasks).remove(id) else {
            return;
        };

        task.abandon();
        let memory = task.memory.clone();
        let removed = task.dir.access(move |dir| {
            memory.remove();
            dir.remove()
        });
        if let Err(error) = removed.await {
            tracing::warn!(task = id, %error, "cannot delete the files of a task");
        }
        self.request_sweep();
    }
}

/// The socket of the engine in which the node last created a container.
pub(super) fn saved_socket(data_dir: &Path) -> Option<PathBuf> {
    fs::read_link(data_dir.join(SOCKET_LINK)).ok()
}

pub(super) fn save_socket(data_dir: &Path, socket: &Path) {
    // Several tasks start at once, and one must not delete the link that another has just created.
    static SAVING: Mutex<()> = Mutex::new(());
    let _one_at_a_time = lock(&SAVING);

    if saved_socket(data_dir).as_deref() != Some(socket) {
        let link = data_dir.join(SOCKET_LINK);
        let _ = fs::remove_file(&link); // if it stays, `symlink` fails
        if let Err(error) = std::os::unix::fs::symlink(socket, link) {
            tracing::warn!(%error, "cannot record the engine's socket");
        }
    }
}

pub(super) const ROOT_DIR: &str = "containers";
const SOCKET_LINK: &str = "engine";

/// Any more would just queue inside the engine and use up their timeouts there.
const MAX_CONCURRENT_STARTS: usize = 16;
const RESTART_TIME: Duration = Duration::from_secs(30);
