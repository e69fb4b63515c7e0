//! Finds the directories of demos, and decides which of them to trust.
//!
//! A demo's directory specifies a process to kill and files to delete, and any user can create one
//! in `/tmp`. Commands therefore reach an existing demo only through a [`DemoDir`].

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;
use overlay_linux::process::ProcessId;
use swarm_client::system_error::{Context as _, SystemError};

use crate::error::DemoError;

/// The directory of a demo that this user started with `--keep`. The demo may have been killed since.
#[derive(Debug)]
pub(crate) struct DemoDir {
    path: PathBuf,
    supervisor: ProcessId,
}

impl DemoDir {
    /// Accepts only a real directory that the effective user owns and nobody else can write to.
    pub(crate) fn open(path: &Path) -> Result<Self, DemoError> {
        // With a trailing `/` or `/.`, even lstat would follow a symbolic link.
        let path: PathBuf = path.components().collect();
        let dir = path.display().to_string();

        let Ok(metadata) = fs::symlink_metadata(&path) else {
            return Err(DemoError::NotRunning { dir });
        };
        let is_ours = metadata.is_dir() && metadata.uid() == geteuid().as_raw();
        if !is_ours || metadata.mode() & WRITABLE_BY_OTHERS != 0 {
            return Err(DemoError::UntrustedDirectory { dir });
        }

        let supervisor = read_process_id(&path).ok_or(DemoError::NotRunning { dir })?;
        Ok(Self { path, supervisor })
    }

    /// All demos of this user in the temporary directory.
    pub(crate) fn all() -> Vec<Self> {
        let Ok(entries) = fs::read_dir(std::env::temp_dir()) else {
            return Vec::new();
        };

        entries
            .flatten()
            .filter(|entry| {
                let name = entry.file_name();
                name.to_string_lossy().starts_with(DIRECTORY_PREFIX)
            })
            .filter_map(|entry| Self::open(&entry.path()).ok())
            .collect()
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) const fn supervisor(&self) -> ProcessId {
        self.supervisor
    }
}

/// Writes the identity of the supervisor into the directory of its demo.
pub(crate) fn write_process_id(dir: &Path, pid: u32) -> Result<(), SystemError> {
    let id = ProcessId::of(pid).context("identify a process of the demo")?;

    // The start time distinguishes the supervisor from a later process with the same PID.
    let content = format!("{} {}\n", id.pid, id.start_time);
    fs::write(dir.join(ID_FILE), content).context("write the process ID of the demo")
}

fn read_process_id(dir: &Path) -> Option<ProcessId> {
    let text = fs::read_to_string(dir.join(ID_FILE)).ok()?;
    let (pid, start_time) = text.trim().split_once(' ')?;
    Some(ProcessId {
        pid: pid.parse().ok()?,
        start_time: start_time.parse().ok()?,
    })
}

/// The name prefix of every demo directory.
pub(crate) const DIRECTORY_PREFIX: &str = "swarm-demo";
/// File in the directory of a running demo with the supervisor's process ID and start time.
const ID_FILE: &str = "process";
/// The write permissions of the group and of all other users.
const WRITABLE_BY_OTHERS: u32 = 0o022;
