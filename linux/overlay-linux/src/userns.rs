//! Entering user namespaces and unsharing other kinds.

use std::fs;
use std::io;
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::sched::CloneFlags;
use nix::unistd::{getegid, geteuid};

/// A set of namespace types. Combine them with `|`.
///
/// ```
/// use overlay_linux::userns::Namespaces;
///
/// let task = Namespaces::MOUNT | Namespaces::HOSTNAME | Namespaces::IPC | Namespaces::PID;
/// # let _ = task;
/// ```
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Namespaces(CloneFlags);

impl Namespaces {
    /// Mounts.
    pub const MOUNT: Self = Self(CloneFlags::CLONE_NEWNS);
    /// Process ids. The next child becomes PID 1, while the caller stays in its current namespace.
    pub const PID: Self = Self(CloneFlags::CLONE_NEWPID);
    /// Host and domain name.
    pub const HOSTNAME: Self = Self(CloneFlags::CLONE_NEWUTS);
    /// System V and POSIX message queues, semaphores, shared memory.
    pub const IPC: Self = Self(CloneFlags::CLONE_NEWIPC);
    /// Interfaces, routes, firewall, ports.
    pub const NETWORK: Self = Self(CloneFlags::CLONE_NEWNET);
}

impl std::ops::BitOr for Namespaces {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// Moves the calling thread into new namespaces.
///
/// Other threads are unaffected, so call this before starting any.
///
/// # Errors
///
/// `PermissionDenied` without `CAP_SYS_ADMIN` in the user namespace, and `QuotaExceeded` at a limit
/// `user.max_*_namespaces`. The message gives the cause and the remedy. The thread may have entered
/// some of the namespaces.
pub fn unshare(namespaces: Namespaces) -> io::Result<()> {
    // One at a time, because the kernel does not say which one it refuses.
    for (kind, name) in KINDS {
        if namespaces.0.contains(kind.0) {
            nix::sched::unshare(kind.0).map_err(|errno| explain_refusal(name, errno))?;
        }
    }
    Ok(())
}

/// Moves the process into a new user namespace, in which it is root: user and group 0 with all
/// capabilities.
///
/// The process gains no privileges outside the namespace. Inside it, the user's files appear to
/// belong to root and all others to `nobody`.
///
/// The process must be single-threaded, so call this at the start of `main` or after joining all
/// other threads. It waits up to a second for threads that are still exiting.
///
/// # Errors
///
/// [`UserNsError`] explains the cause and the fix. The process is left unchanged, except after
/// [`UserNsError::Map`].
pub fn enter_as_root() -> Result<(), UserNsError> {
    // Read the ids first, because they are `nobody` in the new namespace until the maps are written.
    let user = geteuid();
    let group = getegid();
    unshare_when_alone().map_err(explain)?;

    // Without privilege, `gid_map` can be written only after setgroups(2) is denied.
    write("/proc/self/setgroups", "deny".to_owned())?;
    write("/proc/self/uid_map", format!("0 {user} 1"))?;
    write("/proc/self/gid_map", format!("0 {group} 1"))
}

/// Whether the process is root on the host, rather than only in a user namespace. Advice to run it as
/// root is then of no use.
#[must_use]
pub fn is_host_root() -> bool {
    // A kernel without user namespaces has no such file.
    let is_remapped = fs::read_to_string("/proc/self/uid_map")
        .is_ok_and(|map| !map.split_whitespace().take(2).eq(["0", "0"]));
    geteuid().is_root() && !is_remapped
}

/// Why the process cannot enter a user namespace.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum UserNsError {
    /// Unprivileged user namespaces are disabled by Debian's sysctl.
    #[error(
        "user namespaces are disabled: set kernel.unprivileged_userns_clone=1{}",
        or_as_root()
    )]
    Disabled,
    /// AppArmor (Ubuntu 23.10 and later) restricts user namespaces to programs with a profile.
    #[error(
        "AppArmor does not allow this program to create user namespaces: set \
         kernel.apparmor_restrict_unprivileged_userns=0, add a profile with `userns,`{}",
        or_as_root()
    )]
    AppArmor,
    /// The limit on user namespaces has been reached. Some distributions set it to 0.
    #[error(
        "the maximum number of user namespaces is reached: increase user.max_user_namespaces (now {limit}){}",
        or_as_root()
    )]
    Limit { limit: u64 },
    /// The process has more than one thread, or shares its root directory.
    #[error(
        "a process with several threads cannot enter a user namespace: enter it before starting threads"
    )]
    Threads,
    /// Another reason, such as a container's seccomp filter or a chroot.
    #[error("user namespaces are not allowed here ({}), maybe because of a container or a chroot: leave it{}", errno.desc(), or_as_root())]
    Forbidden { errno: Errno },
    /// The id maps could not be written, which leaves the process stuck as `nobody` in the new
    /// namespace.
    #[error("write {path}: {source}")]
    Map {
        path: &'static str,
        source: io::Error,
    },
}

