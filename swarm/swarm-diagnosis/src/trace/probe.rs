//! The requests that a manager sends to nodes during a trace, and the observations they return.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
    time::Duration,
};

use overlay_dataplane::AccessPolicy;
use serde::{Deserialize, Serialize};
use swarm_state::{NetworkId, TaskId, spec::Protocol};

use super::{Direction, cause::LossCause, ports::ClientPorts};

/// The maximum number of flows from one source.
pub(crate) const MAX_FLOWS: usize = 256;
/// Limits both the time for starting flows and the life of each. It leaves room for one retransmitted SYN.
pub const FLOW_TIMEOUT: Duration = Duration::from_millis(1600);

/// The rounds of a trace, in order. A namespace of `None` is the host's.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the types of the fields describe them")]
pub enum Probe {
    Resolve(ResolveRequest),
    /// Asks whether one of the host's interfaces has this address.
    HasAddress(IpAddr),
    /// Binds the client ports of `count` flows, so that the source's programs cannot use them. This and
    /// [`Announce`](Self::Announce) last until [`Withdraw`](Self::Withdraw), and need cluster version 0.4.
    Reserve {
        flows: Flows,
        namespace: Option<TaskId>,
        /// The workload whose user owns the sockets.
        workload: Option<TaskId>,
        count: usize,
    },
    /// Keeps the flows of these clients out of the map of connections.
    Announce {
        flows: Flows,
        clients: Clients,
        sender: Option<TaskId>,
        receivers: BTreeSet<TaskId>,
    },
    /// Starts capturing the flows.
    Watch {
        flows: Flows,
        namespaces: BTreeSet<Option<TaskId>>,
    },
    /// Opens one flow to each target.
    Connect {
        flows: Flows,
        namespace: Option<TaskId>,
        /// The workload whose user opens them.
        workload: Option<TaskId>,
        targets: Vec<SocketAddr>,
    },
    Inspect(InspectRequest),
    /// Ends the reservation and the announcement of the flows with this id.
    Withdraw(u64),
    /// Asks the host's kernel what it does with a packet.
    Examine(HostPacket),
}

/// A node's answer to a [`Probe`].
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the types of the fields describe them")]
pub enum ProbeResult {
    Lookup {
        resolution: Option<Resolution>,
        proxy: Option<String>,
        ephemeral_ports: Option<RangeInclusive<u16>>,
    },
    HasAddress(bool),
    Reserved(Clients),
    /// The flows are announced, or withdrawn.
    Done,
    Watching,
    Attempts(Vec<Attempt>),
    Inspection(Inspection),
    Examination(Examination),
    /// The probe could not be run, for this reason.
    Impossible(String),
}

/// Asks a node to resolve a name as a workload would.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ResolveRequest {
    /// The workload whose environment applies.
    pub(crate) workload: Option<TaskId>,
    pub(crate) namespace: Option<TaskId>,
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) needs_dns: bool,
}

/// The outcome of resolving a name.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Resolution {
    pub(crate) addresses: Vec<IpAddr>,
    /// Who was asked and what they replied.
    pub(crate) transcript: String,
    pub(crate) swarm_dns: SwarmDns,
    /// Whether the addresses belong to the name with a search domain appended.
    pub(crate) is_from_search: bool,
}

/// What became of the query for the unmodified name at the swarm's DNS server.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum SwarmDns {
    #[default]
    NotAsked,
    Silent,
    Responded,
}

/// Identifies the packets of one trace.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Flows {
    pub(crate) id: u64,
    pub(crate) protocol: Protocol,
    /// Each flow has its own client port, which is the one field that NAT normally preserves.
    pub(crate) client_ports: ClientPorts,
    /// The address that an ordinary client connects to.
    pub(crate) to: SocketAddr,
    /// The port in the backends.
    pub(crate) target_port: u16,
    pub(crate) vxlan_port: u16,
    /// Whether the destination is a workload, whose node can answer echoes.
    pub(crate) has_echoes: bool,
    /// Whether the node sends in place of an outside client, so that `publish-from` must not apply to it.
    pub(crate) is_stand_in: bool,
    /// Whether the hosts have to decrypt the tunnel packets to recognise them.
    pub(crate) is_encrypted: bool,
}

/// Where the flows of a trace come from.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Clients {
    /// The source addresses that they may have on their way.
    pub(crate) addresses: BTreeSet<IpAddr>,
    pub(crate) ports: BTreeSet<u16>,
}

/// The packets that a flow sends, each of which expects a reply.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) enum PacketKind {
    /// A SYN, or a datagram for the server itself.
    Opening,
    SmallEcho,
    FullSizeEcho,
}

/// One flow, as its client saw it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Attempt {
    pub(crate) to: SocketAddr,
    pub(crate) client_port: u16,
    /// Has an entry for each packet that was sent.
    pub(crate) replies: BTreeMap<PacketKind, ProbeReply>,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ProbeReply {
    Answered {
        micros: u32,
    },
    /// A reset, or ICMP "port unreachable".
    Refused,
    TimedOut,
    /// The client's own kernel has no route.
    NoRoute,
    Error(String),
}

/// Stops the captures of a trace and asks what the node has seen.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct InspectRequest {
    pub(crate) id: u64,
    /// The client ports of the flows that had trouble. Only their headers are returned.
    pub(crate) suspects: BTreeSet<u16>,
    pub(crate) workloads: Vec<TaskId>,
    pub(crate) target_port: u16,
    /// The endpoints whose readiness is reported.
    pub(crate) endpoints: Vec<(TaskId, NetworkId)>,
}

