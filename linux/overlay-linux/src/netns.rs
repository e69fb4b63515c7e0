//! Network namespaces, held by a file descriptor.
//!
//! A namespace exists as long as a process is in it, a file descriptor refers to it, or it is bind
//! mounted somewhere. [`NetNs`] is such a descriptor: dropping the last one deletes the namespace
//! with all its links.

use std::fmt;
use std::fs::{self, File};
use std::hash::{Hash, Hasher};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::os::unix::net::UnixDatagram;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::thread;

use nix::errno::Errno;
use nix::libc::{self, NETLINK_ROUTE, RTM_SETLINK};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns};
use nix::sys::stat::stat;
use nix::sys::statfs::{NSFS_MAGIC, fstatfs};
use nix::unistd::{getpid, gettid};

use crate::netlink::Socket;
use crate::userns::{Namespaces, unshare};

/// A network namespace, kept alive by an open file descriptor.
///
/// Two handles are equal if they refer to the same namespace.
///
/// ```no_run
/// use overlay_linux::netns::NetNs;
///
/// let task = NetNs::create()?;
/// let listener = task.run(|| std::net::TcpListener::bind("127.0.0.1:80"))??;
/// # Ok::<(), std::io::Error>(())
/// ```
pub struct NetNs {
    fd: OwnedFd,
    device: u64,
    inode: u64,
}

impl NetNs {
    /// Creates a namespace and brings its loopback interface up.
    ///
    /// The calling thread stays in its own namespace. No process is forked.
    ///
    /// # Errors
    ///
    /// `PermissionDenied` without `CAP_SYS_ADMIN` in the current user namespace, and `QuotaExceeded`
    /// at the limit `user.max_net_namespaces`.
    pub fn create() -> io::Result<Self> {
        on_new_thread(|| {
            unshare(Namespaces::NETWORK)?;
            set_loopback_up()?;
            Self::current()
        })?
    }

    /// Opens the namespace of the calling thread.
    ///
    /// # Errors
    ///
    /// Fails if `/proc/thread-self/ns/net` cannot be opened.
    pub fn current() -> io::Result<Self> {
        Self::of_file(File::open("/proc/thread-self/ns/net")?)
    }

    /// Opens the namespace at `path`, such as `/run/netns/blue` or `/proc/1/ns/net`.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be opened, or with `InvalidInput` if it is not a network namespace.
    /// Other files are never opened for reading, so a FIFO cannot block the call and a device sees
    /// no side effects.
    pub fn open(path: impl AsRef<Path>) -> io::Result<Self> {
        let path = path.as_ref();
        let location = File::options()
            .read(true)
            .custom_flags(libc::O_PATH)
            .open(path)?;
        if fstatfs(&location)?.filesystem_type() != NSFS_MAGIC {
            return Err(no_namespace(path));
        }

        // Reopen through the descriptor, because the path could have been swapped since the check.
        let netns = Self::of_file(File::open(proc_path(&location))?)?;
        if !is_network_namespace(&netns.fd) {
            return Err(no_namespace(path));
        }
        Ok(netns)
    }

    fn of_file(file: File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        Ok(Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            fd: file.into(),
        })
    }

    /// Opens the namespace of the process `pid`.
    ///
    /// # Errors
    ///
    /// `NotFound` if there is no such process; `PermissionDenied` if it belongs to another user.
    pub fn of_process(pid: u32) -> io::Result<Self> {
        Self::open(format!("/proc/{pid}/ns/net"))
    }

    /// Bind mounts the namespace at `path`, so that it outlives this process.
    ///
    /// A missing file is created. [`unpin`](Self::unpin) is the reverse.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be created or `mount(2)` fails.
    pub fn pin(&self, path: &Path) -> io::Result<()> {
        File::options().create(true).append(true).open(path)?;
        mount(
            Some(&proc_path(&self.fd)),
            path,
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        )?;
        Ok(())
    }

    /// Unmounts a namespace that [`pin`](Self::pin) has mounted, and deletes the file.
    ///
    /// # Errors
    ///
    /// Fails with `InvalidInput` if nothing is mounted there, or if the file cannot be deleted.
    pub fn unpin(path: &Path) -> io::Result<()> {
        umount2(path, MntFlags::MNT_DETACH)?;
        fs::remove_file(path)
    }

    /// Runs `work` on a new thread in this namespace and waits for the result.
    ///
    /// Sockets that `work` opens stay in this namespace, whichever thread uses them later. A panic
    /// in `work` propagates to the caller.
    ///
    /// # Errors
    ///
    /// Fails without running `work` if the thread cannot be started or `setns(2)` fails.
    pub fn run<R: Send>(&self, work: impl FnOnce() -> R + Send) -> io::Result<R> {
        on_new_thread(|| {
            setns(&self.fd, CloneFlags::CLONE_NEWNET)?;
            Ok(work())
        })?
    }

    /// Moves the calling thread into this namespace, for the rest of its life.
    ///
    /// This is meant for the threads of a dedicated runtime (see `on_thread_start` in tokio's
    /// `Builder`). Otherwise prefer [`run`](Self::run).
    ///
    /// # Errors
    ///
    /// See `setns(2)`.
    pub fn enter(&self) -> io::Result<()> {
        Ok(setns(&self.fd, CloneFlags::CLONE_NEWNET)?)
    }

    /// A handle to a file that is not a namespace.
    #[cfg(test)]
    pub(crate) fn that_cannot_be_entered() -> Self {
        Self {
            fd: File::open("/dev/null").unwrap().into(),
            device: 0,
            inode: 0,
        }
    }

    /// The namespace's inode number, as in `net:[4026531840]`.
    #[must_use]
    pub const fn inode(&self) -> u64 {
        self.inode
    }

    /// Returns an id that is unique until the next reboot (`SO_NETNS_COOKIE`), unlike the
    /// [`inode`](Self::inode), which the kernel reuses once a namespace is deleted.
    ///
    /// # Errors
    ///
    /// Fails if the namespace cannot be entered or a socket cannot be opened in it.
    pub fn cookie(&self) -> io::Result<u64> {
        let socket = visit(self, UnixDatagram::unbound)??;
        let mut cookie = 0_u64;
        let mut len: libc::socklen_t = 8;

        // SAFETY: the kernel writes at most `len` bytes to `cookie`, which has 8.
        let result = unsafe {
            libc::getsockopt(
                socket.as_raw_fd(),
                libc::SOL_SOCKET,
                SO_NETNS_COOKIE,
                (&raw mut cookie).cast(),
                &raw mut len,
            )
        };
        Errno::result(result)?;
        Ok(cookie)
    }

    /// Whether `path` still refers to this namespace, which it stops doing after an unmount or, for
    /// `/proc/PID/ns/net`, when the process exits. Costs one `stat(2)`.
    ///
    /// # Errors
    ///
    /// See `stat(2)`. A missing path is not an error.
    pub fn is_at(&self, path: impl AsRef<Path>) -> io::Result<bool> {
        match stat(path.as_ref()) {
            Ok(status) => Ok((status.st_dev, status.st_ino) == (self.device, self.inode)),
            // `ESRCH` means that the process exited during the call.
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ESRCH) => Ok(false),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Duplicates the handle.
    ///
    /// # Errors
    ///
    /// `EMFILE` at the limit of open files.
    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self {
            fd: self.fd.try_clone()?,
            device: self.device,
            inode: self.inode,
        })
    }
}

