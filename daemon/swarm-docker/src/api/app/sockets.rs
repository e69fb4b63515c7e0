//! The sockets at which standalone containers reach this API.
//!
//! ```text
//! DATA-DIR/sockets/engine                           stands in for the engine's socket
//! DATA-DIR/sockets/engine%2Frun%2Fdocker%2Esock     a symlink to it, named after the requested path
//! DATA-DIR/sockets/daemon                           stands in for the daemon's own socket
//! ```
//!
//! They are created on first use and never deleted, so that the engine can start a container while the daemon
//! is down.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, chown, symlink,
};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use swarm_io::Publisher;

/// The socket that a container has asked for. Each has its own stand-in, because their permissions differ.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Original {
    Engine,
    Daemon,
}

/// The directory with the stand-ins. The methods that return an [`io::Result`] block.
#[derive(Debug)]
pub(crate) struct ContainerSockets {
    dir: PathBuf,
    /// The daemon's own sockets, which all have the same permissions.
    pub(crate) of_daemon: Vec<PathBuf>,
    /// Bound, but not yet taken by the server. The lock also serializes changes to the directory.
    listeners: Mutex<Vec<UnixListener>>,
    is_open: Publisher<bool>,
}

impl Original {
    const ALL: [Self; 2] = [Self::Engine, Self::Daemon];

    const fn file_name(self) -> &'static str {
        match self {
            Self::Engine => "engine",
            Self::Daemon => "daemon",
        }
    }
}

impl ContainerSockets {
    pub(crate) fn new(data_dir: &Path, of_daemon: Vec<PathBuf>) -> Self {
        let dir = data_dir.join("sockets");
        Self {
            dir: std::path::absolute(&dir).unwrap_or(dir),
            of_daemon,
            listeners: Mutex::default(),
            is_open: Publisher::new(false),
        }
    }

    /// Whether any container has ever been given a socket.
    pub(crate) fn are_used(&self) -> io::Result<bool> {
        self.dir.try_exists()
    }

    /// Binds the sockets if necessary, and gives them the current permissions of their originals.
    pub(crate) fn open(&self, engine: Option<&Path>) -> io::Result<()> {
        let mut listeners = self
            .listeners
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if !self.is_open.get() {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&self.dir)?;
            *listeners = vec![self.bind(Original::Engine)?, self.bind(Original::Daemon)?];
            self.is_open.set(true);
        }

        if let Some(engine) = engine {
            copy_permissions(engine, &self.path(Original::Engine))?;
        }
        if let Some(daemon) = self.of_daemon.first() {
            copy_permissions(daemon, &self.path(Original::Daemon))?;
        }
        Ok(())
    }

    pub(crate) async fn until_open(&self) {
        self.is_open.wait_until(|is_open| *is_open).await;
    }

    pub(crate) fn take_listeners(&self) -> Vec<UnixListener> {
        std::mem::take(
            &mut self
                .listeners
                .lock()
                .unwrap_or_else(PoisonError::into_inner),
        )
    }

    /// Returns the mount source that stands for the path `requested`. That is empty for a mount that we add.
    pub(crate) fn source_for(&self, original: Original, requested: &str) -> io::Result<String> {
        let name = original.file_name();
        let suffix = utf8_percent_encode(requested, NON_ALPHANUMERIC);
        let link = self.dir.join(format!("{name}{suffix}"));

        // If the source of a mount is lost, the engine creates a directory in its place.
        let _ = fs::remove_dir(&link);
        match symlink(name, &link) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            Ok(()) | Err(_) => Ok(link.to_string_lossy().into_owned()),
        }
    }

    /// The reverse of [`source_for`](Self::source_for); `None` for any other path.
    pub(crate) fn requested(&self, source: &str) -> Option<String> {
        let name = Path::new(source).strip_prefix(&self.dir).ok()?.to_str()?;
        let suffix = Original::ALL
            .iter()
            .find_map(|original| name.strip_prefix(original.file_name()))?;
        Some(percent_decode_str(suffix).decode_utf8_lossy().into_owned())
    }

    fn path(&self, original: Original) -> PathBuf {
        self.dir.join(original.file_name())
    }

    fn bind(&self, original: Original) -> io::Result<UnixListener> {
        // Go through a descriptor, because the address of a socket is limited to 107 bytes.
        let dir = File::open(&self.dir)?;
        let draft = PathBuf::from(format!("/proc/self/fd/{}/draft", dir.as_raw_fd()));
        let _ = fs::remove_file(&draft); // if it stays, `bind` fails
        let listener = UnixListener::bind(&draft)?;
        listener.set_nonblocking(true)?;
        fs::set_permissions(&draft, Permissions::from_mode(OWNER_ONLY))?;

        // Rename it into place, so that a container that starts right now finds one socket or the other.
        let path = self.path(original);
        let _ = fs::remove_dir(&path);
        copy_permissions(&path, &draft)?;
        swarm_io::files::sync::rename(&draft, &path)?;
        Ok(listener)
    }
}

fn copy_permissions(from: &Path, to: &Path) -> io::Result<()> {
    let Ok(original) = fs::metadata(from) else {
        return Ok(());
    };

    // A daemon in a user namespace cannot set the owner, and the mode would then admit the wrong group.
    let mode = match chown(to, Some(original.uid()), Some(original.gid())) {
        Ok(()) => original.mode() & 0o777,
        Err(_) => OWNER_ONLY,
    };
    fs::set_permissions(to, Permissions::from_mode(mode))
}

const OWNER_ONLY: u32 = 0o600;
