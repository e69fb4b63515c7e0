//! The process that holds the queue.
//!
//! We use a shell because a library cannot assume that the application's executable has a helper
//! mode, and a plain fork would keep the application's memory, secrets included.
//!
//! The keeper outlives its owner by the hold time. If it were our child, a thread would have to stay
//! behind to wait for it, or it would become a zombie. So we start it through a second shell that
//! exits immediately, which leaves the keeper to init.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::Duration;

use nix::libc::STDOUT_FILENO;
use nix::sys::signal::killpg;
use nix::unistd::Pid;

use crate::netns::NetNs;
use crate::process::{PidFd, ProcessId, Signal, boot_id, inherit_only_stdio};

/// A running keeper, whose standard output is the queue. Dropping this starts its hold time.
#[derive(Debug)]
pub(super) struct KeeperProcess {
    process: PidFd,
    /// The keeper waits for EOF on this pipe.
    _stdin: Option<ChildStdin>,
}

impl KeeperProcess {
    /// Starts a keeper and records its identity in `file`.
    pub(super) fn start(
        file: &Path,
        queue: BorrowedFd<'_>,
        hold_time: Duration,
    ) -> io::Result<Self> {
        // A separate process group shields the keeper from signals sent to the application's group.
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", SCRIPT, "socket-keeper"])
            .arg(hold_time.as_secs().to_string())
            .env_clear()
            .env("PATH", search_path())
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(queue.try_clone_to_owned()?)
            .stderr(Stdio::piped())
            .process_group(0);
        inherit_only_stdio(&mut command);

        let mut launcher = command.spawn()?;

        // Take the pipe now, because `wait` would close it and start the hold time.
        let stdin = launcher.stdin.take();
        let started = read_pid(&mut launcher).and_then(|pid| {
            let process = PidFd::open(pid)?;
            save(file, pid)?;
            Ok(process)
        });

        // A keeper that the next run cannot find would block its ports.
        if started.is_err() {
            let _ = killpg(Pid::from_raw(launcher.id().cast_signed()), Signal::SIGKILL);
        }

        // This fails only if the program ignores SIGCHLD or reaps all children itself.
        let _ = launcher.wait();
        Ok(Self {
            process: started?,
            _stdin: stdin,
        })
    }

    pub(super) fn has_ended(&self) -> bool {
        let has_ended = self.process.has_ended().unwrap_or(false);
        if has_ended {
            self.process.reap();
        }
        has_ended
    }
}

/// Finds the running keeper recorded in `file`. A file copied from another host or left from a
/// previous boot matches nothing.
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

    // A keeper in another network namespace holds sockets that are of no use to us.
    let keeper = id.open().ok()??;
    (NetNs::of_process(id.pid).ok()? == NetNs::current().ok()?).then_some(keeper)
}

pub(super) fn queue_of(keeper: &PidFd) -> io::Result<OwnedFd> {
    keeper.copy_descriptor(STDOUT_FILENO)
}

/// Kills a keeper, and waits until it has closed its sockets.
pub(super) fn end(keeper: &PidFd) -> io::Result<()> {
    keeper.kill(Signal::SIGKILL)?;
    keeper.wait_ended(END_TIMEOUT)?;

    // If this program is the init of a container, the keeper has become its child after all.
    keeper.reap();
    Ok(())
}

/// Reads the keeper's process id, which the launcher prints to standard error.
fn read_pid(launcher: &mut Child) -> io::Result<u32> {
    let mut line = String::new();
    if let Some(stderr) = launcher.stderr.take() {
        BufReader::new(stderr).read_line(&mut line)?;
    }

    let line = line.trim();
    line.parse()
        .map_err(|_| io::Error::other(format!("/bin/sh did not start the keeper: {line}")))
}

/// Overwrites the file in place, which works on a full disk.
fn save(file: &Path, pid: u32) -> io::Result<()> {
    // Fixed-width fields make every version the same length, so the file never needs truncating.
    let ProcessId { pid, start_time } = ProcessId::of(pid)?;
    let text = format!("{pid:10} {start_time:20} {}\n", boot_id()?);

    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(file)?;
    file.write_all_at(text.as_bytes(), 0)
}

/// The standard locations of `sleep`, followed by our own `PATH`.
fn search_path() -> String {
    let own = std::env::var("PATH").unwrap_or_default();
    format!("/usr/bin:/bin:{own}")
}

/// `read` returns when the program has closed the pipe or exited. The pipe takes a detour through
/// descriptor 3, because the shell gives a background job `/dev/null` as its standard input.
const SCRIPT: &str =
    r#"exec 3<&0; (exec <&3 3<&- 2>/dev/null; read -r line; exec sleep "$1") & echo $! >&2"#;
const END_TIMEOUT: Duration = Duration::from_secs(5);
