//! The user's container engine, which all nodes of a demo share.
//!
//! Containers are children of the engine, so they outlive the supervisor. A guard process outside the demo's
//! namespaces removes them even if the supervisor is killed.

use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use swarm_client::system_error::Context as _;
use swarm_node::runtime::{EngineChoice, EngineStatus};

use crate::demo_dir::DemoDir;
use crate::error::DemoError;
use crate::sandbox;

/// The result of the search for an engine.
#[derive(Debug)]
pub(crate) enum DemoEngine {
    Works(Box<EngineStatus>),
    /// The demo runs without an engine, for this reason.
    Absent(String),
}

/// A guard process that is waiting to be told which demo to watch. It exits if this handle is dropped first.
#[derive(Debug)]
pub(crate) struct Guard(ChildStdin);

/// Removes a demo's containers and files once its supervisor exits (internal)
///
/// Reads the directory of the demo from standard input.
#[derive(Clone, Copy, Debug, clap::Args)]
#[non_exhaustive]
pub struct GuardArgs;

impl DemoEngine {
    /// Looks for a working engine. This leaves no threads behind, because the caller may go on to enter a user
    /// namespace, which requires a single-threaded process.
    ///
    /// # Errors
    ///
    /// Fails if the user asked for a specific engine and it does not work.
    pub(crate) fn find(choice: &EngineChoice) -> Result<Self, DemoError> {
        if *choice == EngineChoice::None {
            return Ok(Self::Absent("you have chosen --engine none".to_owned()));
        }

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("start the asynchronous runtime")?;
        let Some(mut status) = runtime.block_on(choice.find()) else {
            return Ok(Self::Absent(NOT_INSTALLED.to_owned()));
        };

        match status.failure.take() {
            Some(reason) if *choice == EngineChoice::Auto => Ok(Self::Absent(reason)),
            Some(reason) => Err(DemoError::Engine { reason }),
            None => Ok(Self::Works(Box::new(status))),
        }
    }

    pub(crate) fn socket(&self) -> Option<&Path> {
        match self {
            Self::Works(status) => Some(&status.socket),
            Self::Absent(_) => None,
        }
    }

    pub(crate) fn json(&self) -> Value {
        let Self::Works(status) = self else {
            return Value::Null;
        };
        let socket = status.socket.to_string_lossy();
        json!({"name": status.name, "version": status.version, "socket": socket})
    }

    /// Tells the user which kinds of images the demo can run.
    pub(crate) fn explain(&self) -> String {
        match self {
            Self::Works(status) => format!(
                "Containers run in your {} {}. Try: docker service create -p 8081:80 nginx\n\
                 Unlike real nodes, the demo's nodes share one engine, including its images and volumes.",
                status.name, status.version,
            ),
            Self::Absent(reason) => format!(
                "The demo can run the built-in image `hello` and host binaries. Images such as nginx need\n\
                 a container engine ({reason})."
            ),
        }
    }
}

impl Guard {
    /// Starts the process. Call it before the sandbox is created, so that it stays outside.
    pub(crate) fn start() -> io::Result<Self> {
        // The guard has its own process group so that Ctrl-C in the terminal does not kill it before it has cleaned up.
        let mut process = Command::new("/proc/self/exe")
            .arg("demo-guard")
            .current_dir("/")
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let stdin = process.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Self(stdin))
    }

    /// Tells the guard to watch the demo in `dir`.
    pub(crate) fn watch(mut self, dir: &Path) -> io::Result<()> {
        let dir = std::path::absolute(dir)?;
        self.0.write_all(dir.as_os_str().as_bytes())
    }
}

impl GuardArgs {
    /// Waits for the demo's supervisor to exit, then cleans up after it.
    ///
    /// # Errors
    ///
    /// The supervisor cannot be watched.
    pub fn run(self) -> Result<(), DemoError> {
        let mut path = Vec::new();
        io::stdin()
            .read_to_end(&mut path)
            .context("read standard input")?;

        // The input is empty if the demo failed to start, in which case there is nothing to watch.
        let dir = PathBuf::from(OsString::from_vec(path));
        let Ok(demo) = DemoDir::open(&dir) else {
            return Ok(());
        };

        if let Some(supervisor) = demo.supervisor().open().context("find the supervisor")? {
            while !supervisor
                .wait_ended(Duration::MAX)
                .context("wait for the supervisor")?
            {}
        }
        sandbox::remove_files(demo.path());
        Ok(())
    }
}

const NOT_INSTALLED: &str =
    "none found; install one, for example with `apt install docker.io`, and restart the demo";
