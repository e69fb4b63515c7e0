//! The sandbox that keeps the demo and the benchmarks from leaving anything behind: a temporary directory, and
//! a set of namespaces with a supervisor as PID 1.
//!
//! The supervisor is this binary, run with an internal subcommand. It calls [`enter`], prints its result to
//! standard output, and exits early if standard input is closed. The kernel then kills everything it started.

use std::fs;
use std::io::{self, Read as _};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;
use nix::sys::signalfd::SignalFd;
use overlay_linux::link::{LinkName, Netlink};
use overlay_linux::mount;
use overlay_linux::userns::{self, Namespaces, unshare};
use swarm_client::out;
use swarm_client::system_error::{Context as _, SystemError};

use crate::error::DemoError;
use crate::signals;
use crate::topology::{DemoNode, MAX_NODES};

/// A directory and a PID namespace for one supervisor. Dropping it removes the directory.
#[derive(Debug)]
pub struct Sandbox {
    dir: PathBuf,
    signals: SignalFd,
    in_user_namespace: bool,
    is_kept: bool,
}

/// A supervisor that has closed its standard output.
#[derive(Debug)]
pub struct Supervisor {
    /// The process, which is exiting unless it has detached to run in the background.
    pub process: Child,
    /// The supervisor's output, without the trailing newline.
    pub output: String,
}

impl Sandbox {
    /// Creates the PID namespace, and a directory in `TMPDIR` whose name starts with `prefix`. The process must
    /// still be single-threaded, or it could not enter a user namespace.
    ///
    /// # Errors
    ///
    /// The kernel refused the namespace, or `TMPDIR` is not writable or too long.
    pub fn create(prefix: &str) -> Result<Self, DemoError> {
        let signals = signals::open_signalfd(&[Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP])
            .context("handle signals")?;
        let in_user_namespace = create_pid_namespace()?;

        let template = std::env::temp_dir().join(format!("{prefix}.XXXXXX"));
        let dir = nix::unistd::mkdtemp(&template)
            .map_err(io::Error::from)
            .context("create a temporary directory (set TMPDIR to a writable one)")?;

        // From here on, an error drops the sandbox and so removes the directory.
        let sandbox = Self {
            dir,
            signals,
            in_user_namespace,
            is_kept: false,
        };

        // The path of a unix socket has a short length limit, so catch a deep `TMPDIR` now rather than when a
        // node starts.
        let nodes = DemoNode::nodes(&sandbox.dir, MAX_NODES);
        if nodes
            .iter()
            .any(|node| node.socket().as_os_str().len() > MAX_SOCKET_PATH_LEN)
        {
            return Err(DemoError::LongPath {
                path: sandbox.dir.display().to_string(),
            });
        }
        Ok(sandbox)
    }

    /// Runs `command` with `--dir DIR` appended, until it closes its standard output. If this process is
    /// interrupted first, kills the supervisor and returns `None`.
    ///
    /// # Errors
    ///
    /// The supervisor did not start.
    pub fn run(&self, mut command: Command) -> Result<Option<Supervisor>, SystemError> {
        let mut process = command
            .arg("--dir")
            .arg(&self.dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("start the supervisor")?;

        if let Some(output) = self
            .read_output(&mut process)
            .context("watch the supervisor")?
        {
            return Ok(Some(Supervisor { process, output }));
        }

        out::stderr_line("\ninterrupted, cleaning up");
        process.kill().context("stop the supervisor")?;
        process.wait().context("stop the supervisor")?;
        Ok(None)
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Whether we had to enter a user namespace to create the other namespaces.
    pub(crate) const fn in_user_namespace(&self) -> bool {
        self.in_user_namespace
    }

    /// Leaves the directory to a supervisor that keeps running.
    pub(crate) fn keep(mut self) {
        self.is_kept = true;
    }

    /// Reads the complete output of a process, unless a signal arrives first.
    #[expect(
        clippy::indexing_slicing,
        reason = "a read returns at most the length of its buffer"
    )]
    fn read_output(&self, process: &mut Child) -> io::Result<Option<String>> {
        let mut stdout = process.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let mut output = Vec::new();
        let mut chunk = [0; 4096];

        loop {
            let mut fds =
                [self.signals.as_fd(), stdout.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
            match poll(&mut fds, PollTimeout::NONE) {
                Ok(_) => {}
                Err(Errno::EINTR) => continue,
                Err(errno) => return Err(errno.into()),
            }

            let [interrupted, _] = fds.map(|fd| fd.any().unwrap_or(true));
            if interrupted {
                return Ok(None);
            }

            match stdout.read(&mut chunk)? {
                0 => return Ok(Some(String::from_utf8_lossy(&output).trim_end().to_owned())),
                len => output.extend_from_slice(&chunk[..len]),
            }
        }
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        if !self.is_kept {
            remove_files(&self.dir);
        }
    }
}

/// Gives the supervisor its own session, network, mounts and host name. Threads that exist already
/// keep their namespaces.
///
/// # Errors
///
/// The kernel refused one of them.
pub fn enter() -> Result<(), SystemError> {
    // Ctrl-C is handled by the launching process. Fails only if this process leads a process group.
    let _ = nix::unistd::setsid();

    unshare(Namespaces::NETWORK | Namespaces::MOUNT | Namespaces::HOSTNAME | Namespaces::IPC)
        .context("create namespaces")?;
    // Make the mounts private first, or the new `/proc` would propagate to the host.
    mount::make_private().context("make mounts private")?;
    mount::proc(Path::new("/proc"))
        .map_err(explain_masked_proc)
        .context("mount /proc")?;
    set_up_loopback().context("set up the loopback interface")
}

fn explain_masked_proc(error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::PermissionDenied {
        return error;
    }
    io::Error::other(
        "parts of it are masked; run the demo outside this container, or start that with --privileged",
    )
}

fn set_up_loopback() -> io::Result<()> {
    let loopback = LinkName::new("lo").map_err(io::Error::other)?;
    Netlink::open()?.set_up(&loopback).map_err(io::Error::other)
}

/// Removes a sandbox's directory, along with the containers and working directories of its tasks. Retries for
/// a second, because processes that were just killed may still be writing to it.
pub fn remove_files(dir: &Path) {
    for node in DemoNode::nodes(dir, MAX_NODES) {
        swarm_node::runtime::remove_task_files(&node.data_dir());
    }

    for _ in 0..20 {
        match fs::remove_dir_all(dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                thread::sleep(Duration::from_millis(50))
            }
            _ => return,
        }
    }
}

/// Makes the next child process the first one of a new PID namespace. Returns whether that needed a
/// user namespace.
fn create_pid_namespace() -> Result<bool, DemoError> {
    match unshare(Namespaces::PID) {
        // An ordinary user, or root without capabilities in a container.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            userns::enter_as_root()?;
            unshare(Namespaces::PID).context("create a PID namespace in a user namespace")?;
            Ok(true)
        }
        result => {
            result.context("create a PID namespace")?;
            Ok(false)
        }
    }
}

/// Longest path of a unix socket, in bytes.
const MAX_SOCKET_PATH_LEN: usize = 107;
