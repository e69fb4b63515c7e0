//! `swarm-bin daemon`: one node and its Engine API.

use std::fs;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use swarm_client::connection_args::ConnectionArgs;
use swarm_client::system_error::{Context as _, SystemError};
use swarm_node::{
    ErrorKind, FastPath, Node, State,
    runtime::{EngineChoice, EngineConfig, EngineRuntime},
};
use tokio::signal::unix::{SignalKind, signal};

use crate::listeners::{ListenConfig, ListenError, RemoveOnDrop};
use crate::logging::LogArgs;
use crate::systemd::Systemd;
use crate::web::{WebArgs, WebError};

/// Runs a node and serves its Engine API
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Examples:
  swarm-bin daemon --data-dir /var/lib/swarm-bin
  swarm-bin daemon --host unix:///tmp/a.sock --data-dir /tmp/a --hostname a
  DOCKER_HOST=unix:///tmp/a.sock docker swarm init --advertise-addr eth0
  swarm-bin daemon -H tcp://0.0.0.0:2376 --tlsverify --tlscacert ca.pem --tlscert cert.pem --tlskey key.pem

The daemon listens on each --host, and on /run/swarm-bin.sock if none of them is a unix socket. It ignores DOCKER_HOST.
Access to the API amounts to root on this host, so tcp:// needs mutual TLS, except on a loopback address.

Images such as nginx need dockerd or `podman system service`, run by root. `--engine auto` uses the first that answers
at /run/docker.sock, /var/run/docker.sock or /run/podman/podman.sock, even if it starts later. Without an engine, only
the built-in images run: `hello`, and `host://` for host binaries.

SIGTERM stops only the daemon: its tasks and their network keep running, and the next daemon takes them over.
On SIGPWR, or when systemd shuts down the host, the daemon first drains its tasks and stops them.")]
pub(crate) struct DaemonArgs {
    /// Directory for the node's identity, Raft log and tasks; one node per directory
    #[arg(long, value_name = "DIR", default_value = "/var/lib/swarm-bin")]
    data_dir: PathBuf,
    /// Name of the node in the swarm [default: the host name]
    #[arg(long, value_name = "NAME")]
    hostname: Option<String>,
    /// Group whose members may use the unix sockets, which amounts to root access [default: the daemon's group]
    #[arg(short = 'G', long, value_name = "GROUP")]
    group: Option<String>,
    /// Container engine that runs images: the unix socket of Docker or Podman, `auto` or `none`
    #[arg(long, value_name = "SOCKET", default_value = "auto")]
    engine: EngineChoice,
    /// Forwards the traffic of tasks with eBPF, which saves CPU time. `auto` does so on Linux 6.6 and later if the network
    /// interface does not offload tunnels, as in most cloud VMs; `on` also elsewhere. `docker info` shows the outcome [default: auto]
    #[arg(long, value_name = "auto|on|off")]
    fast_path: Option<FastPath>,
    /// Serves Prometheus metrics on this address, such as 127.0.0.1:9323 or [::]:9323.
    /// Anyone who can reach it can read the names of nodes, services and networks [default: off]
    #[arg(long, value_name = "IP:PORT")]
    metrics: Option<SocketAddr>,
    /// Runs the built-in stand-in for `huyinghuan/helloworld` without trying to pull that image
    #[arg(long, hide = true)]
    prefer_stand_in: bool,
    /// File that contains the daemon's process ID while it runs
    #[arg(long, value_name = "FILE")]
    pidfile: Option<PathBuf>,
    #[command(flatten)]
    web: WebArgs,
    #[command(flatten)]
    log: LogArgs,
}

