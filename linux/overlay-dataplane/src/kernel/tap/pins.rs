//! The files that keep a virtual machine connected while the data plane restarts.
//!
//! They live in `taps/DEVICE` under [`Config::state_dir`](crate::Config::state_dir). A device in
//! another namespace uses `taps/DEVICE%COOKIE`, because every such namespace may have its own
//! `tap0`.
//!
//! | file | content |
//! |---|---|
//! | `netns` | a bind mount of the router's namespace, which keeps it alive |
//! | `jail` | a bind mount of the device's namespace, so that a later process can release the device |
//! | `was-down` | the boot id and the index of the TAP device, if the data plane has set it up |

use std::{
    collections::BTreeSet,
    error::Error,
    fs, io,
    path::{Path, PathBuf},
};

use overlay_linux::{
    link::{LinkName, Netlink},
    netns::visit,
    process::boot_id,
};

use super::jail;
use crate::{NetNs, kernel::host::link_index, model::topology::LocalTap};

/// The directory with the files of all TAP devices.
#[derive(Clone, Debug)]
pub(crate) struct Pins {
    dir: PathBuf,
}

impl Pins {
    pub(crate) fn new(state_dir: &Path) -> Self {
        Self {
            dir: state_dir.join("taps"),
        }
    }

    /// Opens the router pinned for a device. Returns `None` after a reboot, or if the mount
    /// disappeared along with the previous process's mount namespace.
    pub(crate) fn router(&self, tap: &LocalTap) -> Option<NetNs> {
        NetNs::open(self.dir_of(tap).join(ROUTER)).ok()
    }

    /// Pins a router so that it outlives this process, replacing any previous one.
    pub(super) fn pin(&self, tap: &LocalTap, router: &NetNs) -> io::Result<()> {
        let dir = self.dir_of(tap);
        fs::create_dir_all(&dir)?;

        if let Some(jail) = tap.jail_netns() {
            mount(jail, &dir.join(JAIL))?;
        }
        mount(router, &dir.join(ROUTER))
    }

    /// Brings a device up, recording that it was down so that this can be undone.
    pub(super) fn set_up(&self, tap: &LocalTap) -> Result<(), Box<dyn Error + Send + Sync>> {
        run_in(tap.jail_netns().map(AsRef::as_ref), || {
            let netlink = Netlink::open()?;
            if netlink.is_up(&tap.device)? {
                return Ok(());
            }

            let dir = self.dir_of(tap);
            fs::create_dir_all(&dir)?;

            // Write the record first, so that a crash in between cannot leave the device up for good.
            fs::write(dir.join(WAS_DOWN), identity(&tap.device)?)?;
            Ok(netlink.set_up(&tap.device)?)
        })?
    }

    /// Releases all devices except those whose [`key`] is in `kept`. Returns the errors.
    pub(crate) fn release_except(&self, kept: &BTreeSet<String>) -> Vec<io::Error> {
        let mut errors = Vec::new();
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let key = entry.file_name().to_string_lossy().into_owned();
            if !kept.contains(&key) {
                errors.extend(self.release(&key).err());
            }
        }

        let _ = fs::remove_dir(&self.dir); // fails unless it is empty
        errors
    }

    /// Releases the device with this [`key`], if it has any files.
    pub(super) fn release(&self, key: &str) -> io::Result<()> {
        let dir = self.dir.join(key);
        let (name, cookie) = key.split_once('%').unwrap_or((key, ""));
        let Some(device) = LinkName::new(name).ok().filter(|_| dir.exists()) else {
            return Ok(());
        };

        release(&dir, &device, !cookie.is_empty()).map_err(|error| {
            let message = format!("cannot release the TAP device {device}: {error}");
            io::Error::new(error.kind(), message)
        })?;
        let _ = fs::remove_dir(&self.dir); // fails unless it is empty
        Ok(())
    }

    fn dir_of(&self, tap: &LocalTap) -> PathBuf {
        self.dir.join(key(tap))
    }
}

/// The name of a device's directory. A link name never contains `%`.
pub(super) fn key(tap: &LocalTap) -> String {
    match &tap.jail {
        Some(jail) => format!("{}%{}", tap.device, jail.cookie),
        None => tap.device.to_string(),
    }
}

fn mount(netns: &NetNs, path: &Path) -> io::Result<()> {
    if netns.is_at(path)? {
        return Ok(());
    }

    let _ = NetNs::unpin(path); // fails if nothing is mounted
    netns.pin(path)
}

/// Restores a device to its original state and unpins its router.
fn release(dir: &Path, device: &LinkName, is_jailed: bool) -> io::Result<()> {
    if is_jailed {
        // After a reboot, neither the mount nor the device exists.
        if let Ok(netns) = NetNs::open(dir.join(JAIL)) {
            visit(&netns, || restore_down(dir, device))??;
            jail::disconnect(&netns, device).map_err(io::Error::other)?;
        }
    } else {
        restore_down(dir, device)?;
    }

    // A mount point cannot be deleted, so unmount before removing the directory.
    for name in [ROUTER, JAIL] {
        let _ = NetNs::unpin(&dir.join(name)); // fails if nothing is mounted
    }
    fs::remove_dir_all(dir)
}

/// Takes a device in the calling thread's namespace down again if we brought it up.
fn restore_down(dir: &Path, device: &LinkName) -> io::Result<()> {
    // The name may belong to a different device by now.
    let was_down = fs::read_to_string(dir.join(WAS_DOWN)).ok();
    if was_down.is_none() || was_down != identity(device).ok() {
        return Ok(());
    }
    Netlink::open()?.set_down(device).map_err(io::Error::other)
}

/// Runs `work` in a namespace, or else in the calling thread's.
fn run_in<R: Send>(netns: Option<&NetNs>, work: impl FnOnce() -> R + Send) -> io::Result<R> {
    match netns {
        Some(netns) => visit(netns, work),
        None => Ok(work()),
    }
}

/// A string that distinguishes this device from any other that has had the same name.
fn identity(device: &LinkName) -> io::Result<String> {
    let boot = boot_id()?;
    let index = link_index(device)?.ok_or(io::ErrorKind::NotFound)?;
    Ok(format!("{boot} {index}\n"))
}

const ROUTER: &str = "netns";
const JAIL: &str = "jail";
const WAS_DOWN: &str = "was-down";
