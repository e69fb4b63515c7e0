//! Inputs and outputs of a [`Membership`](crate::Membership).

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;

use crate::NodeName;

/// Untrusted input from the network.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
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
        /// An id chosen by the driver and echoed in [`Action::Reply`].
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
        /// The complete reply, or empty if none was requested.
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

/// Something for the driver to handle.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Output {
    /// Send a datagram; it may be lost.
    Transmit(Transmit),
    /// Something happened; callers may ignore it.
    Event(Event),
    /// A TCP operation that the driver must perform.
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
    /// Connect over TCP, write the payload and, if `reply` is set, read one message. Report the
    /// outcome with [`Input::Replied`] or [`Input::DialFailed`].
    Dial {
        /// The id to use when reporting the outcome.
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
    /// Write the reply to an [`Input::Request`] and close the connection. No outcome is reported.
    Reply {
        /// The id of the request.
        id: StreamId,
        /// The message to write. If it is empty, just close the connection.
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
#[non_exhaustive]
pub enum DialError {
    /// The host refused the connection: no process listens on the port.
    #[error("connection refused")]
    Refused,
    /// The exchange took longer than its timeout.
    #[error("timed out")]
    TimedOut,
    /// The host is unreachable, or the connection was reset or closed too early. That is also how a
    /// peer with other settings responds, and its [`Stats`](crate::Stats) then count the attempt as
    /// `undecryptable`, `wrong_label` or `malformed`.
    #[error(
        "unreachable, or closed without a valid reply; if the peer is up, check that both sides have the same encryption keys, label and protocol versions"
    )]
    Broken,
}

/// A change in the cluster.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Event {
    /// A member has joined, or has returned after dying or leaving.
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
        /// Its previous address.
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
    /// A member is suspected to have failed, but still has time to refute.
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
    /// Another node with our name has checked whether we are running; see
    /// [`NameProbe`](crate::NameProbe).
    NameProbed {
        /// The source of its datagram.
        from: SocketAddr,
    },
    /// A member sent us a message with [`send_message`](crate::Membership::send_message). As in
    /// memberlist, the sender is not identified.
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
    /// Joining through a seed failed and will be retried.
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
    /// An event from the serf layer.
    #[cfg(feature = "serf")]
    Serf(crate::serf::Event),
    /// This node has left the cluster and sends nothing more.
    Left,
    /// The tokio driver has discarded events because they were not read in time. If you track
    /// members through events, reload them from `Agent::members`. Messages and user events are lost.
    Lagged {
        /// Number of discarded events.
        missed: u64,
    },
}

/// Why a member was declared dead.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Evidence {
    /// The member did not refute the suspicion in time.
    Unresponsive {
        /// Number of members that suspected it, up to
        /// [`Config::suspicion_multiplier`](crate::Config::suspicion_multiplier) minus one, or two if that is more.
        suspected_by: usize,
        /// Number of members that failed to reach it over both UDP and TCP.
        probed_by: usize,
    },
    /// Connections to the member were refused or lost, because its process has exited or its host
    /// is unreachable.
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
