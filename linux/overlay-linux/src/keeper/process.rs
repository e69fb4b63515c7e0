//! The process that holds the queue.
//!
//! It is a shell. The program's own executable may not know such a mode, and a fork would keep the
//! program's memory with its secrets.

use std::fs::{self, File};
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::libc::STDOUT_FILENO;

use crate::netns::NetNs;
use crate::process::{PidFd, ProcessId, Signal};

/// A child of this process. The queue is its standard output.
#[derive(Debug)]
pub(super) struct KeeperProcess(Child);

impl KeeperProcess {
    /// Starts it, and writes its identity to `file`.
    pub(super) fn start(
        file: &Path,
        queue: BorrowedFd<'_>,
        hold_time: Duration,
    ) -> io::Result<Self> {
        // With a process group of its own, a signal to the program's group does not end it.
        let mut child = Command::new("/bin/sh")
            .args(["-c", SCRIPT, "socket-keeper"])
            .arg(hold_time.as_secs().to_string())
            .env_clear()
            .env("PATH", search_path())
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(queue.try_clone_to_owned()?)
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()?;

        // A keeper that the next run cannot find would block its ports.
        if let Err(error) = save(file, child.id()) {
            let _ = child.kill();
            let _ = child.wait();
            return Err(error);
        }
        Ok(Self(child))
    }

    pub(super) fn has_ended(&mut self) -> bool {
        !matches!(self.0.try_wait(), Ok(None))
    }

    /// Starts its hold time by closing its standard input, and waits for its end.
    pub(super) fn release(mut self) {
        let _ = self.0.wait();
    }
}

/// The running keeper that `file` names. A copy of the file on another host, or from an earlier
/// boot, names none.
pub(super) fn find(file: &Path) -> Option<PidFd> {
    let text = fs::read_to_string(file).ok()?;
    let mut words = text.split_ascii_whitespace();
    let id = ProcessId {
        pid: words.next()?.parse().ok()?,
        start_time: words.next()?.parse().ok()?,
    };
    if words.next()? != boot_id().ok()? {
        return None;
    }

    let keeper = id.open().ok()??;
    (NetNs::of_process(id.pid).ok()? == NetNs::current().ok()?).then_some(keeper)
}

pub(super) fn queue_of(keeper: &PidFd) -> io::Result<OwnedFd> {
    keeper.copy_descriptor(STDOUT_FILENO)
}

/// Kills a keeper, and waits until it has closed its sockets.
pub(super) fn end(keeper: &PidFd) -> io::Result<()> {
    keeper.kill(Signal::SIGKILL)?;
    keeper.wait_ended(END_TIMEOUT).map(drop)
}

/// Overwrites the file in place, which works on a full disk.
fn save(file: &Path, pid: u32) -> io::Result<()> {
    let ProcessId { pid, start_time } = ProcessId::of(pid)?;
    let text = format!("{pid:10} {start_time:20} {}\n", boot_id()?);

    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(file)?;
    file.write_all_at(text.as_bytes(), 0)
}

fn boot_id() -> io::Result<String> {
    let text = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok(text.trim().to_owned())
}

/// The usual places of `sleep`, and then those of this process.
fn search_path() -> String {
    let own = std::env::var("PATH").unwrap_or_default();
    format!("/usr/bin:/bin:{own}")
}

/// `read` returns when the program has closed the pipe, or has ended.
const SCRIPT: &str = r#"read -r line; exec sleep "$1""#;
const END_TIMEOUT: Duration = Duration::from_secs(5);
