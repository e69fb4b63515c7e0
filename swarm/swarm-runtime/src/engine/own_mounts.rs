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

/// The symlink through which a task's container mounts its secrets, configs and API socket. Its methods block.
///
/// The [`MemoryDir`] with these files is deleted when the task ends. But `docker cp` mounts everything again, and
/// fails if a source is missing, so the link then leads to empty files with the same names.
#[derive(Debug)]
pub(super) struct MemoryLink {
    task_dir: PathBuf,
}

impl MemoryLink {
    pub(super) fn new(task_dir: &Path) -> Self {
        Self {
            task_dir: task_dir.to_owned(),
        }
    }

    /// The path by which the container mounts a file of the directory.
    pub(super) fn source(&self, name: &str) -> PathBuf {
        self.task_dir.join(Self::LINK).join(name)
    }

    /// Also creates the empty files, because a reboot leaves nothing that would tell their names.
    pub(super) fn create(&self, memory: &MemoryDir, file_count: usize) -> io::Result<()> {
        let empty = self.task_dir.join(Self::EMPTY_DIR);
        fs::create_dir(&empty)?;

        let names = (0..file_count).map(MemoryDir::file_name);
        for name in names.chain([API_SOCKET.to_owned()]) {
            fs::File::create(empty.join(name))?;
        }
        symlink(memory.path(), self.task_dir.join(Self::LINK))
    }

    pub(super) fn point_to_empty_files(&self) -> io::Result<()> {
        let link = self.task_dir.join(Self::LINK);
        swarm_io::files::sync::remove(&link)?;
        symlink(Self::EMPTY_DIR, link)
    }

    const LINK: &str = "memory";
    const EMPTY_DIR: &str = "empty";
}

/// Maps a mount `source` reported by the engine back to the source that the service specified.
/// Returns `None` for secrets, configs and the files in `/etc`, which Docker does not list as
/// mounts.
///
/// `node` is the value of the container's label `com.docker.swarm.overlay.node`.
#[must_use]
pub fn requested_mount_source<'a>(node: &str, task: &str, source: &'a str) -> Option<&'a str> {
    let path = Path::new(source);
    let task_dir = Path::new(node).join(ROOT_DIR).join(task);
    if path == MemoryLink::new(&task_dir).source(API_SOCKET) {
        return Some("/var/run/docker.sock");
    }
    (!path.starts_with(task_dir)).then_some(source)
}