/// Why the daemon did not start, or failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DaemonError {
    #[error("{0:#}; please report this bug")]
    Node(swarm_node::Error),
    #[error("the Engine API has failed: {0}")]
    Api(#[source] io::Error),
    #[error(
        "a daemon creates networks and processes, so it needs root: run it with sudo\n\
         without root, `swarm-bin demo --keep` starts a whole swarm on this computer"
    )]
    NotRoot,
    #[error(transparent)]
    Privileges(io::Error),
    #[error("{0}")]
    Listen(#[from] ListenError),
    #[error("cannot write {path}: {source}")]
    Pidfile { path: String, source: io::Error },
    #[error("{0:#}{advice}", advice = start_advice(.0))]
    Start(swarm_node::Error),
    #[error("{0}")]
    System(#[from] SystemError),
    #[error("{0}")]
    Web(#[from] WebError),
}

/// What is being stopped.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Stop {
    /// Only this process. The next daemon takes over the tasks.
    Daemon,
    /// The whole host, and so the tasks as well.
    Host,
}

impl DaemonArgs {
    /// Runs until SIGTERM, SIGINT or SIGPWR.
    ///
    /// # Errors
    ///
    /// The daemon did not start.
    pub(crate) fn run(self, connection: &ConnectionArgs) -> Result<(), DaemonError> {
        self.log.clone().init();

        let listen = ListenConfig::new(connection, self.group.as_deref(), self.metrics)?;
        if !nix::unistd::geteuid().is_root() {
            return Err(DaemonError::NotRoot);
        }
        swarm_node::check_privileges().map_err(DaemonError::Privileges)?;

        if let Err(error) = raise_file_limit() {
            tracing::warn!(%error, "cannot raise the open-file limit");
        }

        overlay_linux::malloc::limit_arenas(MALLOC_ARENAS);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(WORKER_THREADS)
            .max_blocking_threads(MAX_BLOCKING_THREADS)
            // Outlast the interval of the periodic checks, so that they reuse their threads.
            .thread_keep_alive(Duration::from_secs(3))
            .thread_name("swarm")
            .enable_all()
            .build()
            .context("start the asynchronous runtime")?;

        // On the main thread, each connection would have to be handed to a worker and back.
        let node = runtime.spawn(async move { self.run_node(&listen).await });
        let result = runtime.block_on(node);
        let result = result.unwrap_or_else(|error| resume_unwind(error.into_panic()));
        runtime.shutdown_timeout(Duration::from_secs(1));
        result
    }

    async fn run_node(self, listen: &ListenConfig) -> Result<(), DaemonError> {
        // Install the handlers first, so that a signal during startup also leads to a clean exit.
        let systemd = Systemd::from_environment().context("open systemd's notification socket")?;
        let stop_request = stop_request(&systemd).context("install the signal handlers")?;

        let mut engine = EngineConfig::new(&self.data_dir);
        engine.engine = self.engine;
        engine.prefers_stand_in = self.prefer_stand_in;
        engine.api_socket = listen.first_socket().cloned();
        let runtime = Arc::new(EngineRuntime::connect(engine).await);

        let mut builder = Node::builder(self.data_dir)
            .version(env!("CARGO_PKG_VERSION"))
            .runtime(runtime.clone());
        if let Some(hostname) = self.hostname {
            builder = builder.hostname(hostname);
        }
        if let Some(setting) = self.fast_path {
            builder = builder.fast_path(setting);
        }

        let node = builder.start().await.map_err(DaemonError::Start)?;
        if let Err(error) = runtime.recover().await {
            tracing::warn!(%error, "the containers of the previous daemon are left as they are");
        }

        // The API stays up during an evacuation, because runtimes still need it to detach containers.
        let mut stop = Stop::Daemon;
        let shutdown = async {
            tokio::select! {
                requested = stop_request => stop = requested,
                // The node is unusable after a panic, so exit and let the service manager restart us.
                () = node.failed() => {}
            }
            if stop == Stop::Host {
                tracing::info!("the host is shutting down; draining and stopping its tasks");
                tokio::select! {
                    () = node.evacuate() => {}
                    never = systemd.extend_stop_timeout() => match never {},
                }
            }
        };

        // The socket and the pidfile must exist only while the node holds the lock on its data directory, so
        // `serve` removes them before the node shuts down.
        let result = serve(
            &node,
            &systemd,
            listen,
            self.web,
            self.pidfile.as_deref(),
            shutdown,
        )
        .await;

        node.shutdown().await;
        runtime.flush().await;

        let name = node.hostname();
        match stop {
            Stop::Daemon => tracing::info!(node = %name, "stopped; the tasks keep running"),
            Stop::Host => tracing::info!(node = %name, "stopped; the host can power off"),
        }
        if let State::Failed(failure) = node.status().state {
            return Err(DaemonError::Node(failure));
        }
        result
    }
}

/// Installs the signal handlers immediately, and returns a future that waits for the first signal.
fn stop_request(systemd: &Systemd) -> io::Result<impl Future<Output = Stop>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut power = signal(SignalKind::from_raw(nix::libc::SIGPWR))?;

    Ok(async move {
        let is_host_stopping = tokio::select! {
            biased;
            _ = power.recv() => true,
            _ = terminate.recv() => systemd.is_host_stopping().await,
            _ = interrupt.recv() => false,
        };
        if is_host_stopping {
            Stop::Host
        } else {
            Stop::Daemon
        }
    })
}

const fn start_advice(error: &swarm_node::Error) -> &'static str {
    if matches!(error.kind(), ErrorKind::FailedPrecondition) {
        ""
    } else if matches!(error.kind(), ErrorKind::DataDirInUse) {
        "; stop that daemon, or use another directory with --data-dir DIR"
    } else {
        "; use another directory with --data-dir DIR"
    }
}

/// Serves the Engine API until `shutdown` completes, then removes the socket and the pidfile.
async fn serve(
    node: &Node,
    systemd: &Systemd,
    listen: &ListenConfig,
    web: WebArgs,
    pidfile: Option<&Path>,
    shutdown: impl Future<Output = ()>,
) -> Result<(), DaemonError> {
    let web = web.bind(node).await?;
    let (listeners, _socket_files) = listen.open().await?;
    let _pidfile = pidfile.map(write_pidfile).transpose()?;

    // The web page needs no graceful shutdown, so it is simply dropped when the API has stopped.
    let page = async {
        match web {
            Some(web) => {
                web.serve(swarm_dashboard::web::api(node.clone()), pending())
                    .await
            }
            None => pending().await,
        }
    };
    tokio::select! {
        result = swarm_docker::serve_all(node.clone(), listeners, shutdown) => result.map_err(DaemonError::Api),
        () = page => Ok(()),
        never = systemd.report_health(node) => match never {},
    }
}

fn write_pidfile(path: &Path) -> Result<RemoveOnDrop, DaemonError> {
    match fs::write(path, format!("{}\n", std::process::id())) {
        Ok(()) => Ok(RemoveOnDrop(path.to_owned())),
        Err(source) => Err(DaemonError::Pidfile {
            path: path.display().to_string(),
            source,
        }),
    }
}

/// Every task and relayed connection needs several descriptors. Tasks start with the usual soft limit.
fn raise_file_limit() -> io::Result<()> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?)
}

/// Threads for protocols and the API, which are idle most of the time.
const WORKER_THREADS: usize = 2;
/// Threads for blocking calls, such as those to the kernel and the disk. Up to 16 tasks start at once,
/// and a hanging file system under their mounts must leave threads for Raft.
const MAX_BLOCKING_THREADS: usize = 32;
/// One heap for each worker thread. The blocking threads mostly wait for the kernel, so they can share those.
const MALLOC_ARENAS: u8 = 2;