impl AsFd for NetNs {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl From<NetNs> for OwnedFd {
    fn from(netns: NetNs) -> Self {
        netns.fd
    }
}

impl PartialEq for NetNs {
    fn eq(&self, other: &Self) -> bool {
        (self.device, self.inode) == (other.device, other.inode)
    }
}

impl Eq for NetNs {}

impl Hash for NetNs {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.device, self.inode).hash(state);
    }
}

impl fmt::Debug for NetNs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "net:[{}]", self.inode)
    }
}

/// Like [`NetNs::run`], but moves the calling thread into the namespace and back, which is far cheaper
/// than starting one.
///
/// This is for a few system calls, such as opening a socket or writing a sysctl. `work` must not change the
/// thread's namespaces or privileges, or start threads that outlive it.
///
/// # Errors
///
/// Fails without running `work` if the namespace cannot be entered.
pub fn visit<R: Send>(netns: &NetNs, work: impl FnOnce() -> R + Send) -> io::Result<R> {
    let home = NetNs::current()?;
    if home == *netns {
        return Ok(work());
    }

    // Other programs take the namespace of the main thread for that of the process. And a thread may lack the
    // privilege to return, if its namespace belongs to an outer user namespace.
    if gettid() == getpid() || home.enter().is_err() {
        return netns.run(work);
    }

    netns.enter()?;
    let _visit = Visit { home };
    Ok(work())
}

/// Takes the calling thread back to its namespace, even after a panic.
struct Visit {
    home: NetNs,
}

impl Drop for Visit {
    fn drop(&mut self) {
        // The same call has just succeeded. A thread that stayed would apply the host's changes to a workload.
        if self.home.enter().is_err() {
            std::process::abort();
        }
    }
}

/// Runs `work` on a new thread, so that no other code runs on a thread whose namespace has changed.
fn on_new_thread<R: Send>(work: impl FnOnce() -> R + Send) -> io::Result<R> {
    let mut result = None;
    run_thread(Box::new(|| result = Some(work())))?;
    Ok(result.expect("the thread has ended without a panic"))
}

fn run_thread(work: Box<dyn FnOnce() + Send + '_>) -> io::Result<()> {
    #[cfg(feature = "tracing")]
    let work = {
        let span = tracing::Span::current();
        move || span.in_scope(work)
    };

    thread::scope(|scope| {
        let thread = thread::Builder::new()
            .name("netns".to_owned())
            .spawn_scoped(scope, work)?;
        thread.join().map_err(|panic| resume_unwind(panic))
    })
}

/// Brings up the loopback interface in the calling thread's namespace.
fn set_loopback_up() -> io::Result<()> {
    // `struct ifinfomsg`: family and type are 0, then the index, the flags and the mask of the
    // flags to change.
    let up = libc::IFF_UP.to_ne_bytes();
    let message = [[0; 4], LOOPBACK_INDEX.to_ne_bytes(), up, up].concat();

    let mut socket = Socket::open(NETLINK_ROUTE)?;
    socket.request(RTM_SETLINK, 0, &[&message], |_| Ok(()))?;
    Ok(())
}

fn proc_path(file: &impl AsRawFd) -> PathBuf {
    PathBuf::from(format!("/proc/thread-self/fd/{}", file.as_raw_fd()))
}

fn no_namespace(path: &Path) -> io::Error {
    let message = format!("{} is not a network namespace", path.display());
    io::Error::new(io::ErrorKind::InvalidInput, message)
}

fn is_network_namespace(fd: &OwnedFd) -> bool {
    // SAFETY: this ioctl has no argument, so the kernel does not access memory of this process.
    let kind = unsafe { namespace_type(fd.as_raw_fd()) };
    kind == Ok(libc::CLONE_NEWNET)
}

nix::ioctl_none!(
    /// `NS_GET_NSTYPE` of `ioctl_ns(2)`.
    namespace_type,
    0xb7,
    0x3
);

/// The loopback interface has this index in every namespace.
const LOOPBACK_INDEX: i32 = 1;
/// From `asm-generic/socket.h`.
const SO_NETNS_COOKIE: i32 = 71;
