//! What the kernel reports about processes.
//!
//! The files of one process come from kernel memory and never wait for a disk, so async code may
//! read them directly.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs, io,
    os::{
        fd::OwnedFd,
        unix::{ffi::OsStrExt, fs::MetadataExt},
    },
};

use nix::unistd::geteuid;
use overlay_linux::process::{self, ProcessId, ProcessStat};
use tokio::io::{Interest, unix::AsyncFd};

/// A process's start time in clock ticks since boot, or `None` if it has exited.
pub(crate) fn start_time(pid: u32) -> io::Result<Option<u64>> {
    Ok(stat_if_running(pid)?.map(|stat| stat.start_time))
}

/// Whether the process `pid` that started at `started` is still running. Returns `true` when in
/// doubt, for example if we are out of file descriptors.
pub(crate) fn is_running(pid: u32, started: u64) -> bool {
    start_time(pid).map_or(true, |time| time == Some(started))
}

/// Waits on a pidfd for the process to exit. Returns immediately if no pidfd is available, so check
/// [`is_running`] afterwards.
pub(crate) async fn wait_for_end(pid: u32, started: u64) {
    let id = ProcessId {
        pid,
        start_time: started,
    };
    let Ok(Some(process)) = id.open() else {
        return;
    };

    #[expect(
        deprecated,
        reason = "`register` is unsafe; the `AsyncFd` owns the descriptor"
    )]
    let registered = AsyncFd::with_interest(OwnedFd::from(process), Interest::READABLE);
    if let Ok(process) = registered {
        let _ = process.readable().await;
    }
}

/// Maps every process to its parent. Run this on a blocking thread, because a busy host has many thousands.
pub(crate) fn parents() -> io::Result<BTreeMap<u32, u32>> {
    let mut parents = BTreeMap::new();
    for entry in fs::read_dir("/proc")? {
        let Ok(pid) = entry?.file_name().to_string_lossy().parse() else {
            continue;
        };
        match stat_if_running(pid) {
            Ok(stat) => parents.extend(stat.map(|stat| (pid, stat.parent))),
            // With `hidepid`, the processes of other users are listed but cannot be read.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            Err(error) => return Err(error),
        }
    }
    Ok(parents)
}

/// A process's arguments, excluding `argv[0]`. Empty if it has exited or belongs to another user,
/// who could be impersonating one of our processes.
pub(crate) fn own_arguments(pid: u32) -> io::Result<Vec<OsString>> {
    let owner = unless_ended(fs::metadata(format!("/proc/{pid}")))?.map(|metadata| metadata.uid());
    if owner != Some(geteuid().as_raw()) {
        return Ok(Vec::new());
    }

    let line = unless_ended(fs::read(format!("/proc/{pid}/cmdline")))?.unwrap_or_default();
    let arguments = line.split(|byte| *byte == 0).skip(1);
    Ok(arguments
        .map(|argument| OsStr::from_bytes(argument).into())
        .collect())
}

pub(crate) fn pid_namespace(pid: u32) -> Option<std::path::PathBuf> {
    fs::read_link(format!("/proc/{pid}/ns/pid")).ok()
}

/// The boot id as the records of tasks store it, with a newline at the end.
pub(crate) fn boot_id() -> Option<String> {
    Some(process::boot_id().ok()? + "\n")
}

/// Maps the errors that `/proc` returns for an exited process to `None`.
pub(crate) fn unless_ended<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.raw_os_error() == Some(ESRCH) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns `None` if the process has exited, even if it is still a zombie.
fn stat_if_running(pid: u32) -> io::Result<Option<ProcessStat>> {
    let stat = unless_ended(ProcessStat::of(pid))?;
    Ok(stat.filter(|stat| !stat.is_zombie))
}

const ESRCH: i32 = nix::errno::Errno::ESRCH as i32;
