//! Whether the process can open further files and sockets.

use std::{fs, process};

use nix::{
    errno::Errno,
    sys::resource::{Resource, getrlimit},
};
use overlay_linux::shell;

use crate::{Cause, Finding};

pub(super) fn examine() -> Option<Finding> {
    let (limit, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE).ok()?;
    let open = match fs::read_dir("/proc/self/fd") {
        Ok(files) => files.count() as u64,
        Err(error) if error.raw_os_error() == Some(Errno::EMFILE as i32) => limit,
        Err(_) => return None,
    };
    if open < limit - limit / 10 {
        return None;
    }

    let raised = limit.saturating_mul(4).max(1024);
    Some(Finding::new(
        Cause::TooManyOpenFiles,
        format!(
            "the daemon uses {open} of {limit} file descriptors; at the limit, it can neither start \
             tasks nor accept connections"
        ),
        format!(
            "Run \"{}\", and raise LimitNOFILE in its systemd unit",
            shell!(
                "prlimit --pid {pid} --nofile={raised}:{hard}",
                pid = process::id(),
                raised,
                hard = hard_limit.max(raised)
            )
        ),
    ))
}
