//! Sets up a task's mounts and hostname. These calls require `CAP_SYS_ADMIN` over the namespace
//! that they change.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::panic::resume_unwind;
use std::path::Path;
use std::thread;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

/// Makes all mounts private, so that later mounts are not propagated between this and the parent
/// namespace. Call it first in a new mount namespace.
///
/// # Errors
///
/// `EPERM` without `CAP_SYS_ADMIN`.
pub fn make_private() -> io::Result<()> {
    let flags = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(NONE, "/", NONE, flags, NONE)?;
    Ok(())
}

/// Mounts the `/proc` of the current PID namespace at `path`.
///
/// # Errors
///
/// See `mount(2)`. `EPERM` can also mean that parts of the current `/proc` are masked, as in some
/// containers.
pub fn proc(path: &Path) -> io::Result<()> {
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("proc"), path, Some("proc"), flags, NONE)?;
    Ok(())
}

/// Mounts a tmpfs limited to `max_bytes` at `path`.
///
/// # Errors
///
/// See `mount(2)`.
pub fn tmpfs(path: &Path, max_bytes: u64) -> io::Result<()> {
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let options = format!("size={max_bytes}");
    mount(Some("tmpfs"), path, Some("tmpfs"), flags, Some(&*options))?;
    Ok(())
}

/// Bind mounts a file or directory `source` at `target`. A missing `target` is created.
///
/// If `target` is a symbolic link, as `/etc/resolv.conf` often is, the file that it refers to is
/// used.
///
/// # Errors
///
/// Fails if `target` cannot be created or `mount(2)` fails.
pub fn bind(source: &Path, target: &Path) -> io::Result<()> {
    if !target.exists() {
        create_mount_point(source, target)?;
    }

    let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
    mount(Some(source), target, NONE, flags, NONE)?;
    Ok(())
}

/// Bind mounts the socket `source` in place of the socket `target` of another mount namespace, such
/// as `/proc/PID/ns/mnt`. Does nothing if `target` already is that socket, or is not a socket.
///
/// A bind mount refers to an inode, so it stops working when a server creates its socket again.
///
/// # Errors
///
/// One of the paths does not exist, or this process has no privileges over the namespace.
pub fn replace_socket(
    namespace: &File,
    source: &Path,
    target: &Path,
    is_read_only: bool,
) -> io::Result<()> {
    let wanted = fs::metadata(source)?;

    // This bind mount belongs to no namespace yet.
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let tree = open_tree(CWD, source, flags)?;

    in_namespace(namespace, || {
        let found = fs::metadata(target)?;
        let is_current = (found.dev(), found.ino()) == (wanted.dev(), wanted.ino());
        if is_current || !found.file_type().is_socket() {
            return Ok(());
        }

        // Nothing can be mounted on top of a deleted file. `EINVAL` means that there is no mount.
        match umount2(target, MntFlags::MNT_DETACH) {
            Ok(()) | Err(Errno::EINVAL) => {}
            Err(errno) => return Err(errno.into()),
        }
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_SYMLINKS;
        move_mount(&tree, "", CWD, target, flags)?;

        mount(NONE, target, NONE, MsFlags::MS_PRIVATE, NONE)?;
        if is_read_only {
            let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
            mount(NONE, target, NONE, flags, NONE)?;
        }
        Ok(())
    })
}

/// Sets the host name of the current UTS namespace (see
/// [`Namespaces::HOSTNAME`](crate::userns::Namespaces::HOSTNAME)).
///
/// # Errors
///
/// `EPERM` without `CAP_SYS_ADMIN`; `InvalidInput` if it is longer than 64 bytes.
pub fn set_hostname(name: &str) -> io::Result<()> {
    Ok(nix::unistd::sethostname(name)?)
}

/// Runs `work` on a new thread, whose root directory is that of the mount namespace.
fn in_namespace(namespace: &File, work: impl FnOnce() -> io::Result<()> + Send) -> io::Result<()> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, || {
            unshare(CloneFlags::CLONE_FS)?;
            setns(namespace, CloneFlags::CLONE_NEWNS)?;
            work()
        })?;
        thread.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}

/// The kernel mounts a directory only on a directory, and a file only on a file.
fn create_mount_point(source: &Path, target: &Path) -> io::Result<()> {
    if source.is_dir() {
        return fs::create_dir_all(target);
    }

    if let Some(parent) = target.parent() {
        fs::create_dir_all(parent)?;
    }
    File::options().create(true).append(true).open(target)?;
    Ok(())
}

/// An unused argument of `mount(2)`.
const NONE: Option<&str> = None;
