//! Connections that only test the network.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use crate::{Protocol, WorkloadId};

/// The connections that a diagnostic tool is about to open, for
/// [`DataPlane::announce_probes`](crate::DataPlane::announce_probes).
///
/// Probes are recognised by their addresses and ports alone, because a workload could copy any mark in a
/// packet. Bind the client ports first and hold them until the announcement has ended on all hosts, so that
/// nobody else can use them.
///
/// ```
/// use overlay_dataplane::{ProbeFlows, Protocol};
///
/// let mut flows = ProbeFlows::new(Protocol::Tcp, "10.0.1.3:5432".parse()?);
/// flows.client_addresses.insert("10.0.1.2".parse()?);
/// flows.client_ports.insert(40_000);
/// flows.sender = Some("web".into());
/// flows.receivers.insert("db".into());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct ProbeFlows {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The address to which they connect.
    pub server: SocketAddr,
    /// The addresses from which they come, before and after any SNAT.
    pub client_addresses: BTreeSet<IpAddr>,
    /// Their source ports.
    pub client_ports: BTreeSet<u16>,
    /// The workload in whose namespace they start. If it is on this host, its addresses on the gateway bridge
    /// count as client addresses.
    pub sender: Option<WorkloadId>,
    /// The workloads that may receive them through an overlay network, at their own addresses and the
    /// server's port. Those of other hosts are ignored.
    pub receivers: BTreeSet<WorkloadId>,
}

impl ProbeFlows {
    /// Connections to `server`, so far without clients.
    #[must_use]
    pub const fn new(protocol: Protocol, server: SocketAddr) -> Self {
        Self {
            protocol,
            server,
            client_addresses: BTreeSet::new(),
            client_ports: BTreeSet::new(),
            sender: None,
            receivers: BTreeSet::new(),
        }
    }
}
