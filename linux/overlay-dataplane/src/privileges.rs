//! The capabilities that a data plane needs.

use std::io;

use overlay_linux::nft::Nft;
use rustix::thread::{CapabilitySet, capabilities};

use crate::DataPlaneFailure;

/// Checks that the calling thread has the capabilities that a data plane needs. Having them in a user
/// namespace that owns the network namespace is enough. Nothing is changed.
///
/// | capability | needed for |
/// |---|---|
/// | `CAP_NET_ADMIN` | links, routes and nftables |
/// | `CAP_SYS_ADMIN` | creating and entering network namespaces |
/// | `CAP_NET_RAW` | encrypted networks and probes |
/// | `CAP_NET_BIND_SERVICE` | DNS, and published ports below 1024 |
///
/// `CAP_SYS_PTRACE` is optional, and is not checked. It is needed to open a container's namespace as
/// `/proc/PID/ns/net`. Where Yama restricts ptrace, as on Ubuntu, it is also needed to take over the
/// sockets that were held during a restart.
///
/// # Errors
///
/// `PermissionDenied`, with a message that names the missing capabilities.
pub fn check_privileges() -> io::Result<()> {
    let mut effective = capabilities(None)?.effective;

    // The capabilities of a user namespace do not apply to a network namespace that it does not own. Even a read-only
    // nf_tables request needs `CAP_NET_ADMIN` there, which makes it a harmless test.
    let probe = Nft::open().and_then(|mut nft| nft.is_unchanged());
    if probe.is_err_and(|error| DataPlaneFailure::of_host(error).permission_denied) {
        effective.remove(CapabilitySet::NET_ADMIN);
    }

    let missing: Vec<String> = (REQUIRED - effective)
        .iter_names()
        .map(|(name, _)| format!("CAP_{name}"))
        .collect();
    if missing.is_empty() {
        return Ok(());
    }

    let text = format!(
        "this process cannot set up networks without {}; run it as root, or add what is missing to \
         the capabilities of its systemd unit or container",
        missing.join(", ")
    );
    Err(io::Error::new(io::ErrorKind::PermissionDenied, text))
}

const REQUIRED: CapabilitySet = CapabilitySet::NET_ADMIN
    .union(CapabilitySet::SYS_ADMIN)
    .union(CapabilitySet::NET_RAW)
    .union(CapabilitySet::NET_BIND_SERVICE);
