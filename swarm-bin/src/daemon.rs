//! `swarm-bin daemon`: one node and its Engine API.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use swarm_client::daemon_address::DaemonAddress;
use swarm_client::system_error::{Context as _, SystemError};
use swarm_node::{Node, NodeConfig, StartError};
use tokio::signal::unix::{SignalKind, signal};

use crate::logging::LogArgs;

/// Runs a node and serves its Engine API
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Examples:
  swarm-bin daemon --data-dir /var/lib/swarm-bin
  swarm-bin daemon --host unix:///tmp/a.sock --data-dir /tmp/a --hostname a
  DOCKER_HOST=unix:///tmp/a.sock docker swarm init --advertise-addr eth0

The daemon listens on the unix socket of --host, by default /run/swarm-bin.sock. It ignores DOCKER_HOST.

SIGTERM ends the daemon. Its tasks and their network keep running; the next daemon with the same data directory takes
them over.")]
pub(crate) struct DaemonArgs {
    /// Directory for the node's identity, Raft log and tasks; one node per directory
    #[arg(long, value_name = "DIR", default_value = "/var/lib/swarm-bin")]
    data_dir: PathBuf,
    /// Name of the node in the swarm [default: the host name]
    #[arg(long, value_name = "NAME")]
    hostname: Option<String>,
    /// File that contains the daemon's process ID while it runs
    #[arg(long, value_name = "FILE")]
    pidfile: Option<PathBuf>,
    #[command(flatten)]
    log: LogArgs,
}

/// Why the daemon did not start, or failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DaemonError {
    #[error(
        "cannot listen on {host}: a daemon listens only on unix sockets; use --host unix:///path/to/socket"
    )]
    NotUnix { host: DaemonAddress },
    #[error(
        "a daemon creates networks and processes, so it needs root: run it with sudo\n\
         without root, `swarm-bin demo --keep` starts a whole swarm on this computer"
    )]
    NotRoot,
    #[error(
        "a daemon creates networks, so it needs the capabilities CAP_NET_ADMIN and CAP_SYS_ADMIN, which this process lacks\n\
         run it outside of the container, or start the container with --privileged"
    )]
    NoCapabilities,
    #[error("cannot listen on {path}: {source}; use another path with --host unix://PATH")]
    Listen { path: String, source: io::Error },
    #[error("cannot write {path}: {source}")]
    Pidfile { path: String, source: io::Error },
    #[error(
        "{0}; {stop}use another directory with --data-dir DIR",
        stop = if matches!(.0, StartError::DataDirInUse { .. }) { "stop that daemon, or " } else { "" }
    )]
    Start(#[from] StartError),
    #[error("{0}")]
    System(#[from] SystemError),
}

impl DaemonArgs {
    /// Runs until SIGTERM or SIGINT.
    ///
    /// # Errors
    ///
    /// The daemon did not start, or the API server failed.
    pub(crate) fn run(self, host: DaemonAddress) -> Result<(), DaemonError> {
        self.log.clone().init();

        let DaemonAddress::Unix(socket) = host else {
            return Err(DaemonError::NotUnix { host });
        };
        if !nix::unistd::geteuid().is_root() {
            return Err(DaemonError::NotRoot);
        }
        if !swarm_node::has_privileges() {
            return Err(DaemonError::NoCapabilities);
        }

        if let Err(error) = raise_file_limit() {
            tracing::warn!(%error, "cannot raise the limit of open files");
        }

        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(WORKER_THREADS)
            .max_blocking_threads(MAX_BLOCKING_THREADS)
            .thread_keep_alive(Duration::from_secs(1))
            .thread_name("swarm")
            .enable_all()
            .build()
            .context("start the asynchronous runtime")?;

        let result = runtime.block_on(self.run_node(&socket));
        runtime.shutdown_timeout(Duration::from_secs(1));
        result
    }

    async fn run_node(self, socket: &Path) -> Result<(), DaemonError> {
        // Before the node starts, so that a signal during the start also leads to a clean shutdown.
        let mut terminate = signal(SignalKind::terminate()).context("handle SIGTERM")?;
        let mut interrupt = signal(SignalKind::interrupt()).context("handle SIGINT")?;
        let shutdown = async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        };

        let mut config = NodeConfig::new(self.data_dir);
        if let Some(hostname) = self.hostname {
            config.hostname = hostname;
        }
        env!("CARGO_PKG_VERSION").clone_into(&mut config.version);
        let name = config.hostname.clone();
        let node = Node::start(config).await?;

        // The socket and the pidfile exist only while the node has the lock of its data directory.
        let result = serve(&node, socket, self.pidfile.as_deref(), shutdown).await;
        node.shutdown().await;
        tracing::info!(node = %name, "stopped; the tasks keep running");
        result
    }
}

/// Serves the Engine API until `shutdown` completes, then removes the socket and the pidfile.
async fn serve(
    node: &Node,
    socket: &Path,
    pidfile: Option<&Path>,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<(), DaemonError> {
    let listener = swarm_docker::listen(socket).map_err(|source| DaemonError::Listen {
        path: socket.display().to_string(),
        source,
    })?;
    let _socket = RemoveOnDrop(socket);
    let _pidfile = pidfile.map(write_pidfile).transpose()?;

    let name = &node.config().hostname;
    tracing::info!(node = %name, socket = %socket.display(), "serving the Engine API");
    swarm_docker::serve(node.clone(), listener, shutdown)
        .await
        .context("serve the Engine API")?;
    Ok(())
}

/// A file that exists while the daemon runs.
struct RemoveOnDrop<'a>(&'a Path);

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        let _ = fs::remove_file(self.0);
    }
}

fn write_pidfile(path: &Path) -> Result<RemoveOnDrop<'_>, DaemonError> {
    match fs::write(path, format!("{}\n", std::process::id())) {
        Ok(()) => Ok(RemoveOnDrop(path)),
        Err(source) => Err(DaemonError::Pidfile {
            path: path.display().to_string(),
            source,
        }),
    }
}

/// Each task and each relayed connection needs several files. Tasks get the usual limit again.
fn raise_file_limit() -> io::Result<()> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?)
}

/// Threads for protocols and the API, which are idle most of the time.
const WORKER_THREADS: usize = 2;
/// Threads for blocking calls, such as those to the kernel.
const MAX_BLOCKING_THREADS: usize = 16;
