use std::io;
use std::net::{IpAddr, SocketAddr};

use overlay_core::NetworkError;
use overlay_core::seal::KeyError;

/// Why a [`UserPlane`](super::UserPlane) cannot forward a network.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum UserPlaneError {
    /// The receiving socket could not be opened. `EADDRINUSE` means that another program has its port.
    #[error("cannot receive tunnel packets at UDP port {}: {source}", local.port())]
    Listen {
        local: SocketAddr,
        source: io::Error,
    },
    /// A sending socket could not be opened.
    #[error("cannot send tunnel packets from {local}: {source}")]
    Send { local: IpAddr, source: io::Error },
    /// The packet socket could not be opened.
    #[error("cannot open the packet socket of a tunnel: {0}")]
    Port(#[source] io::Error),
    /// The thread could not be started.
    #[error("cannot start the thread of a tunnel: {0}")]
    Start(#[source] io::Error),
    /// The table is invalid.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// The keys are invalid.
    #[error(transparent)]
    Keys(#[from] KeyError),
}
