//! The user and the namespaces of a test. The base crates use the harness too, so it does not
//! depend on `overlay-linux`.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::{fs, io, thread};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl;
use nix::sys::stat::{Mode, SFlag, mknod};
use nix::unistd::{Gid, Uid, getegid, geteuid, setgid, setgroups, setuid};

use crate::outcome::cannot_run;
use crate::programs::TUN_DEVICE;
use crate::registry::Privileges;

/// Makes this process root, with its own mounts and the right to create namespaces.
pub(crate) fn acquire(privileges: Privileges) {
    if privileges == Privileges::Root && !geteuid().is_root() {
        cannot_run("needs root");
    }

    if privileges == Privileges::OrdinaryUser
        && geteuid().is_root()
        && let Err(error) = become_nobody()
    {
        cannot_run(format!("cannot become the user nobody: {error}"));
    }

    if !geteuid().is_root()
        && let Err(error) = enter_user_namespace()
    {
        cannot_run(format!("needs root or user namespaces: {error}"));
    }

    // Root in a container usually lacks CAP_SYS_ADMIN.
    if let Err(error) = enter_mount_namespace() {
        cannot_run(format!("cannot create a mount namespace: {error}"));
    }
    if let Err(error) = try_network_namespace() {
        cannot_run(format!("cannot create a network namespace: {error}"));
    }
}

fn become_nobody() -> io::Result<()> {
    // If this fails, the tests that need the device say so.
    let _ = share_tun_device();

    setgroups(&[])?;
    setgid(Gid::from_raw(NOBODY))?;
    setuid(Uid::from_raw(NOBODY))?;

    // After `setuid`, root owns /proc/self/uid_map until the process is dumpable again.
    prctl::set_dumpable(true)?;
    std::env::set_current_dir("/")
}

/// Lets all users open `/dev/net/tun`, for this process only. Distributions do that, but machines
/// without udev do not.
fn share_tun_device() -> io::Result<()> {
    let device = fs::metadata(TUN_DEVICE)?.rdev();
    enter_mount_namespace()?;

    let tmpfs = Some("tmpfs");
    mount(tmpfs, "/dev/net", tmpfs, MsFlags::empty(), None::<&str>)?;
    mknod(TUN_DEVICE, SFlag::S_IFCHR, Mode::empty(), device)?;
    fs::set_permissions(TUN_DEVICE, fs::Permissions::from_mode(0o666))
}

fn enter_user_namespace() -> io::Result<()> {
    let user = geteuid();
    let group = getegid();
    unshare(CloneFlags::CLONE_NEWUSER)?;

    fs::write("/proc/self/setgroups", "deny")?;
    fs::write("/proc/self/uid_map", format!("0 {user} 1"))?;
    fs::write("/proc/self/gid_map", format!("0 {group} 1"))
}

fn enter_mount_namespace() -> nix::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;

    // With systemd, mounts are shared: those of the test would appear on the host.
    let flags = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(None::<&str>, "/", None::<&str>, flags, None::<&str>)
}

fn try_network_namespace() -> nix::Result<()> {
    thread::spawn(|| unshare(CloneFlags::CLONE_NEWNET))
        .join()
        .expect("`unshare` does not panic")
}

const NOBODY: u32 = 65534;
