//! Processes, identified by number and start time or by a descriptor. The kernel reuses numbers.

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;

pub use nix::sys::signal::Signal;

use crate::mount;

/// Identifies a process until the next reboot: its number and its start time, in ticks since boot.
///
/// A program can write both to a file and use them after its restart.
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
/// assert!(!id.kill(Signal::SIGKILL)?); // also if another process has got the number
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ProcessId {
    /// The number.
    pub pid: u32,
    /// Field 22 of `/proc/<pid>/stat`.
    pub start_time: u64,
}

/// A descriptor of a process. It refers to the same process even after its end.
#[derive(Debug)]
pub struct PidFd {
    fd: OwnedFd,
}

impl ProcessId {
    /// The identity of the process that currently has this number.
    ///
    /// # Errors
    ///
    /// `NotFound` if there is none; `InvalidData` if `/proc/<pid>/stat` is malformed.
    pub fn of(pid: u32) -> io::Result<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let start_time = start_time(&stat).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("/proc/{pid}/stat: {stat:?}"),
            )
        })?;
        Ok(Self { pid, start_time })
    }

    /// Opens a descriptor; `None`: the process does not exist any more.
    ///
    /// # Errors
    ///
    /// Those of `pidfd_open(2)` and of reading `/proc`.
    pub fn open(self) -> io::Result<Option<PidFd>> {
        let fd = match PidFd::open(self.pid) {
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => return Ok(None),
            fd => fd?,
        };

        // The start time is checked after opening, so it belongs to the process of the descriptor.
        match Self::of(self.pid) {
            Ok(current) if current == self => Ok(Some(fd)),
            Ok(_) => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Sends a signal to this process, never to another one with the same number. Returns whether
    /// the process existed.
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

    /// Whether the process runs. `false` for zombies.
    #[must_use]
    pub fn is_alive(self) -> bool {
        let Ok(Some(fd)) = self.open() else {
            return false;
        };
        matches!(fd.has_ended(), Ok(false))
    }
}

impl PidFd {
    /// Opens the process that currently has this number. Use it for children; other processes may
    /// have ended, and another one may have the number.
    ///
    /// # Errors
    ///
    /// `ESRCH` if there is none; `EMFILE` at the limit of open files.
    pub fn open(pid: u32) -> io::Result<Self> {
        let pid = libc::pid_t::try_from(pid).map_err(|_| Errno::ESRCH)?;

        // SAFETY: the arguments of pidfd_open(2) are integers.
        let result = Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) })?;
        let raw_fd = libc::c_int::try_from(result).map_err(|_| Errno::EBADF)?;

        // SAFETY: the descriptor is new, so nothing else owns it.
        let fd = unsafe { OwnedFd::from_raw_fd(raw_fd) };
        Ok(Self { fd })
    }

    /// Sends a signal. Returns whether the process existed.
    ///
    /// # Errors
    ///
    /// `EPERM` if it belongs to another user.
    pub fn kill(&self, signal: Signal) -> io::Result<bool> {
        let fd = self.fd.as_raw_fd();
        let signal = signal as libc::c_int;
        let info = std::ptr::null::<libc::siginfo_t>();

        // SAFETY: with a null `info`, pidfd_send_signal(2) accesses no memory of this process.
        let sent = unsafe { libc::syscall(libc::SYS_pidfd_send_signal, fd, signal, info, 0) };
        match Errno::result(sent) {
            Ok(_) => Ok(true),
            Err(Errno::ESRCH) => Ok(false),
            Err(errno) => Err(errno.into()),
        }
    }

    /// A copy of one of the process's descriptors. It needs the permission to trace the process.
    pub(crate) fn copy_descriptor(&self, number: libc::c_int) -> io::Result<OwnedFd> {
        let process = self.fd.as_raw_fd();

        // SAFETY: the arguments of pidfd_getfd(2) are integers.
        let result = unsafe { libc::syscall(libc::SYS_pidfd_getfd, process, number, 0) };
        let raw_fd = libc::c_int::try_from(Errno::result(result)?).map_err(|_| Errno::EBADF)?;

        // SAFETY: the descriptor is new, so nothing else owns it.
        Ok(unsafe { OwnedFd::from_raw_fd(raw_fd) })
    }

    /// Waits until the process ends, which need not be a child, or until the timeout (at most 24
    /// days). Returns whether it ended.
    ///
    /// # Errors
    ///
    /// Those of `poll(2)`.
    pub fn wait_ended(&self, timeout: Duration) -> io::Result<bool> {
        let millis = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
        let timeout = PollTimeout::try_from(millis).unwrap_or(PollTimeout::MAX);

        // A pidfd becomes readable when its process ends.
        let mut fds = [PollFd::new(self.fd.as_fd(), PollFlags::POLLIN)];
        match poll(&mut fds, timeout) {
            Err(Errno::EINTR) => Ok(false),
            ready => Ok(ready? > 0),
        }
    }

    /// Whether the process ended.
    ///
    /// # Errors
    ///
    /// Those of `poll(2)`.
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

/// Makes the kernel kill the program of `command` when the thread that starts it ends, also if the
/// whole process is killed.
pub fn kill_with_parent_thread(command: &mut Command) {
    // SAFETY: the function only makes a system call, which is allowed between fork and exec.
    unsafe {
        command.pre_exec(|| Ok(prctl::set_pdeathsig(Signal::SIGKILL)?));
    }
}

/// Mounts a new `/proc` before the program of `command` starts. Use it for the first process of new
/// PID and mount namespaces.
pub fn mount_proc_before_exec(command: &mut Command) {
    // SAFETY: the function copies short constant strings to the stack and makes a system call,
    // which is allowed between fork and exec.
    unsafe {
        command.pre_exec(|| mount::proc(Path::new("/proc")));
    }
}

/// The 22nd field. The second one is a name in parentheses, which may contain parentheses and
/// blanks.
fn start_time(stat: &str) -> Option<u64> {
    let (_, rest) = stat.rsplit_once(')')?;
    rest.split_ascii_whitespace().nth(19)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::start_time;

    #[test]
    fn the_name_may_contain_parentheses_and_blanks() {
        let fields: Vec<String> = (3..=52).map(|field| field.to_string()).collect();
        let stat = format!("7 (a) b (c)) {}", fields.join(" "));
        assert_eq!(start_time(&stat), Some(22));
        assert_eq!(start_time("7 (a"), None);
    }
}
