//! Enters a network namespace with other files in `/etc`, as `ip netns exec` does.

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns};

use crate::netns::NetNs;
use crate::userns::{self, Namespaces};

/// Moves the calling thread into `netns`, and into a new mount namespace in which each of these
/// paths has this content. Paths that do not exist are left out. Nothing changes for other threads.
///
/// A process without privileges first joins the user namespace that owns `netns`. That works if its
/// user has created that namespace, and if it has only one thread.
///
/// # Errors
///
/// Those of `setns(2)`, `unshare(2)` and `mount(2)`. The thread may have changed some namespaces.
pub fn enter_with_files(netns: &NetNs, files: &[(&Path, &str)]) -> io::Result<()> {
    match netns.enter() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            setns(owner_of(netns)?, CloneFlags::CLONE_NEWUSER).map_err(|_| error)?;
            netns.enter()?;
        }
        result => result?,
    }

    // The host's later unmounts must arrive here, or a shell would keep its file systems busy.
    userns::unshare(Namespaces::MOUNT)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;

    // The contents are in a file system that is only mounted until they are bound.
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

/// Every host has this directory, and no file of `/etc` is a link into it.
const STAGING_DIR: &str = "/proc";
const MAX_BYTES: u64 = 1 << 20;
/// An unused argument of `mount(2)`.
const NONE: Option<&str> = None;
