//! Sets up a task's mounts and hostname. These calls require `CAP_SYS_ADMIN` over the namespace
//! that they change.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use nix::mount::{MsFlags, mount};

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

/// Sets the host name of the current UTS namespace (see
/// [`Namespaces::HOSTNAME`](crate::userns::Namespaces::HOSTNAME)).
///
/// # Errors
///
/// `EPERM` without `CAP_SYS_ADMIN`; `InvalidInput` if it is longer than 64 bytes.
pub fn set_hostname(name: &str) -> io::Result<()> {
    Ok(nix::unistd::sethostname(name)?)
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
