//! A task's own `resolv.conf`, `hosts` and `hostname`.
//!
//! Bind-mounting them over the host's files is not enough for a process task. When the host replaces such a file by
//! renaming another over it, as DHCP clients and editors do, Linux detaches the mounts on it in every namespace. The
//! task therefore gets its own `/etc` on a tmpfs, whose other entries point to the host's. We cannot use overlayfs,
//! because it would hide mounts below `/etc` and does not support changes to its lower layer.

use std::{fs, io, os::unix::fs::symlink, path::Path};

use overlay_linux::{
    mount::bind,
    resolv_conf::{DnsServer, ResolvConf, Setting},
    untrusted_file,
};

use crate::memory_files::{cover_with, mirror};

/// Replaces `/etc` in this process's mount namespace. `scratch` is an empty directory.
pub(crate) fn mount(task_dir: &Path, scratch: &Path) -> io::Result<()> {
    let etc = Path::new("/etc");
    if !etc.is_dir() {
        return Ok(());
    }

    cover_with(etc, scratch, || {
        // Keep the host's `/etc` reachable in a subdirectory, for the symlinks below. If the daemon itself runs as a
        // task, the usual name is already taken.
        let mut host_etc = String::from(".host");
        while etc.join(&host_etc).exists() {
            host_etc.push('_');
        }
        bind(etc, &scratch.join(&host_etc))?;

        for entry in fs::read_dir(etc)? {
            let entry = entry?;
            let name = entry.file_name();
            if OWN_FILES.iter().any(|own| name == *own) {
                continue;
            }

            // Unlike a bind mount, a symlink follows files such as `passwd` and `ld.so.cache` when the host replaces
            // them.
            if entry.file_type()?.is_file() {
                symlink(Path::new(&host_etc).join(&name), scratch.join(&name))?;
            } else {
                mirror(&entry, scratch)?;
            }
        }

        for name in OWN_FILES {
            bind(&task_dir.join(name), &scratch.join(name))?;
        }
        Ok(())
    })
}

/// Replaces the `nameserver` lines of the `resolv.conf` in `dir`, and keeps all others.
pub(crate) fn set_dns_servers(dir: &Path, servers: &[DnsServer]) -> io::Result<()> {
    let path = dir.join("resolv.conf");
    let old = untrusted_file::read(&path)?;

    if ResolvConf::parse(&old).servers == servers {
        return Ok(());
    }
    let new = Setting::Servers.replace(&old, servers);
    untrusted_file::overwrite(&path, &new)
}

const OWN_FILES: [&str; 3] = ["resolv.conf", "hosts", "hostname"];
