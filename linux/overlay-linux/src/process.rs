//! Process handles that are safe against PID reuse, and helpers for spawning children.

use std::fs;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::stat::Mode;
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use rustix::fs::RawDir;
use rustix::process::{
    Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open, pidfd_send_signal,
};

pub use nix::sys::signal::Signal;

use crate::mount;

/// Identifies a process, until the next reboot, by its PID and start time.
///
/// Unlike a [`PidFd`], this can be saved to a file and used after your application restarts.
///
/// ```
/// use std::process::Command;
/// use overlay_linux::process::{ProcessId, Signal};
///
/// let mut child = Command::new("sleep").arg("60").spawn()?;
/// let id = ProcessId::of(child.id())?;
/// assert!(id.is_alive());
/// id.kill(Signal::SIGKILL)?;
/// child.wait()?;
/// assert!(!id.kill(Signal::SIGKILL)?); // even if the PID has been reused
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ProcessId {
    /// The process id.
    pub pid: u32,
    /// The start time in clock ticks since boot (field 22 of `/proc/<pid>/stat`).
    pub start_time: u64,
}

/// The fields of `/proc/<pid>/stat` that we use.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ProcessStat {
    /// Whether the process has exited, and its parent has not reaped it yet.
    pub is_zombie: bool,
    /// The PID of the parent.
    pub parent: u32,
    /// The start time in clock ticks since boot.
    pub start_time: u64,
}

/// A pidfd, which keeps referring to the same process even after it has exited.
#[derive(Debug)]
pub struct PidFd {
    fd: OwnedFd,
}

impl ProcessId {
    /// Identifies the process that currently has this PID.
    ///
    /// # Errors
    ///
    /// See [`ProcessStat::of`].
    pub fn of(pid: u32) -> io::Result<Self> {
        let start_time = ProcessStat::of(pid)?.start_time;
        Ok(Self { pid, start_time })
    }

    /// Opens a pidfd, or returns `None` if the process no longer exists.
    ///
    /// # Errors
    ///
    /// Fails if `pidfd_open(2)` does or `/proc` cannot be read.
    pub fn open(self) -> io::Result<Option<PidFd>> {
        let fd = match PidFd::open(self.pid) {
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => return Ok(None),
            fd => fd?,
        };

        // Check the start time after opening, or the PID could be reused between the check and the
        // open.
        match Self::of(self.pid) {
            Ok(current) if current == self => Ok(Some(fd)),
            Ok(_) => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Sends a signal to this process, never to one that has reused its PID. Returns whether the
    /// process existed.
    ///
    /// # Errors
    ///
    /// `EPERM` if it belongs to another user.
    pub fn kill(self, signal: Signal) -> io::Result<bool> {
        match self.open()? {
            Some(fd) => fd.kill(signal),
            None => Ok(false),
        }
    }

    /// Whether the process is running. Returns `false` for a zombie.
    #[must_use]
    pub fn is_alive(self) -> bool {
        let Ok(Some(fd)) = self.open() else {
            return false;
        };
        matches!(fd.has_ended(), Ok(false))
    }
}

impl ProcessStat {
    /// Reads the file of the process that currently has this PID.
    ///
    /// # Errors
    ///
    /// `NotFound` or `ESRCH` if there is none; `InvalidData` if the file is malformed.
    pub fn of(pid: u32) -> io::Result<Self> {
        let path = format!("/proc/{pid}/stat");
        let stat = String::from_utf8_lossy_owned(fs::read(&path)?);
        Self::parse(&stat)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("{path}: {stat:?}")))
    }

    fn parse(stat: &str) -> Option<Self> {
        // Field 2 is the command name in parentheses, which may contain any bytes, including spaces
        // and `)`. So counting starts after the last `)`, with field 3 of proc_pid_stat(5).
        let (_, after_name) = stat.rsplit_once(')')?;
        let field = |number: usize| after_name.split_ascii_whitespace().nth(number - 3);

        Some(Self {
            is_zombie: field(3)? == "Z",
            parent: field(4)?.parse().ok()?,
            start_time: field(22)?.parse().ok()?,
        })
    }
}