fn or_as_root() -> &'static str {
    if is_host_root() {
        ""
    } else {
        ", or run as root"
    }
}

/// Retries on `EINVAL`, because joining a thread returns slightly before the kernel has removed it
/// from the process.
fn unshare_when_alone() -> Result<(), Errno> {
    for _ in 0..100 {
        match nix::sched::unshare(CloneFlags::CLONE_NEWUSER) {
            Err(Errno::EINVAL) => thread::sleep(Duration::from_millis(10)),
            result => return result,
        }
    }
    Err(Errno::EINVAL)
}

/// The kernel's own texts mislead: at a limit, it reports "No space left on device".
fn explain_refusal(kind: &str, errno: Errno) -> io::Error {
    if errno == Errno::ENOSPC {
        let message = format!(
            "the limit on {kind} namespaces is reached: raise it on the host with `{}`",
            crate::shell!("sudo sysctl user.max_{kind}_namespaces=1000000", kind)
        );
        io::Error::new(io::ErrorKind::QuotaExceeded, message)
    } else if errno == Errno::EPERM || errno == Errno::EACCES {
        let message = format!(
            "creating {kind} namespaces is not permitted: this needs CAP_SYS_ADMIN, so make the container privileged if there is one, check AppArmor and SELinux{}",
            or_as_root()
        );
        io::Error::new(io::ErrorKind::PermissionDenied, message)
    } else if errno == Errno::EINVAL {
        let message =
            format!("{kind} namespaces are not available: use a kernel that is built with them");
        io::Error::new(io::ErrorKind::Unsupported, message)
    } else {
        errno.into()
    }
}

/// Works out why a user namespace was refused.
fn explain(errno: Errno) -> UserNsError {
    let denied = errno == Errno::EPERM || errno == Errno::EACCES;
    if errno == Errno::EINVAL {
        UserNsError::Threads
    } else if errno == Errno::ENOSPC || errno == Errno::EUSERS {
        UserNsError::Limit {
            limit: number("user/max_user_namespaces").unwrap_or(0),
        }
    } else if denied && number("kernel/unprivileged_userns_clone") == Some(0) {
        UserNsError::Disabled
    } else if denied && apparmor_restricts() {
        UserNsError::AppArmor
    } else {
        UserNsError::Forbidden { errno }
    }
}

fn write(path: &'static str, line: String) -> Result<(), UserNsError> {
    fs::write(path, line).map_err(|source| match source.raw_os_error().map(Errno::from_raw) {
        // AppArmor lets the process create the namespace, but gives it no capabilities in it.
        Some(Errno::EPERM | Errno::EACCES) if apparmor_restricts() => UserNsError::AppArmor,
        _ => UserNsError::Map { path, source },
    })
}

fn apparmor_restricts() -> bool {
    number("kernel/apparmor_restrict_unprivileged_userns") == Some(1)
}

fn number(sysctl: &str) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/sys/{sysctl}")).ok()?;
    text.trim().parse().ok()
}

/// The names are those in `/proc/sys/user`.
const KINDS: [(Namespaces, &str); 5] = [
    (Namespaces::NETWORK, "net"),
    (Namespaces::MOUNT, "mnt"),
    (Namespaces::HOSTNAME, "uts"),
    (Namespaces::IPC, "ipc"),
    (Namespaces::PID, "pid"),
];
