//! What a manager lets the nodes do for a trace, and what they have seen.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, SocketAddr},
};

use serde::{Deserialize, Serialize};
use swarm_state::{NetworkId, NodeId, TaskId, spec::Protocol};

use crate::diagnosis::NodeReport;

/// The most connections of one [`Probe::Connect`].
pub(crate) const MAX_ATTEMPTS: usize = 64;

/// `from` is the workload in whose namespace a probe runs; `None` means the host's.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Probe {
    Resolve {
        from: Option<TaskId>,
        name: String,
    },
    Connect {
        from: Option<TaskId>,
        protocol: Protocol,
        targets: Vec<Target>,
    },
    Inspect(InspectRequest),
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ProbeResult {
    Resolved(Resolution),
    /// One attempt for each target.
    Connected(Vec<Attempt>),
    Inspected(Inspection),
    /// The probe could not be sent; with the reason.
    Impossible(String),
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Resolution {
    /// At least one address, and who has answered.
    Found { addresses: Vec<IpAddr>, by: String },
    /// The resolver has answered without an address; with its response.
    NotFound(String),
    /// The query has failed; with the reason.
    NoAnswer(String),
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Target {
    pub(crate) addr: SocketAddr,
    /// Whether it also gets pings, which show whether packets of full size arrive.
    pub(crate) is_pinged: bool,
}

/// One connection, or one UDP datagram.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Attempt {
    pub(crate) to: SocketAddr,
    /// By this port, the conntrack entries at both ends are found.
    pub(crate) client_port: u16,
    pub(crate) reply: Reply,
    /// The destination after DNAT, from the source's conntrack entry; `None` without an entry.
    pub(crate) tracked_to: Option<SocketAddr>,
    /// `None` if no ping was sent, or not even a small one was answered.
    pub(crate) full_size: Option<FullSizePing>,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reply {
    /// The handshake is complete, or a datagram has come back.
    Answered {
        micros: u32,
    },
    /// A reset, or ICMP "port unreachable".
    Refused,
    TimedOut,
    /// Another error of the socket.
    Error(String),
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct FullSizePing {
    /// The size of the IP packet.
    pub(crate) bytes: u16,
    pub(crate) is_answered: bool,
}

/// Asks a node for its view, after the connections.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct InspectRequest {
    /// Its workloads whose namespaces are read.
    pub(crate) workloads: Vec<TaskId>,
    pub(crate) protocol: Protocol,
    /// The source ports of the connections, and their destination port in the backends.
    pub(crate) client_ports: BTreeSet<u16>,
    pub(crate) target_port: u16,
    /// The nodes to which it sends an echo through the tunnel.
    pub(crate) peers: BTreeSet<NodeId>,
    /// The endpoints of which it tells whether its data plane gives them connections.
    pub(crate) endpoints: Vec<(TaskId, NetworkId)>,
    /// The packets for which it evaluates the firewall of its host.
    pub(crate) packets: Vec<HostPacket>,
}

/// The first packet of a connection or a tunnel, at the firewall of one host.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct HostPacket {
    pub(crate) passage: Passage,
    /// `None` if a workload of this host sends it.
    pub(crate) from: Option<IpAddr>,
    pub(crate) to: SocketAddr,
    pub(crate) protocol: Protocol,
    /// The packets of tunnels bypass conntrack.
    pub(crate) is_tunnel: bool,
}

/// What a host does with a packet.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Passage {
    Received,
    /// It is for a published port.
    Published,
    /// A workload sends it out of the swarm, or to an address that only the host knows as its own.
    Outbound,
    Sent,
}

/// The rule or policy of a host's firewall that drops a packet.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct HostDrop {
    pub(crate) packet: HostPacket,
    /// Such as `rule 2 of the chain input (nft, table inet filter)`.
    pub(crate) rule: String,
    /// The command that accepts the packet.
    pub(crate) command: String,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Inspection {
    pub(crate) report: NodeReport,
    /// Virtual machines, and workloads that have ended, are missing.
    pub(crate) namespaces: BTreeMap<TaskId, Namespace>,
    /// Whether the echo has returned. Peers to which none can be sent are missing.
    pub(crate) echoes: BTreeMap<NodeId, bool>,
    pub(crate) ready: BTreeSet<TaskId>,
    pub(crate) drops: Vec<HostDrop>,
}

/// The inside of a workload's network namespace.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Namespace {
    /// The listening sockets of its programs.
    pub(crate) sockets: Vec<(Protocol, SocketAddr)>,
    /// The client ports of the connections that have arrived, and whether each was answered.
    pub(crate) arrivals: BTreeMap<u16, bool>,
    pub(crate) filters: Vec<Filter>,
}

/// A firewall chain of another program in a namespace.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Filter {
    pub(crate) direction: Direction,
    /// `ip`, `ip6` or `inet`.
    pub(crate) family: String,
    pub(crate) table: String,
    pub(crate) chain: String,
    /// Whether it belongs to iptables-legacy, and not to nf_tables.
    pub(crate) is_legacy: bool,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Direction {
    Input,
    Output,
}

impl Reply {
    pub(crate) const fn is_answered(&self) -> bool {
        matches!(self, Self::Answered { .. })
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Answered { micros } => {
                write!(f, "answered in {:.1} ms", f64::from(*micros) / 1000.0)
            }
            Self::Refused => f.write_str("connection refused"),
            Self::TimedOut => f.write_str("no answer"),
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