impl PidFd {
    /// Opens the process that currently has this PID. This is race-free only for your own children,
    /// since any other process may have exited and had its PID reused.
    ///
    /// # Errors
    ///
    /// `ESRCH` if there is none; `EMFILE` at the limit of open files.
    pub fn open(pid: u32) -> io::Result<Self> {
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let fd = pidfd_open(pid.ok_or(Errno::ESRCH)?, PidfdFlags::empty())?;
        Ok(Self { fd })
    }

    /// Sends a signal. Returns whether the process existed.
    ///
    /// # Errors
    ///
    /// `EPERM` if it belongs to another user.
    pub fn kill(&self, signal: Signal) -> io::Result<bool> {
        let signal = rustix::process::Signal::from_named_raw(signal as i32).ok_or(Errno::EINVAL)?;
        match pidfd_send_signal(&self.fd, signal) {
            Ok(()) => Ok(true),
            Err(rustix::io::Errno::SRCH) => Ok(false),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Duplicates one of the process's descriptors, which requires permission to ptrace it.
    pub(crate) fn copy_descriptor(&self, number: libc::c_int) -> io::Result<OwnedFd> {
        Ok(pidfd_getfd(&self.fd, number, PidfdGetfdFlags::empty())?)
    }

    /// Reaps the process if it is our child and has exited.
    pub(crate) fn reap(&self) {
        let _ = waitid(
            Id::PIDFd(self.fd.as_fd()),
            WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG,
        );
    }

    /// Waits up to `timeout` (capped at 24 days) for the process to exit, and returns whether it
    /// did. The process need not be a child.
    ///
    /// # Errors
    ///
    /// See `poll(2)`.
    pub fn wait_ended(&self, timeout: Duration) -> io::Result<bool> {
        let millis = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
        let timeout = PollTimeout::try_from(millis).unwrap_or(PollTimeout::MAX);

        // A pidfd becomes readable when its process exits.
        let mut fds = [PollFd::new(self.fd.as_fd(), PollFlags::POLLIN)];
        match poll(&mut fds, timeout) {
            Err(Errno::EINTR) => Ok(false),
            ready => Ok(ready? > 0),
        }
    }

    /// Whether the process has exited.
    ///
    /// # Errors
    ///
    /// See `poll(2)`.
    pub fn has_ended(&self) -> io::Result<bool> {
        self.wait_ended(Duration::ZERO)
    }
}

impl AsFd for PidFd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl From<PidFd> for OwnedFd {
    fn from(process: PidFd) -> Self {
        process.fd
    }
}

/// Reads the random id of the current boot, without its newline. A saved [`ProcessId`] is valid only
/// as long as this stays the same.
///
/// # Errors
///
/// [`BOOT_ID_PATH`] cannot be read.
pub fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string(BOOT_ID_PATH)?.trim().to_owned())
}

/// Makes the kernel kill the child when the thread that spawned it exits, even if that is because
/// this process was killed.
pub fn kill_with_parent_thread(command: &mut Command) {
    // SAFETY: the function only makes a system call, which is allowed between fork and exec.
    unsafe {
        command.pre_exec(|| Ok(prctl::set_pdeathsig(Signal::SIGKILL)?));
    }
}

/// Ensures that the child inherits only standard input, output and error.
///
/// Rust opens everything with `O_CLOEXEC`, but descriptors from socket activation or a C library may
/// lack that flag. A child that inherited a listening socket would keep its port in use.
///
/// ```
/// use std::process::Command;
/// use overlay_linux::process::inherit_only_stdio;
///
/// let mut command = Command::new("true");
/// inherit_only_stdio(&mut command); // with tokio: `command.as_std_mut()`
/// command.status()?;
/// # Ok::<(), std::io::Error>(())
/// ```
pub fn inherit_only_stdio(command: &mut Command) {
    // The descriptors are marked rather than closed, because the standard library still needs one
    // of them to report a failed exec.
    //
    // SAFETY: both functions only make system calls and use the stack, which is allowed between
    // fork and exec.
    unsafe {
        command.pre_exec(|| set_cloexec_on_range().or_else(|_| set_cloexec_on_each()));
    }
}

