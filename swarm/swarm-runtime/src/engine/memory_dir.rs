//! The in-memory directory that holds a task's secrets and its pause container's sockets.
//!
//! It lives in a tmpfs of the host rather than in one of our own, because the engine would not see our
//! mounts if the daemon runs in a separate mount namespace.

use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::LazyLock,
};

use nix::{
    sys::statfs::{TMPFS_MAGIC, statfs},
    unistd::geteuid,
};
use overlay_linux::shell;

use crate::{launch::TaskFile, process::container_id};

/// A task's directory. The methods block, but only briefly, because they never touch a disk.
#[derive(Clone, Debug)]
pub(super) struct MemoryDir(PathBuf);

impl MemoryDir {
    pub(super) fn new(node: &str, task: &str) -> Self {
        Self(parent().join(prefix(node) + task))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// The name of the task's file with this index.
    pub(super) fn file_name(index: usize) -> String {
        format!("file-{index}")
    }

    /// Creates the directory and its files. Ownership is left to the pause container, because a
    /// daemon in a user namespace cannot set it.
    pub(super) fn create(&self, files: &[TaskFile]) -> io::Result<()> {
        let parent = parent();
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(parent)?;

        // Secrets must never reach a disk, and nothing guarantees that this directory is a tmpfs.
        if !files.is_empty() && statfs(parent)?.filesystem_type() != TMPFS_MAGIC {
            let parent = parent.display();
            return Err(io::Error::other(format!(
                "{parent} is on a disk; run `{}`",
                shell!("mount -t tmpfs tmpfs {parent}", parent)
            )));
        }

        // Insist on a new directory, since another user could have planted one.
        fs::DirBuilder::new().mode(0o700).create(&self.0)?;

        for (index, file) in files.iter().enumerate() {
            let path = self.0.join(Self::file_name(index));
            fs::write(&path, &file.content)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(file.mode & 0o777))?;
        }
        Ok(())
    }

    /// Whether the directory exists and belongs to us. After a reboot, any user could have created it.
    pub(super) fn is_trusted(&self) -> bool {
        let metadata = fs::symlink_metadata(&self.0);
        metadata.is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == geteuid().as_raw())
    }

    pub(super) fn remove(&self) {
        swarm_io::files::sync::discard(&self.0);
    }

    /// Removes the directories of a node, except those of these tasks.
    pub(super) fn remove_others(node: &str, tasks: &[String]) {
        let prefix = prefix(node);
        for entry in fs::read_dir(parent()).into_iter().flatten().flatten() {
            let name = entry.file_name();
            if let Some(task) = name.to_string_lossy().strip_prefix(&prefix)
                && !tasks.iter().any(|kept| kept == task)
            {
                Self(entry.path()).remove();
            }
        }
    }
}

/// The prefix of a node's directories, which keeps apart several nodes on one host.
fn prefix(node: &str) -> String {
    let hash: String = container_id(node).chars().take(12).collect();
    format!("swarm-{hash}-")
}

/// The directory that holds those of all tasks.
///
/// File modes do not keep out a container's root, so this must be a place that containers do not mount.
/// `--ipc=host` shares `/dev/shm`, where logind also deletes a user's files at logout, whereas a mount of
/// `/run` gives away the engine's socket anyway. Only a node without root has to settle for `/dev/shm`.
/// The directory outlives the daemon, so it must not become a `RuntimeDirectory` of its systemd unit.
fn parent() -> &'static Path {
    // The user ID alone does not tell, because the rootless demo is root in its user namespace.
    static IS_ROOTLESS: LazyLock<bool> =
        LazyLock::new(|| fs::metadata("/run").is_ok_and(|run| run.uid() != geteuid().as_raw()));

    Path::new(if *IS_ROOTLESS {
        "/dev/shm"
    } else {
        "/run/swarm-tasks"
    })
}
