//! `swarm-bin demo-supervisor`: the first process of the demo's namespaces. It runs the cluster and
//! the scenario.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use swarm_client::out;
use swarm_client::system_error::Context as _;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use crate::cluster::{Cluster, log_tail};
use crate::controller::Controller;
use crate::error::DemoError;
use crate::forwarder::{Demo, Forwarder};
use crate::processes::Processes;
use crate::sandbox;
use crate::scenario::Scenario;
use crate::topology::DemoNode;
use crate::web::WebPort;

/// Runs the demo in its own PID namespace (internal)
///
/// Exits when standard input is closed. Prints one JSON object to standard output.
#[derive(Clone, Debug, clap::Args)]
pub struct SupervisorArgs {
    /// Directory for the files of the nodes
    #[arg(long)]
    dir: PathBuf,
    /// Number of nodes
    #[arg(long)]
    nodes: u8,
    /// Number of requests through each node
    #[arg(long)]
    requests: usize,
    /// Timeout in seconds
    #[arg(long)]
    timeout: u64,
    /// Leaves the swarm running
    #[arg(long)]
    keep: bool,
    /// Starts only the nodes and their daemons
    #[arg(long)]
    bare: bool,
    /// Socket of the nodes' container engine
    #[arg(long)]
    engine: Option<PathBuf>,
}

