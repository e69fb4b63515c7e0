use std::io;
use std::net::SocketAddr;

use overlay_core::seal::{KeyError, SessionError};
use overlay_core::{NetworkError, PortId};

/// Why a [`UserPlane`](super::UserPlane) call failed. The failed call has no effect.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum UserPlaneError {
    /// The receiving socket could not be opened. `EADDRINUSE` usually means that a VXLAN device or
    /// another data plane has the port.
    #[error("cannot receive tunnel packets at {local}: {source}")]
    Listen {
        local: SocketAddr,
        source: io::Error,
    },
    /// A sending socket could not be opened.
    #[error("cannot send tunnel packets from {local}: {source}")]
    Send {
        local: SocketAddr,
        source: io::Error,
    },
    /// The thread could not be started.
    #[error("cannot {operation}: {source}")]
    Start {
        operation: &'static str,
        source: io::Error,
    },
    /// The network is invalid.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// The keys are invalid.
    #[error(transparent)]
    Keys(#[from] KeyError),
    /// The session is not newer than the current one.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The device of a port cannot be opened or polled.
    #[error("cannot attach port {port}: {source}")]
    Attach { port: PortId, source: io::Error },
    /// The forwarding thread has exited.
    #[error("the data plane has stopped")]
    Stopped,
}

impl UserPlaneError {
    pub(super) fn start(operation: &'static str, source: impl Into<io::Error>) -> Self {
        Self::Start {
            operation,
            source: source.into(),
        }
    }
}
