//! The daemon's side of a task's pause container. The code that runs inside it is in
//! [`pause_process`](super::pause_process).
//!
//! Docker cannot start a container in an arbitrary network namespace, only in that of another
//! container, so a pause container enters the task's namespace first. We pass the namespace as a
//! descriptor over a socket, because the daemon's PIDs and mounts may not be visible to the engine.

use std::{
    env, fs, io,
    os::unix::{fs::MetadataExt, net::UnixStream as BlockingStream},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use overlay_linux::netns::NetNs;
use swarm_api::{ContainerConfig, HostConfig, Image, LogConfig};
use swarm_io::{
    blocking,
    engine::{ApiVersion, Client, EngineError},
    socket_paths::{cleaned, socket_id},
};
use swarm_state::spec::{BindOptions, Mount};
use tokio::{
    io::AsyncReadExt,
    net::{UnixListener, UnixStream},
};

use super::{
    discovery::Engine,
    memory_dir::MemoryDir,
    pause_process::{self as process, ApiRelay, FileOwner, Instructions},
    shared::{ROLE_LABEL, Shared},
    slow_requests::{create_container, perform},
    task::Process,
};
use crate::{
    launch::LaunchSpec,
    process::system_error,
    task_runtime::{RuntimeError, engine_error},
};

/// Creates and starts a task's pause container. If `api_socket` is given, the container proxies to
/// it from a socket in the task's [`MemoryDir`].
pub(super) async fn start(
    shared: &Arc<Shared>,
    engine: &Engine,
    launch: &LaunchSpec,
    netns: &NetNs,
    api_socket: Option<&Path>,
) -> Result<(), RuntimeError> {
    let mut body = create_request(shared, engine, launch, api_socket)
        .await
        .map_err(system_error("files for the pause container"))?;
    share_shim(&mut body, engine, &launch.task);

    let created = create(shared, &engine.client, &launch.task, body).await;
    let id = created.map_err(engine_error("create the pause container"))?;

    let memory = shared.memory_dir(&launch.task);
    run(&engine.client, &memory, &id, netns).await
}

/// Starts an existing pause container.
pub(super) async fn run(
    client: &Client,
    memory: &MemoryDir,
    id: &str,
    netns: &NetNs,
) -> Result<(), RuntimeError> {
    // Listen before starting the container, whose process connects as soon as it runs.
    let path = memory.path().join(process::HANDOVER_SOCKET);
    let listener =
        UnixListener::bind(path).map_err(system_error("socket for the pause container"))?;

    let started = perform(client, id, "start", |state| state.running).await;
    started.map_err(engine_error("start the pause container"))?;

    tokio::select! {
        biased;
        result = hand_over(&listener, netns) => result.map_err(system_error("pause container")),
        error = failure(client, id) => Err(error),
    }
}

/// Lets containerd serve all containers of a task with one shim, as it does a Kubernetes pod. A shim takes 4 MB.
pub(super) fn share_shim(body: &mut ContainerConfig, engine: &Engine, task: &str) {
    if !engine.is_podman() && engine.supports(ANNOTATIONS_SINCE) {
        let annotations = &mut body.host_config.annotations;
        annotations.insert(SHIM_GROUP.to_owned(), task.to_owned());
    }
}

pub(super) fn name(task: &str) -> String {
    format!("swarm-pause.{task}")
}

/// The name of the container that is in a task's bridge, macvlan and ipvlan networks in its place.
#[must_use]
pub fn network_holder_name(task: &str) -> String {
    name(&network_holder_key(task))
}

/// Stands in for a task id in that container's name and files.
pub(super) fn network_holder_key(task: &str) -> String {
    format!("net.{task}")
}

/// Whether a task's pause container is running. Returns `true` if that cannot be determined.
pub(super) async fn runs(memory: &MemoryDir) -> bool {
    let memory = memory.clone();
    !matches!(blocking(move || connect(&memory)).await, Ok(None))
}

/// Retrieves the task's network namespace from its pause container, or `None` if the container has
/// stopped.
pub(super) async fn netns(memory: &MemoryDir) -> io::Result<Option<NetNs>> {
    let memory = memory.clone();
    blocking(move || {
        let Some(stream) = connect(&memory)? else {
            return Ok(None);
        };
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        process::receive_netns(&stream).map(Some)
    })
    .await
}

/// Finds the process of a task, if the engine's PIDs are valid in our PID namespace.
pub(super) async fn find_process(memory: &MemoryDir, pid: u32) -> Option<Process> {
    let netns = netns(memory).await.ok()??;

    // The PID of a peer that we cannot see reads as 0.
    let socket = UnixStream::connect(memory.path().join(process::NETNS_SOCKET)).await;
    if socket.ok()?.peer_cred().ok()?.pid()? == 0 {
        return None;
    }
    Process::find_in(&netns, pid)
}

/// Connects to the pause container. `None` means that it has stopped, whereas an error is inconclusive.
fn connect(memory: &MemoryDir) -> io::Result<Option<BlockingStream>> {
    if !memory.is_trusted() {
        return Ok(None);
    }

    let stopped = [io::ErrorKind::NotFound, io::ErrorKind::ConnectionRefused];
    match BlockingStream::connect(memory.path().join(process::NETNS_SOCKET)) {
        Err(error) if stopped.contains(&error.kind()) => Ok(None),
        result => result.map(Some),
    }
}

/// Sends the namespace and waits for the pause process to report.
async fn hand_over(listener: &UnixListener, netns: &NetNs) -> io::Result<()> {
    let (mut stream, _) = listener.accept().await?;
    process::send_netns(&stream, netns)?;

    let mut report = String::new();
    (&mut stream).take(1024).read_to_string(&mut report).await?;
    if report != process::READY {
        return Err(io::Error::other(format!("not ready: {report}")));
    }
    Ok(())
}

/// Resolves with the reason if the pause container exits or takes too long.
async fn failure(client: &Client, id: &str) -> RuntimeError {
    // The handover usually finishes during this delay, which saves the request.
    tokio::time::sleep(USUAL_HANDOVER_TIME).await;

    let what = "start the pause container";
    match client.post(&format!("/containers/{id}/wait")).send().await {
        Ok(answer) => engine_error(what)(format!(
            "it exited: {}",
            String::from_utf8_lossy(&answer).trim()
        )),
        Err(error) => engine_error(what)(error),
    }
}

/// Creates the pause container from `body`, which has no image yet.
pub(super) async fn create(
    shared: &Shared,
    client: &Client,
    task: &str,
    mut body: ContainerConfig,
) -> Result<String, EngineError> {
    // Whenever Docker lists a container whose image was given by name, it loads that image to see whether the name
    // still means the same. That is most of what a list costs, so we give the ID.
    body.image = image_id(shared, client).await?;
    let name = name(task);
    match create_container(client, &name, &body).await {
        // The image has been pruned in between.
        Err(error) if error.is_not_found() => body.image = image_id(shared, client).await?,
        result => return result,
    }
    create_container(client, &name, &body).await
}

/// Imports the image if necessary, since `docker image prune` can remove it at any time.
async fn image_id(shared: &Shared, client: &Client) -> Result<String, EngineError> {
    // Tasks that start together would all find the image missing.
    let _one_at_a_time = shared.pause_image.lock().await;
    let inspect = client.get(&format!("/images/{IMAGE}/json"));
    if let Some(image) = inspect.clone().find::<Image>().await? {
        return Ok(image.id);
    }

    client
        .post("/images/create")
        .query("fromSrc", "-")
        .query("repo", IMAGE)
        .body("application/x-tar", EMPTY_ARCHIVE.into())
        .send()
        .await?;
    Ok(inspect.parse::<Image>().await?.id)
}

pub(super) async fn create_request(
    shared: &Arc<Shared>,
    engine: &Engine,
    launch: &LaunchSpec,
    api_socket: Option<&Path>,
) -> io::Result<ContainerConfig> {
    let shared = Arc::clone(shared);
    let engine = engine.clone();
    let launch = launch.clone();
    let api_socket = api_socket.map(Path::to_owned);
    blocking(move || request_body(&shared, &engine, &launch, api_socket.as_deref())).await
}

/// The request for a pause container that only [probes](super::name_probe) the engine.
pub(super) async fn probe_request(
    shared: &Arc<Shared>,
    engine: &Engine,
    key: &str,
) -> io::Result<ContainerConfig> {
    let launch = LaunchSpec {
        task: key.to_owned(),
        ..LaunchSpec::default()
    };
    let instructions = Instructions {
        is_probe: true,
        ..Instructions::default()
    };

    let mut body = create_request(shared, engine, &launch, None).await?;
    body.entrypoint = entrypoint(&instructions)?;

    // Opt out of `userns-remap`. Tasks cannot run under it, but `docker network connect` still
    // needs the probe.
    if !engine.is_podman() {
        body.host_config.userns_mode = "host".to_owned();
    }
    Ok(body)
}

/// Whether a mount's `source` leads to the daemon's own socket, however it is spelled. Blocks.
pub(super) fn is_api_socket(source: &str, socket: &Path) -> bool {
    socket_id(&cleaned(source)).is_some_and(|id| socket_id(socket) == Some(id))
}

/// Builds the pause container's create request. Blocks, because it inspects the host's files.
fn request_body(
    shared: &Shared,
    engine: &Engine,
    launch: &LaunchSpec,
    api_socket: Option<&Path>,
) -> io::Result<ContainerConfig> {
    let memory = shared.memory_dir(&launch.task);
    let mut mounts = vec![
        bind(&own_executable()?, PROGRAM),
        Mount::bind(&memory.path().to_string_lossy(), process::DIR, false),
    ];

    // The image is empty, so our executable needs the host's shared libraries.
    for dir in LIBRARY_DIRS {
        if Path::new(dir).exists() {
            mounts.push(bind(Path::new(dir), dir));
        }
    }

    let mut instructions = Instructions::default();
    for (index, file) in launch.files.iter().enumerate() {
        instructions.owners.push(FileOwner {
            name: MemoryDir::file_name(index),
            uid: file.uid,
            gid: file.gid,
        });
    }

    // Mount the directory rather than the socket, which is recreated whenever the daemon restarts.
    if let Some(socket) = api_socket {
        let socket = std::path::absolute(socket)?;
        let mut bind_options = BindOptions::default();
        bind_options.non_recursive = true;
        let mut mount = bind(socket.parent().unwrap_or(&socket), API_DIR);
        mount.bind_options = Some(bind_options);
        mounts.push(mount);

        // The relay admits the same group as the socket that the task has asked for.
        let mut requested = launch
            .spec
            .container_spec
            .iter()
            .flat_map(|container| &container.mounts);
        let original = if requested.any(|mount| is_api_socket(&mount.source, &socket)) {
            &socket
        } else {
            &engine.status.socket
        };
        instructions.api = Some(ApiRelay {
            target: Path::new(API_DIR).join(socket.file_name().unwrap_or_default()),
            gid: fs::metadata(original)?.gid(),
        });
    }

    let mut labels = shared.labels(&launch.task);
    labels.insert(ROLE_LABEL.to_owned(), "pause".to_owned());

    // Under Docker, the task inherits this container's hostname. `host` is the cheapest network
    // mode in which `docker stats` still works for the task.
    Ok(ContainerConfig {
        hostname: launch.hostname.clone(),
        entrypoint: entrypoint(&instructions)?,
        labels,
        stop_signal: "SIGKILL".to_owned(),
        host_config: HostConfig {
            network_mode: "host".to_owned(),
            init: Some(false),
            cap_drop: vec!["ALL".to_owned()],
            cap_add: ["SYS_ADMIN", "CHOWN", "DAC_OVERRIDE"]
                .map(str::to_owned)
                .into(),
            security_opt: vec!["label=disable".to_owned()],
            log_config: LogConfig {
                driver: "none".to_owned(),
                ..LogConfig::default()
            },
            mounts,
            ..HostConfig::default()
        },
        ..ContainerConfig::default()
    })
}

/// The request for a pause container that stays in the namespace that the engine creates for it.
pub(super) async fn holder_request(
    shared: &Arc<Shared>,
    engine: &Engine,
    launch: &LaunchSpec,
) -> io::Result<ContainerConfig> {
    let mut body = create_request(shared, engine, launch, None).await?;
    body.entrypoint = entrypoint(&Instructions {
        keeps_netns: true,
        ..Instructions::default()
    })?;
    Ok(body)
}

fn entrypoint(instructions: &Instructions) -> io::Result<Vec<String>> {
    Ok(vec![
        PROGRAM.to_owned(),
        process::COMMAND.to_owned(),
        serde_json::to_string(instructions)?,
    ])
}

fn bind(source: &Path, target: &str) -> Mount {
    Mount::bind(&source.to_string_lossy(), target, true)
}

/// The path of our executable. If an upgrade has replaced it, this refers to the new file.
fn own_executable() -> io::Result<PathBuf> {
    let path = env::current_exe()?;
    let replaced = path
        .to_str()
        .and_then(|path| path.strip_suffix(" (deleted)"));
    Ok(replaced.map_or(path.clone(), PathBuf::from))
}

/// An empty image. Naming a registry keeps Docker and Podman from qualifying the name differently.
const IMAGE: &str = "localhost/swarm-pause";
const EMPTY_ARCHIVE: [u8; 1024] = [0; 1024];

/// The annotation by which containerd's default shim groups containers.
const SHIM_GROUP: &str = "io.containerd.runc.v2.group";
/// Docker 24.
const ANNOTATIONS_SINCE: ApiVersion = ApiVersion(43);

const PROGRAM: &str = "/swarm-pause";
const API_DIR: &str = "/.api";
/// Where the dynamic linker and C library may be.
const LIBRARY_DIRS: [&str; 5] = ["/lib", "/lib64", "/usr/lib", "/usr/lib64", "/nix/store"];

/// A pause process that has exited is noticed at once, so this only limits the wait for a slow one.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const USUAL_HANDOVER_TIME: Duration = Duration::from_secs(1);
