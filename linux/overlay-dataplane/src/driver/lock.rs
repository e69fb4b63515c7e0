//! Ensures that a network namespace has only one data plane.
//!
//! The lock is an abstract Unix socket. Its name belongs to the network namespace, whatever the
//! state directory or mount namespace, and the kernel frees it when the process exits.
//!
//! Any local user can bind such a name, and must not be able to keep the network from starting. So we
//! give way only to a holder that runs as root or as our own user, and otherwise go on without a lock.

use std::{
    io,
    os::{
        fd::AsRawFd,
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixListener},
    },
    thread,
    time::Duration,
};

use nix::{
    sys::socket::{self, AddressFamily, SockFlag, SockType, UnixAddr, getsockopt, sockopt},
    unistd::geteuid,
};
use overlay_linux::nft::Nft;

use crate::DataPlaneFailure;

/// The right to change the network of one namespace. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) struct NamespaceLock(Option<UnixListener>);

/// Why the lock was not taken.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LockError {
    #[error("a data plane is still running in this network namespace (process {pid})")]
    Held { pid: i32 },
    #[error("cannot lock the network namespace: {0}")]
    Io(#[from] io::Error),
}

impl NamespaceLock {
    /// Locks the calling thread's namespace.
    pub(crate) fn acquire() -> Result<Self, LockError> {
        // An unprivileged process cannot change anything, so it must not lock out one that can. Any nf_tables request
        // reveals whether we have `CAP_NET_ADMIN`.
        let probe = Nft::open().and_then(|mut nft| nft.is_unchanged());
        if probe.is_err_and(|error| DataPlaneFailure::of_host(error).permission_denied) {
            return Ok(Self(None));
        }

        // A data plane that was just dropped holds the lock until its current pass has finished.
        let addr = SocketAddr::from_abstract_name(NAME)?;
        for _ in 0..ATTEMPTS {
            match UnixListener::bind_addr(&addr) {
                Ok(listener) => return Ok(Self(Some(listener))),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    thread::sleep(RETRY_INTERVAL)
                }
                Err(error) => return Err(error.into()),
            }
        }

        if let Some(pid) = trusted_holder()? {
            return Err(LockError::Held { pid });
        }

        // There is no trusted holder. Either the name is held by another user, or its holder has just exited, so try
        // once more.
        let listener = UnixListener::bind_addr(&addr).ok();
        if listener.is_none() {
            tracing::warn!(
                "another user has bound the abstract socket @{NAME}, so a second data plane in this \
                 namespace will not be detected"
            );
        }
        Ok(Self(listener))
    }

    /// Drains the connections that other processes made to identify the lock holder. Otherwise a
    /// second daemon in a restart loop would eventually fill the backlog, take us for an impostor
    /// and start.
    pub(crate) fn discard_connections(&self) {
        if let Some(listener) = &self.0
            && listener.set_nonblocking(true).is_ok()
        {
            for _ in 0..MAX_DISCARDED {
                if listener.accept().is_err() {
                    break;
                }
            }
        }
    }
}

/// Returns the lock holder's PID if it is running as root or as our own user.
fn trusted_holder() -> io::Result<Option<i32>> {
    // A blocking socket would wait forever for an impostor whose backlog is full.
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let stream = socket::socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    let addr = UnixAddr::new_abstract(NAME.as_bytes())?;
    if socket::connect(stream.as_raw_fd(), &addr).is_err() {
        return Ok(None);
    }

    let holder = getsockopt(&stream, sockopt::PeerCredentials)?;
    let is_trusted = holder.uid() == 0 || holder.uid() == geteuid().as_raw();
    Ok(is_trusted.then(|| holder.pid()))
}

const NAME: &str = "overlay-dataplane";

/// Together with `RETRY_INTERVAL`, this gives the previous holder 2 s to finish.
const ATTEMPTS: u32 = 200;
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Limits the time that a flood of connections can cost.
const MAX_DISCARDED: usize = 1024;
