//! `swarm-bin enter`

use std::ffi::OsString;
use std::io;
use std::os::unix::{net::UnixStream, process::CommandExt as _};
use std::path::Path;
use std::process::{Command, ExitCode};

use clap::builder::NonEmptyStringValueParser;
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use swarm_client::api::{ApiError, Client, encode};
use swarm_client::daemon_address::DaemonAddress;
use swarm_client::out;
use swarm_node::unstable::diagnosis::WorkloadNetwork;

/// Runs a host command inside a task's network
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The command sees the task's interfaces, routes, firewall and DNS, but the host's files and users, so the image does not need
any debugging tools. Its exit code is passed through.

Run this as root on the task's node. In the demo you don't need root; select the node with -H.

Examples:
  swarm-bin enter web -- curl http://api:8080
  swarm-bin enter web.2 -- dig +short tasks.api
  swarm-bin enter web.2 -- tcpdump -ni eth0
  swarm-bin enter web.2                         # a shell")]
pub(crate) struct EnterArgs {
    /// Describes the task's network as JSON instead of running a command
    #[arg(long, conflicts_with = "command")]
    json: bool,
    /// A task name such as web.1, a task ID prefix, a service with a task on this node, or an attachment
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    task: String,
    /// The program and its arguments [default: $SHELL]
    #[arg(trailing_var_arg = true)]
    command: Vec<OsString>,
}

/// Why a workload was not entered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EnterError {
    #[error(
        "{host} is not a socket of this computer; log in to the node, and run the command there"
    )]
    Remote { host: DaemonAddress },
    #[error("{0}")]
    Api(#[from] ApiError),
    #[error("cannot ask the daemon: {0}")]
    Runtime(#[source] io::Error),
    #[error("the daemon is of another version: {0}")]
    Answer(#[from] serde_json::Error),
    #[error("cannot enter {name}: {source}{}", advice(source))]
    Namespace { name: String, source: io::Error },
}

impl EnterArgs {
    /// Replaces this process with the program, which thereby inherits the terminal and receives its signals.
    /// Call this before any threads exist.
    pub(crate) fn run(self, host: DaemonAddress) -> Result<ExitCode, EnterError> {
        let DaemonAddress::Unix(socket) = &host else {
            return Err(EnterError::Remote { host });
        };

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(EnterError::Runtime)?;
        let path = format!("/diagnosis/workloads/{}", encode(&self.task));
        let answer = runtime.block_on(Client::verified(host.clone()).get(&path))?;
        drop(runtime);

        // A demo node has its own PID namespace, so the PID that it reports may mean nothing here. Ask the
        // socket instead, unless it names PID 1: in that case systemd is listening on the daemon's behalf.
        let mut network: WorkloadNetwork = serde_json::from_value(answer)?;
        if let Some(pid) = listener_pid(socket).filter(|pid| *pid > 1) {
            network.pid = pid;
        }

        if self.json {
            out::line(serde_json::to_value(&network)?);
            return Ok(ExitCode::SUCCESS);
        }

        if let Err(source) = network.enter() {
            let name = network.name;
            return Err(EnterError::Namespace { name, source });
        }
        Ok(execute(self.command))
    }
}

/// Returns the PID, in our own namespace, of the process that listens on a socket.
fn listener_pid(socket: &Path) -> Option<u32> {
    let stream = UnixStream::connect(socket).ok()?;
    let credentials = getsockopt(&stream, PeerCredentials).ok()?;
    credentials.pid().try_into().ok()
}

/// Returns only if the program cannot be started, with the exit code that a shell would use.
fn execute(command: Vec<OsString>) -> ExitCode {
    let mut words = command.into_iter();
    let shell = std::env::var_os("SHELL").filter(|shell| !shell.is_empty());
    let program = words.next().or(shell).unwrap_or_else(|| "/bin/sh".into());

    let error = Command::new(&program).args(words).exec();
    out::stderr_line(format_args!(
        "swarm-bin enter: cannot run {}: {error}; it must be a program of this host",
        program.display()
    ));

    if error.kind() == io::ErrorKind::NotFound {
        ExitCode::from(127)
    } else {
        ExitCode::from(126)
    }
}

fn advice(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::PermissionDenied && !nix::unistd::geteuid().is_root() {
        "; run the command as root, or as the user who has started the demo"
    } else {
        ""
    }
}
