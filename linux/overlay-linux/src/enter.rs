//! Enters a network namespace with substitute files in `/etc`, like `ip netns exec`.

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns};

use crate::netns::NetNs;
use crate::userns::{self, Namespaces};

/// Moves the calling thread into `netns` and into a new mount namespace, in which each path in
/// `files` is overlaid with the given content. Paths that do not exist are skipped. Other threads
/// are unaffected.
///
/// An unprivileged process first joins the user namespace that owns `netns`. This requires that the
/// process is single-threaded and that its user created that namespace.
///
/// # Errors
///
/// See `setns(2)`, `unshare(2)` and `mount(2)`. After an error, the thread may already be in some
/// of the new namespaces.
pub fn enter_with_files(netns: &NetNs, files: &[(&Path, &str)]) -> io::Result<()> {
    match netns.enter() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            setns(owner_of(netns)?, CloneFlags::CLONE_NEWUSER).map_err(|_| error)?;
            netns.enter()?;
        }
        result => result?,
    }

    // Use slave propagation so that the host's later unmounts apply here too. Otherwise a
    // long-running shell would keep those file systems busy.
    userns::unshare(Namespaces::MOUNT)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;

    // Stage the contents in a temporary tmpfs. The bind mounts keep it alive after it is detached.
    let staging = Path::new(STAGING_DIR);
    crate::mount::tmpfs(staging, MAX_BYTES)?;
    for (index, (path, content)) in files.iter().enumerate() {
        if path.exists() {
            let source = staging.join(index.to_string());
            fs::write(&source, content)?;
            crate::mount::bind(&source, path)?;
        }
    }
    Ok(umount2(staging, MntFlags::MNT_DETACH)?)
}

/// The user namespace that owns a network namespace.
fn owner_of(netns: &NetNs) -> Result<OwnedFd, Errno> {
    // SAFETY: this ioctl has no argument, so the kernel does not access memory of this process.
    let fd = unsafe { owning_user_namespace(netns.as_fd().as_raw_fd()) }?;

    // SAFETY: the ioctl has returned a new descriptor, which nothing else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

nix::ioctl_none!(
    /// `NS_GET_USERNS` of `ioctl_ns(2)`.
    owning_user_namespace,
    0xb7,
    0x1
);

/// Safe to cover briefly: it exists on every host, and none of the overlaid files is a symlink into it.
const STAGING_DIR: &str = "/proc";
const MAX_BYTES: u64 = 1 << 20;
/// An unused argument of `mount(2)`.
const NONE: Option<&str> = None;