/// How to reach a running demo, as `demo --keep --json` prints it.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct RunningDemo {
    pub(crate) nodes: Vec<NodeAccess>,
    pub(crate) client: ClientAccess,
    pub(crate) url: String,
    pub(crate) web_url: String,
    /// The launching process adds this command and the fields below.
    pub(crate) stop: String,
    pub(crate) ports_file: String,
    pub(crate) engine: Value,
}

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct NodeAccess {
    pub(crate) name: String,
    pub(crate) docker_host: String,
    pub(crate) pid: Option<u32>,
    pub(crate) daemon_pid: Option<u32>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct ClientAccess {
    pub(crate) pid: Option<u32>,
}

/// The ports that `demo --keep` opens on the user's machine.
struct UserPorts {
    forwarder: Forwarder,
    web: WebPort,
}

impl SupervisorArgs {
    /// Runs the demo and removes its directory. The exit code says whether every step succeeded.
    pub fn run(self) -> ExitCode {
        let result = self.run_demo();
        sandbox::remove_files(&self.dir);

        match result {
            Ok(()) => ExitCode::SUCCESS,
            Err(DemoError::Interrupted) => ExitCode::FAILURE,
            Err(error) => {
                out::stderr_line(format_args!("\nthe demo failed: {error}"));
                if matches!(error, DemoError::StepTimeout { .. }) {
                    out::stderr_line(format_args!(
                        "on a slow or busy machine, try --timeout {}",
                        self.timeout.saturating_mul(5)
                    ));
                }
                ExitCode::FAILURE
            }
        }
    }

    fn run_demo(&self) -> Result<(), DemoError> {
        // Open the ports before entering the sandbox, so that they are in the user's network namespace.
        let ports = if self.keep {
            Some(UserPorts {
                forwarder: Forwarder::bind().context("listen at port 8080")?,
                web: WebPort::bind().context("open a port for the web page")?,
            })
        } else {
            None
        };

        sandbox::enter()?;
        swarm_node::check_kernel().map_err(|failures| DemoError::Kernel { failures })?;

        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .context("start the asynchronous runtime")?;
        runtime.block_on(self.run_until_interrupted(ports))
    }

    async fn run_until_interrupted(&self, ports: Option<UserPorts>) -> Result<(), DemoError> {
        let mut terminate = signal(SignalKind::terminate()).context("handle SIGTERM")?;

        // Standard input is a pipe from the launching process. It closes when that process ends.
        let stdin = io::stdin()
            .as_fd()
            .try_clone_to_owned()
            .context("watch standard input")?;
        let mut stdin =
            pipe::Receiver::from_file(File::from(stdin)).context("watch standard input")?;

        let mut cluster = None;
        let limit = Duration::from_secs(self.timeout);
        let result = tokio::select! {
            result = timeout(limit, self.run_scenario(&mut cluster, ports)) => {
                result.unwrap_or(Err(DemoError::Timeout { seconds: self.timeout }))
            }
            _ = terminate.recv() => Err(DemoError::Interrupted),
            _ = stdin.read_u8() => Err(DemoError::Interrupted),
        };

        match (&result, &mut cluster) {
            (Ok(()), Some(cluster)) if self.keep => {
                let controller =
                    Controller::listen(&self.dir).context("open the control socket")?;
                detach(&self.dir).context("detach from the terminal")?;
                tokio::select! {
                    () = controller.serve(cluster) => {}
                    _ = terminate.recv() => {}
                }
            }
            (Ok(()) | Err(DemoError::Interrupted), _) => {}
            (Err(_), _) => self.print_daemon_logs(),
        }
        result
    }

    /// Stores the nodes in the caller's `cluster`, so that they keep running after this returns or is cancelled.
    async fn run_scenario(
        &self,
        cluster: &mut Option<Cluster>,
        ports: Option<UserPorts>,
    ) -> Result<(), DemoError> {
        let mut scenario = Scenario::new(self.requests).with_timeout(self.timeout);
        let engine = self.engine.as_deref();
        let cluster = cluster.insert(Cluster::start(&self.dir, self.nodes, engine)?);
        if self.bare {
            scenario.wait_for_daemons(cluster).await?;
        } else {
            scenario.run_service(cluster).await?;
        }

        // With `--keep`, the user takes over here.
        if let Some(UserPorts { forwarder, web }) = ports {
            let nodes = DemoNode::nodes(&self.dir, self.nodes);
            let web_url = web.start(&self.dir, &nodes).context("serve the web page")?;
            out::line(json!(describe(cluster, forwarder.url(), web_url)));
            forwarder.start(Demo {
                client: cluster.client.host().clone(),
                nodes,
                dir: self.dir.clone(),
            });
            return Ok(());
        }

        scenario.kill_worker(cluster).await?;
        scenario.measure_memory(cluster);

        let measurements = scenario.finish();
        out::stderr_line(format_args!("\n{}", measurements.summary()));
        out::line(serde_json::to_string(&measurements).unwrap_or_default());
        Ok(())
    }

    fn print_daemon_logs(&self) {
        for node in DemoNode::nodes(&self.dir, self.nodes) {
            let tail = log_tail(&node);
            if !tail.is_empty() {
                out::stderr_line(format_args!(
                    "\n--- the end of {}'s log ---\n{tail}",
                    node.name
                ));
            }
        }
    }
}

/// Describes how to reach the nodes, using PIDs from the supervisor's namespace.
fn describe(cluster: &Cluster, url: String, web_url: String) -> RunningDemo {
    let processes = Processes::read();
    let nodes = cluster.nodes.iter().map(|node| NodeAccess {
        name: node.node.name.clone(),
        docker_host: node.node.docker_host().to_string(),
        pid: Some(node.pid()),
        daemon_pid: node.daemon(&processes).map(|daemon| daemon.pid),
    });
    RunningDemo {
        nodes: nodes.collect(),
        client: ClientAccess {
            pid: Some(cluster.client.pid()),
        },
        url,
        web_url,
        ..RunningDemo::default()
    }
}

/// Detaches from the terminal by redirecting the standard streams.
fn detach(dir: &Path) -> io::Result<()> {
    let log = File::options()
        .create(true)
        .append(true)
        .open(dir.join("supervisor.log"))?;

    nix::unistd::dup2_stdin(File::open("/dev/null")?)?;
    nix::unistd::dup2_stderr(&log)?;

    // This comes last because the launching process exits as soon as our standard output is closed.
    nix::unistd::dup2_stdout(&log)?;
    Ok(())
}
