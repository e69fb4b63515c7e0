//! Whether the fast path is in use, and why not.
#![cfg_attr(
    not(feature = "fast-path"),
    allow(dead_code, unreachable_pub, reason = "the feature exports it")
)]

use std::{collections::BTreeMap, fmt};

use crate::{FastPath, HostId};

/// The state of the [fast path](crate::FastPath). It displays as one line for an operator.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct FastPathStatus {
    /// The setting of this host.
    pub setting: FastPath,
    /// Why this host does not use it at all, or `None` if it is active.
    pub obstacle: Option<FastPathObstacle>,
    /// The number of hosts that are reached through it.
    pub peers: usize,
    /// The hosts that share an unencrypted network with this one, but are not reached through it.
    pub excluded_peers: BTreeMap<HostId, FastPathObstacle>,
    /// The number of our links that it avoids, because another program filters or shapes them.
    pub excluded_links: usize,
    /// The packets that it has sent to other hosts. A packet counts once, even if it is segmented later.
    pub sent_packets: u64,
    /// The packets from other hosts that it has delivered.
    pub received_packets: u64,
    /// The packets that it has passed between workloads of this host, or between those and a tunnel in user space.
    pub local_packets: u64,
}

/// Why traffic takes the ordinary path instead of the [fast path](crate::FastPath).
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the variants")]
#[non_exhaustive]
pub enum FastPathObstacle {
    #[error("it is turned off")]
    Off,
    #[error("its checks have not passed yet")]
    Starting,
    #[error(
        "this process is not allowed to use eBPF; it has to run as root, and not in a user namespace"
    )]
    NotPermitted,
    #[error("its eBPF programs cannot be set up: {reason}")]
    Failed { reason: String },
    #[error("the host has IPsec policies")]
    Ipsec,
    #[error("the tunnel address is not on a plain Ethernet interface")]
    NotEthernet,
    #[error("the tunnel's interface offloads tunnels")]
    TunnelOffload,
    #[error("the kernel lacks tcx, which came with Linux 6.6")]
    NoTcx,
    #[error("it would bypass {rule}")]
    Firewall { rule: String },
    #[error("the route does not lead through the tunnel's interface to a single next hop")]
    Route,
    #[error("other rules or filters mark or divert the tunnel's packets")]
    Diverted,
    #[error("the peer forwards in user space")]
    UserSpacePeer,
    #[error("there are too many peers")]
    TooManyPeers,
    #[error("its probes are lost while ordinary ones arrive")]
    LostProbes,
    #[error("the tunnel has recently lost traffic")]
    LostTraffic,
    #[error("one of the two hosts has recently received packets with wrong checksums")]
    BadChecksums,
}

impl FastPathStatus {
    /// Whether this host uses the fast path, although maybe not for every peer.
    #[must_use]
    pub const fn is_active(&self) -> bool {
        self.obstacle.is_none()
    }
}

impl fmt::Display for FastPathStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(obstacle) = &self.obstacle {
            return write!(f, "inactive: {obstacle}");
        }
        f.write_str("active")?;

        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for obstacle in self.excluded_peers.values() {
            *counts.entry(obstacle.to_string()).or_default() += 1;
        }
        let total = self.peers + self.excluded_peers.len();
        for (reason, count) in counts {
            write!(f, "; not used for {count} of {total} peers: {reason}")?;
        }

        if self.excluded_links > 0 {
            let count = self.excluded_links;
            write!(
                f,
                "; not used on {count} of its links, which another program filters or shapes"
            )?;
        }
        Ok(())
    }
}

impl FastPathObstacle {
    /// The variant's name in snake case, for the label of a metric.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Starting => "starting",
            Self::NotPermitted => "not_permitted",
            Self::Failed { .. } => "failed",
            Self::Ipsec => "ipsec",
            Self::NotEthernet => "not_ethernet",
            Self::TunnelOffload => "tunnel_offload",
            Self::NoTcx => "no_tcx",
            Self::Firewall { .. } => "firewall",
            Self::Route => "route",
            Self::Diverted => "diverted",
            Self::UserSpacePeer => "user_space_peer",
            Self::TooManyPeers => "too_many_peers",
            Self::LostProbes => "lost_probes",
            Self::LostTraffic => "lost_traffic",
            Self::BadChecksums => "bad_checksums",
        }
    }

    pub(crate) fn failed(error: impl fmt::Display) -> Self {
        Self::Failed {
            reason: error.to_string(),
        }
    }
}