/// Mounts a fresh `/proc` in the child before it execs. Use this for the first process in new PID
/// and mount namespaces.
pub fn mount_proc_before_exec(command: &mut Command) {
    // SAFETY: the function copies short constant strings to the stack and makes a system call,
    // which is allowed between fork and exec.
    unsafe {
        command.pre_exec(|| mount::proc(Path::new("/proc")));
    }
}

/// Fails under a seccomp profile that does not allow `close_range(2)`.
fn set_cloexec_on_range() -> nix::Result<()> {
    let last = libc::c_uint::MAX;
    let flags = libc::CLOSE_RANGE_CLOEXEC;

    // SAFETY: the arguments of close_range(2) are integers, and with this flag it closes nothing.
    let result = unsafe { libc::syscall(libc::SYS_close_range, FIRST_NON_STDIO, last, flags) };
    Errno::result(result).map(drop)
}

/// The fallback for such a profile. It lists the open descriptors, because trying every number up to
/// `RLIMIT_NOFILE` can take minutes. `readdir(3)` is not an option, since it allocates.
fn set_cloexec_on_each() -> io::Result<()> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let dir = open(c"/proc/self/fd", flags, Mode::empty())?;

    let mut buffer = [MaybeUninit::uninit(); 2048];
    let mut entries = RawDir::new(dir, &mut buffer);
    while let Some(entry) = entries.next() {
        if let Ok(name) = entry?.file_name().to_str()
            && let Ok(fd @ FIRST_NON_STDIO..) = name.parse()
        {
            // SAFETY: the arguments of F_SETFD are integers.
            Errno::result(unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) })?;
        }
    }
    Ok(())
}

/// The file that [`boot_id`] reads.
pub const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

const FIRST_NON_STDIO: libc::c_int = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_inherits_only_stdio_with_and_without_close_range() {
        // These are more than the fallback lists with one system call.
        let null = fs::File::open("/dev/null").unwrap();
        let _inheritable: Vec<_> = (0..150).map(|_| nix::unistd::dup(&null).unwrap()).collect();

        assert!(count_in_child(|_| {}) > 150);

        // The fourth descriptor is the directory that `ls` reads.
        assert_eq!(count_in_child(inherit_only_stdio), 4);
        let with_fallback = count_in_child(|command| {
            // SAFETY: as in `inherit_only_stdio`.
            unsafe { command.pre_exec(set_cloexec_on_each) };
        });
        assert_eq!(with_fallback, 4);
    }

    #[test]
    fn the_name_may_contain_parentheses_and_blanks() {
        let fields: Vec<String> = (3..=52).map(|field| field.to_string()).collect();
        let stat = format!("7 (a) b (c)) {}", fields.join(" "));
        let expected = ProcessStat {
            is_zombie: false,
            parent: 4,
            start_time: 22,
        };

        assert_eq!(ProcessStat::parse(&stat), Some(expected));
        assert_eq!(ProcessStat::parse("7 (a"), None);
    }

    #[test]
    fn the_name_need_not_be_utf8() {
        // A thread has a name and a `stat` file of its own.
        let thread = std::thread::spawn(|| {
            let id = nix::unistd::gettid().as_raw().cast_unsigned();
            let before = ProcessStat::of(id).unwrap();

            prctl::set_name(c"a) Z 1 (\n\xc3").unwrap();
            assert_eq!(ProcessStat::of(id).unwrap(), before);
            assert_eq!(before.parent, std::os::unix::process::parent_id());
        });
        thread.join().unwrap();
    }

    /// The number of descriptors that are open in a child process.
    fn count_in_child(prepare: fn(&mut Command)) -> usize {
        let mut command = Command::new("ls");
        prepare(command.arg("/proc/self/fd"));

        let listing = command.output().unwrap().stdout;
        listing.split(|&byte| byte == b'\n').count() - 1
    }
}
