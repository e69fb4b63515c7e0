//! What the simulation schedules.

use std::net::SocketAddr;

use bytes::Bytes;
use overlay_gossip::{DialError, DialId};

/// Something that happens to a node at a scheduled time.
#[derive(Clone, Debug)]
pub(super) enum Delivery {
    /// A timeout of the node is due.
    Timeout { node: usize },
    Datagram {
        from: SocketAddr,
        to: usize,
        payload: Bytes,
    },
    /// The request of a TCP exchange.
    Request {
        stream: u64,
        from: SocketAddr,
        to: usize,
        payload: Bytes,
    },
    /// The reply of a TCP exchange; `run`: the run of the node that has dialled.
    Reply {
        to: usize,
        run: u64,
        id: DialId,
        payload: Bytes,
    },
    DialFailed {
        to: usize,
        run: u64,
        id: DialId,
        error: DialError,
    },
    /// The timeout of a TCP exchange has passed.
    DialTimeout { stream: u64 },
}
