//! The files that the daemon mounts into containers in addition to the user's mounts.

use std::{
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use super::{memory_dir::MemoryDir, pause_process::API_SOCKET, shared::ROOT_DIR};

/// The directory with a container's `hostname`, `hosts` and `resolv.conf`. Its methods block.
///
/// Tools such as docker-gen find their container id by looking for `containers/ID/` in the sources
/// of these mounts in `/proc/self/mountinfo`. The id is not known yet when we request the mounts,
/// so the requested path is later replaced with a symlink to such a directory.
#[derive(Clone, Debug)]
pub struct EtcDir {
    parent: PathBuf,
}

impl EtcDir {
    /// The names of the files.
    pub const FILES: [&str; 3] = ["resolv.conf", "hosts", "hostname"];

    /// Refers to the `etc` directory inside a task's or container's directory.
    #[must_use]
    pub fn new(parent: &Path) -> Self {
        Self {
            parent: parent.to_owned(),
        }
    }

    /// The path that is valid both before and after [`name_after`](Self::name_after).
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.parent.join("etc")
    }

    /// Moves the files to a path that contains the ID. Call it before the container starts.
    ///
    /// # Errors
    /// The directory does not exist or cannot be moved.
    pub fn name_after(&self, container: &str) -> io::Result<()> {
        let target = Path::new("containers").join(container);
        fs::create_dir_all(self.parent.join("containers"))?;
        fs::rename(self.path(), self.parent.join(&target))?;
        symlink(target, self.path())
    }

    /// Keeps the container from starting, by removing the symlink that its mounts go through.
    pub(super) fn fence(&self) -> io::Result<()> {
        if self.is_fenced() {
            return Ok(());
        }
        fs::remove_file(self.path())
    }

    pub(super) fn unfence(&self, container: &str) -> io::Result<()> {
        if !self.is_fenced() {
            return Ok(());
        }
        symlink(Path::new("containers").join(container), self.path())
    }

    /// Also true before [`name_after`](Self::name_after), since no start is requested until then.
    pub(super) fn is_fenced(&self) -> bool {
        !self.path().is_symlink()
    }
}

/// Maps a mount `source` reported by the engine back to the source that the service specified.
/// Returns `None` for secrets, configs and the files in `/etc`, which Docker does not list as
/// mounts.
///
/// `node` is the value of the container's label `com.docker.swarm.overlay.node`.
#[must_use]
pub fn requested_mount_source<'a>(node: &str, task: &str, source: &'a str) -> Option<&'a str> {
    let path = Path::new(source);
    let memory = MemoryDir::new(node, task);
    if path == memory.path().join(API_SOCKET) {
        return Some("/var/run/docker.sock");
    }

    let task_dir = Path::new(node).join(ROOT_DIR).join(task);
    let is_own = path.starts_with(memory.path()) || path.starts_with(task_dir);
    (!is_own).then_some(source)
}
