//! Inputs and outputs of a [`Membership`](crate::Membership).

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;

use crate::NodeName;

/// Data for the state machine. Untrusted.
#[derive(Clone, Copy, Debug)]
pub enum Input<'a> {
    /// A datagram arrived.
    Datagram {
        /// Source address of the datagram.
        from: SocketAddr,
        /// Its payload.
        payload: &'a [u8],
    },
    /// A TCP connection was accepted and carried one complete message (see
    /// [`FrameScanner`](crate::FrameScanner)).
    Request {
        /// Chosen by the driver; [`Action::Reply`] has the same id.
        id: StreamId,
        /// Remote address of the connection.
        from: SocketAddr,
        /// The message.
        payload: &'a [u8],
    },
    /// An [`Action::Dial`] has succeeded.
    Replied {
        /// The id of the action.
        id: DialId,
        /// The complete reply; empty if the action wanted none.
        payload: &'a [u8],
    },
    /// An [`Action::Dial`] has failed.
    DialFailed {
        /// The id of the action.
        id: DialId,
        /// The reason.
        error: DialError,
    },
}

/// What the caller has to send, to know or to do.
#[derive(Clone, Debug)]
pub enum Output {
    /// Send a datagram; it may be lost.
    Transmit(Transmit),
    /// Something happened; callers may ignore it.
    Event(Event),
    /// Do something.
    Action(Action),
}

/// A datagram to send.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Transmit {
    /// Destination address.
    pub to: SocketAddr,
    /// The payload.
    pub payload: Bytes,
}

/// Something that the caller must do.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Action {
    /// Connect over TCP, write the payload and, if `reply` is set, read one message. Answer with
    /// [`Input::Replied`] or [`Input::DialFailed`].
    Dial {
        /// The answer must have the same id.
        id: DialId,
        /// Destination address.
        to: SocketAddr,
        /// The message to write.
        payload: Bytes,
        /// Whether the remote side sends a message back.
        reply: bool,
        /// Timeout of the complete exchange.
        timeout: Duration,
    },
    /// Write the reply to an [`Input::Request`] and close the connection. Needs no answer.
    Reply {
        /// The id of the request.
        id: StreamId,
        /// The message to write; empty: close the connection without a reply.
        payload: Bytes,
    },
}

/// Identifies an outgoing TCP exchange.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct DialId(pub(crate) u64);

/// Identifies an incoming TCP exchange; the driver assigns the numbers.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct StreamId(pub u64);

/// Why a TCP exchange failed.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum DialError {
    /// The host refused the connection: no process listens on the port.
    #[error("connection refused")]
    Refused,
    /// The exchange took longer than its timeout.
    #[error("timed out")]
    TimedOut,
    /// The host is unreachable, or the connection was reset or closed too early.
    #[error("unreachable, or closed without a reply")]
    Broken,
}

/// A change in the cluster.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Event {
    /// A member is alive: a new one, or one that was dead or had left.
    MemberUp {
        /// Its name.
        name: NodeName,
        /// Its address.
        addr: SocketAddr,
    },
    /// The address of a member changed. If the member was dead or had left,
    /// [`MemberUp`](Self::MemberUp) follows.
    AddrChanged {
        /// Its name.
        name: NodeName,
        /// Its address until now.
        old_addr: SocketAddr,
        /// Its new address.
        addr: SocketAddr,
    },
    /// The metadata or protocol versions of a member changed.
    MemberUpdated {
        /// Its name.
        name: NodeName,
        /// Its address.
        addr: SocketAddr,
    },
    /// A member is suspected to be dead. It can refute that.
    MemberSuspect {
        /// The suspect.
        name: NodeName,
        /// The member that suspects it.
        by: NodeName,
    },
    /// A suspect has refuted the suspicion.
    SuspicionRefuted {
        /// The member.
        name: NodeName,
    },
    /// A member is dead.
    MemberDead {
        /// Its name.
        name: NodeName,
        /// Why this node considers it dead.
        evidence: Evidence,
    },
    /// A member has left the cluster.
    MemberLeft {
        /// Its name.
        name: NodeName,
    },
    /// Two nodes use the same name. The one at the known address keeps it.
    NameConflict {
        /// The name.
        name: NodeName,
        /// Address of the member that has the name.
        known: SocketAddr,
        /// Address of the other node.
        claimed: SocketAddr,
    },
    /// A node with the name of this one has asked whether this one runs, see
    /// [`NameProbe`](crate::NameProbe).
    NameProbed {
        /// The source of its datagram.
        from: SocketAddr,
    },
    /// A member has called [`send_message`](crate::Membership::send_message). As in memberlist, the
    /// sender is not known.
    Message {
        /// The message.
        payload: Bytes,
    },
    /// A seed has replied and sent its member list.
    Joined {
        /// The seed.
        peer: SocketAddr,
        /// Number of members in its list.
        members: usize,
    },
    /// A seed could not be joined. This node tries again.
    JoinFailed {
        /// The seed.
        peer: SocketAddr,
        /// The reason.
        error: DialError,
    },
    /// A member suspected this node or declared it dead, and this node has refuted it.
    SelfSuspected {
        /// The member.
        by: NodeName,
        /// The incarnation of the refutation.
        incarnation: u32,
    },
    /// A member replies over TCP but not over UDP.
    UdpBlocked {
        /// Its name.
        name: NodeName,
    },
    /// An event of serf (feature `serf`).
    #[cfg(feature = "serf")]
    Serf(crate::serf::Event),
    /// This node has left the cluster and sends nothing more.
    Left,
}

/// Why a member was declared dead.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Evidence {
    /// The member did not refute the suspicion in time.
    Unresponsive {
        /// Number of members that suspected it, up to
        /// [`Config::expected_confirmations`](crate::Config) plus one.
        suspected_by: usize,
        /// Number of members whose pings over UDP and TCP it left without reply.
        probed_by: usize,
    },
    /// Its host refused connections, or connections to it were lost: the process has ended, or the
    /// host is silent.
    ConnectionRefused {
        /// Number of members whose connections were refused.
        reports: usize,
    },
    /// Another member declared it dead.
    Reported {
        /// That member.
        by: NodeName,
    },
}