/// What a node has observed.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Inspection {
    /// By namespace. Captures that failed or overflowed are missing.
    pub(crate) recordings: Vec<(Option<TaskId>, Recording)>,
    /// Virtual machines and workloads that have stopped are missing.
    pub(crate) namespaces: BTreeMap<TaskId, Namespace>,
    /// The policies of single workloads, which the managers do not store for attachments.
    pub(crate) policies: BTreeMap<TaskId, AccessPolicy>,
    pub(crate) ready: BTreeSet<TaskId>,
    /// The node's findings that could be related to packet loss.
    pub(crate) findings: Vec<String>,
}

/// What happened in one namespace while the flows ran.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Recording {
    /// Sorted by key.
    pub(crate) sightings: Vec<((PacketId, Tap), Sighting)>,
    /// The kernel's drop counters that rose, and by how much.
    pub(crate) drops: BTreeMap<String, u64>,
    /// Whether an echo went unanswered for a reason that would not affect the server's own replies.
    pub(crate) cannot_echo: bool,
    /// Whether the sightings cover the packets inside encrypted tunnels.
    pub(crate) has_decrypted: bool,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct PacketId {
    pub(crate) port: u16,
    pub(crate) kind: PacketKind,
    pub(crate) direction: Direction,
}

/// Where in a namespace a packet can be seen.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) enum Tap {
    /// Handed to the kernel by its sender. This is inferred rather than captured.
    Sent,
    Out,
    TunnelOut,
    TunnelIn,
    In,
    /// Past the firewall, on its way to a socket.
    Delivered,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Sighting {
    /// The number of intact copies, including retransmissions. Zero means that all were corrupt.
    pub(crate) count: u8,
    /// Whether this is an echo that came after the client had repeated its SYN or reset the flow.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_late: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) header: Option<Header>,
}

/// The outermost addresses of a packet, and the interface it was seen on.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Header {
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
    pub(crate) device: Option<String>,
}

/// The contents of a workload's network namespace.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Namespace {
    /// The listening sockets of its processes.
    pub(crate) sockets: Vec<(Protocol, SocketAddr)>,
    pub(crate) filters: Vec<Filter>,
}

/// A firewall chain that a workload has installed in its own namespace.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Filter {
    pub(crate) is_inbound: bool,
    /// `ip`, `ip6` or `inet`.
    pub(crate) family: String,
    pub(crate) table: String,
    pub(crate) chain: String,
    /// Whether it belongs to iptables-legacy rather than nf_tables.
    pub(crate) is_legacy: bool,
}

/// A packet on its way through one host.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct HostPacket {
    pub(crate) passage: Passage,
    /// Without a device, a packet is assumed to arrive on the interface that has its destination.
    pub(crate) header: Header,
    pub(crate) protocol: Protocol,
    /// Tunnel packets bypass conntrack.
    pub(crate) is_tunnel: bool,
}

/// What a host should do with a packet.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Passage {
    /// Deliver or forward it, depending on its destination.
    Received,
    /// Forward it to a backend.
    Published,
    /// Accept it as the reply to an outgoing connection.
    Returning,
    Sent,
    /// Route it back to the client of a published port.
    Replied,
    /// Nothing more: it was seen leaving.
    Departed,
    /// Receive it, but it was never seen arriving.
    Expected,
}

/// What a host's kernel says about a [`HostPacket`].
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Examination {
    pub(crate) cause: Option<LossCause>,
    /// Something unusual that may well be intended, so it is shown but not blamed.
    pub(crate) clue: Option<String>,
}

impl Flows {
    pub(crate) fn is_server_port(&self, port: u16) -> bool {
        port == self.to.port() || port == self.target_port
    }

    /// Server ports are left out, or a port number would no longer tell requests from replies.
    pub(crate) fn is_client_port(&self, port: u16) -> bool {
        self.client_ports.contains(port) && !self.is_server_port(port)
    }
}

impl Attempt {
    pub(crate) fn requests(&self) -> impl DoubleEndedIterator<Item = PacketId> {
        self.replies.keys().map(|&kind| PacketId {
            port: self.client_port,
            kind,
            direction: Direction::Request,
        })
    }

    pub(crate) fn opening(&self) -> Option<&ProbeReply> {
        self.replies.get(&PacketKind::Opening)
    }
}

impl ProbeReply {
    pub(crate) const fn is_answered(&self) -> bool {
        matches!(self, Self::Answered { .. })
    }

    /// Whether the reply came before TCP's first retransmission, which is due after a second.
    pub(crate) const fn is_prompt(&self) -> bool {
        matches!(self, Self::Answered { micros: ..950_000 })
    }
}

impl Recording {
    pub(crate) fn sighting(&self, packet: PacketId, tap: Tap) -> Option<&Sighting> {
        let index = self
            .sightings
            .binary_search_by_key(&(packet, tap), |sighting| sighting.0);
        Some(&self.sightings.get(index.ok()?)?.1)
    }
}

impl fmt::Display for ProbeReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Answered { micros } => {
                write!(f, "answered in {:.1} ms", f64::from(*micros) / 1000.0)
            }
            Self::Refused => f.write_str("connection refused"),
            Self::TimedOut => f.write_str("no answer"),
            Self::NoRoute => f.write_str("no route"),
            Self::Error(error) => f.write_str(error),
        }
    }
}

impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_legacy {
            "iptables-legacy"
        } else {
            &self.family
        };
        write!(f, "chain {} of table {kind} {}", self.chain, self.table)
    }
}
