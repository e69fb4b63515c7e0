//! Reads the environment and the files that a workload's process really has. They can differ from
//! its specification, because the image, the engine and the process itself all have a say.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
    sync::LazyLock,
};

use nix::{
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2},
    sys::prctl,
    unistd::{setfsgid, setfsuid},
};
use swarm_state::TaskId;

use crate::LocalNode;

#[derive(Clone, Copy, Debug)]
pub(super) struct Process(u32);

impl Process {
    /// The main process of a task, or a process of an attached container.
    pub(super) fn of_workload(node: &LocalNode, id: TaskId) -> Option<Self> {
        let netns = node.netns(id).map(|netns| netns.inode());

        // Check the namespace too, because the PID may have been reused.
        let is_inside = |process: &Self| {
            netns.is_none() || process.identity("ns/net").map(|identity| identity.1) == netns
        };

        if let Some(assigned) = node.assignment()?.task(id) {
            return Some(Self(assigned.task.status.container.as_ref()?.pid)).filter(is_inside);
        }

        // An attachment has no known PID, so search for one. Skip processes with the host's root directory, which have
        // merely entered the namespace, and take the highest PID, because a pause container starts before the real one.
        netns?;
        let host_root = Self(std::process::id()).identity("root");
        let entries = fs::read_dir("/proc").ok()?;
        entries
            .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok().map(Self))
            .filter(|process| is_inside(process) && process.identity("root") != host_root)
            .max_by_key(|process| process.0)
    }

    /// Gives the process's user and group to all sockets that the calling thread opens from now on,
    /// because firewall and routing rules can match them. The thread keeps its network capabilities.
    pub(super) fn adopt_user(self) -> Option<()> {
        // Changing a thread's user disables core dumps for the whole daemon, which has to be undone.
        static IS_DUMPABLE: LazyLock<bool> = LazyLock::new(|| prctl::get_dumpable() == Ok(true));
        let is_dumpable = *IS_DUMPABLE;

        let owner = fs::metadata(format!("/proc/{}", self.0)).ok()?;
        setfsgid(owner.gid().into());
        setfsuid(owner.uid().into());
        prctl::set_dumpable(is_dumpable).ok()
    }

    /// The variables that the process was started with.
    pub(super) fn environment(self) -> Vec<(String, String)> {
        let text = read(&format!("/proc/{}/environ", self.0)).unwrap_or_default();
        let pairs = text
            .split('\0')
            .filter_map(|variable| variable.split_once('='));
        pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }

    /// The contents of a file, which are empty if it does not exist. `None` if it cannot be read.
    pub(super) fn file(self, path: &str) -> Option<String> {
        // The workload controls this path. Symbolic links must not escape to the host's files, and
        // a FIFO or a device must not be opened.
        let root = File::open(format!("/proc/{}/root", self.0)).ok()?;
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_IN_ROOT);
        let file = match openat2(&root, path, how) {
            Err(nix::Error::ENOENT) => return Some(String::new()),
            result => File::from(result.ok()?),
        };

        if !file.metadata().ok()?.is_file() {
            return None;
        }

        // An `O_PATH` descriptor cannot be read. Reopening it through `/proc` yields the very file that was checked,
        // even if the workload has replaced the path since.
        read(&format!("/proc/self/fd/{}", file.as_raw_fd())).ok()
    }

    /// The device and inode behind a link in `/proc`.
    fn identity(self, link: &str) -> Option<(u64, u64)> {
        let metadata = fs::metadata(format!("/proc/{}/{link}", self.0)).ok()?;
        Some((metadata.dev(), metadata.ino()))
    }
}

fn read(path: &str) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(MAX_FILE_LEN)
        .read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

const MAX_FILE_LEN: u64 = 1 << 20;
