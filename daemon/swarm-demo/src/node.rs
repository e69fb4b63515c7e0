//! `swarm-bin demo-node`: the init process of a node, which starts the daemon once and reaps orphans.
//!
//! When it exits, the kernel kills every other process in the node's PID namespace.

use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::sys::signalfd::SignalFd;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use swarm_client::out;
use swarm_client::system_error::Context as _;

use crate::error::DemoError;
use crate::signals;
use crate::topology::DemoNode;

/// Runs a node of the demo in the namespaces that it was started in (internal)
#[derive(Clone, Debug, clap::Args)]
pub struct NodeArgs {
    /// Directory for the daemon's socket and data; without it no daemon is started
    #[arg(long)]
    dir: Option<PathBuf>,
    /// The daemon's container engine
    #[arg(long, default_value = "none")]
    engine: PathBuf,
}

impl NodeArgs {
    /// The arguments that start the first process of this node.
    pub(crate) fn command_line(node: &DemoNode, engine: Option<&Path>) -> Vec<OsString> {
        let mut args: Vec<OsString> = vec!["demo-node".into()];
        if node.has_daemon {
            args.extend(["--dir".into(), node.dir.clone().into()]);
        }
        if let Some(socket) = engine {
            args.extend(["--engine".into(), socket.into()]);
        }
        args
    }

    /// Runs until SIGTERM.
    ///
    /// # Errors
    ///
    /// The daemon cannot be started.
    pub fn run(self) -> Result<(), DemoError> {
        // Subscribe before starting the daemon, so that we cannot miss its SIGCHLD.
        let signals = signals::open_signalfd(&[Signal::SIGTERM, Signal::SIGINT, Signal::SIGCHLD])
            .context("handle signals")?;

        let daemon = match &self.dir {
            Some(dir) => Some(start_daemon(dir, &self.engine).context("start the daemon")?),
            None => None,
        };
        Ok(wait_for_termination(&signals, daemon).context("wait for processes")?)
    }
}

fn start_daemon(dir: &Path, engine: &Path) -> io::Result<Pid> {
    let mut host = OsString::from("unix://");
    host.push(dir.join("docker.sock"));

    // The scenario parses the built-in server's responses and has to work offline, so don't pull the real image.
    let child = Command::new("/proc/self/exe")
        .args(["daemon", "--prefer-stand-in", "--data-dir"])
        .arg(dir.join("data"))
        .arg("--host")
        .arg(host)
        .arg("--engine")
        .arg(engine)
        .spawn()?;

    let pid = i32::try_from(child.id()).map_err(io::Error::other)?;
    Ok(Pid::from_raw(pid))
}

/// Reaps children until asked to terminate, then forwards SIGTERM to the daemon and waits for it to exit.
fn wait_for_termination(signals: &SignalFd, daemon: Option<Pid>) -> io::Result<()> {
    let mut running = daemon;
    let mut terminating = false;

    loop {
        let mut fds = [PollFd::new(signals.as_fd(), PollFlags::POLLIN)];
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) => {}
            Err(Errno::EINTR) => continue,
            Err(errno) => return Err(errno.into()),
        }

        while let Some(signal) = signals.read_signal()? {
            let number = i32::try_from(signal.ssi_signo).unwrap_or_default();
            terminating |= number == Signal::SIGTERM as i32 || number == Signal::SIGINT as i32;
        }

        // Signals are coalesced, so one SIGCHLD may stand for several children. As PID 1, we also inherit all orphans.
        while let Some((pid, status)) = reap_child()? {
            if Some(pid) == running {
                running = None;
                out::stderr_line(format_args!("the daemon ended: {status}"));
            }
        }

        match running {
            Some(pid) if terminating => kill(pid, Signal::SIGTERM)?,
            None if terminating => return Ok(()),
            _ => {}
        }
    }
}

/// Reaps one exited child, if there is one, and returns its PID and exit status.
fn reap_child() -> io::Result<Option<(Pid, String)>> {
    match waitpid(Pid::from_raw(-1), Some(WaitPidFlag::WNOHANG)) {
        Ok(WaitStatus::Exited(pid, code)) => Ok(Some((pid, format!("code {code}")))),
        Ok(WaitStatus::Signaled(pid, signal, _)) => Ok(Some((pid, signal.to_string()))),
        Ok(_) | Err(Errno::ECHILD | Errno::EINTR) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}
