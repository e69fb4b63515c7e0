//! Messages between nodes.

use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;
use overlay_gossip::{DialError, DialId};
use swarm_state::leader::{AssignmentUpdate, Claim};
use swarm_state::worker::HostCheck;
use swarm_state::{NodeId, Operation, RequestError, TaskId, TaskStatusUpdate};

use crate::NodeIndex;

/// One message of a session. A receiver that misses a sequence number ends the session.
#[derive(Clone, Debug)]
pub(crate) struct Frame<T> {
    pub(crate) session: u64,
    pub(crate) sequence: u64,
    pub(crate) body: T,
}

/// From a worker to the leader.
#[derive(Clone, Debug)]
pub(crate) enum WorkerMessage {
    Register(Claim),
    Heartbeat,
    Statuses(Vec<TaskStatusUpdate>),
    /// The node no longer uses any address that was released up to this release sequence.
    Released(u64),
    /// A change of the node's grants, which is answered by [`LeaderMessage::Response`].
    Request(Box<Operation>),
    /// The daemon stops and will start again; its tasks keep running.
    Restarting,
    /// The daemon has ended, so its host closes the connection.
    Closed,
}

/// From the leader to a worker.
#[derive(Clone, Debug)]
pub(crate) enum LeaderMessage {
    Assignment(AssignmentUpdate),
    Heartbeat,
    /// The attachments that the managers have rejected. `None` if the request has failed as a whole.
    Response(Option<Vec<(TaskId, RequestError)>>),
    /// This manager does not lead. Without a sequence number.
    Redirect(Option<SocketAddr>),
    /// The session has ended. Without a sequence number.
    Closed,
    /// The node was removed from the swarm. Without a sequence number.
    Removed,
    /// Another host may be this node. Without a sequence number.
    Undecided,
    /// Another host is this node. Without a sequence number.
    Duplicate,
}

/// A message of a session that a follower relays.
#[derive(Clone, Debug)]
pub(crate) enum Relayed {
    FromWorker(Frame<WorkerMessage>),
    ToLeader(Frame<WorkerMessage>),
    FromLeader(Frame<LeaderMessage>),
}

/// The check of a host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Echo {
    pub(crate) checker: Incarnation,
    /// Tells the checks of a world apart.
    pub(crate) id: u64,
    pub(crate) check: HostCheck,
    /// The number of echoes that have not returned.
    pub(crate) sent: u32,
}

/// A node between two power failures.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Incarnation {
    pub(crate) node: NodeIndex,
    pub(crate) incarnation: u64,
}

/// A message on its way.
#[derive(Clone, Debug)]
pub(crate) enum Message {
    Datagram {
        from: SocketAddr,
        payload: Bytes,
    },
    Raft {
        message: Bytes,
    },
    /// The sender's daemon has ended: its host closes the connections to other managers and refuses
    /// new ones.
    RaftClosed,
    Dial {
        stream: u64,
        from: SocketAddr,
        payload: Bytes,
        reply: bool,
    },
    DialReply {
        dialer: Incarnation,
        id: DialId,
        payload: Bytes,
    },
    DialFailed {
        dialer: Incarnation,
        id: DialId,
        failure: DialError,
    },
    FromWorker(Frame<WorkerMessage>),
    FromLeader(Frame<LeaderMessage>),
    /// With the worker of the session.
    Relayed(NodeIndex, Relayed),
    /// From a node to itself: the next echo is due.
    Echo(Echo),
    /// From a node to itself: the echo that it sent at this time is back.
    EchoReturned(Echo, Instant),
    /// From a node to itself: the handshake of the session with this number is complete.
    Connected(Incarnation, u64),
    /// Between managers: the sender reaches the host of this node.
    HostReached(NodeId),
}

impl Message {
    /// Name, text and payload for the trace.
    pub(crate) fn describe(&self) -> (&'static str, String, &[u8]) {
        match self {
            Self::Datagram { payload, .. } => ("datagram", String::new(), payload),
            Self::Raft { message } => ("raft", String::new(), message),
            Self::RaftClosed => ("raft closed", String::new(), &[]),
            Self::Dial { payload, .. } => ("dial", String::new(), payload),
            Self::DialReply { payload, .. } => ("reply", String::new(), payload),
            Self::DialFailed { failure, .. } => ("failed", format!("{failure:?}"), &[]),
            Self::Relayed(worker, message) => ("relayed", format!("{worker} {message:?}"), &[]),
            Self::HostReached(node) => ("reached", node.to_string(), &[]),
            Self::Echo(echo) => ("echo", echo.check.node.to_string(), &[]),
            Self::EchoReturned(echo, _) => ("returned", echo.check.node.to_string(), &[]),
            Self::Connected(_, session) => ("connected", session.to_string(), &[]),
            Self::FromWorker(frame) => ("to leader", format!("{frame:?}"), &[]),
            Self::FromLeader(frame) => ("to worker", format!("{frame:?}"), &[]),
        }
    }
}
