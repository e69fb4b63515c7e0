//! A node of the cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::Meta;
use crate::spec::{Availability, NodeDescription, NodeRole, NodeSpec, NodeState};
use crate::{InstalledVersion, NetworkId, NodeId, Timestamp};

/// A node of the cluster. Its name in the gossip is its id.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// Its id, which is the common name of its certificate.
    pub id: NodeId,
    /// Version and times.
    pub meta: Meta,
    /// Its specification.
    pub spec: NodeSpec,
    /// Its observed role. The managers change it after `spec.role`.
    pub role: NodeRole,
    /// Its description of itself.
    pub description: NodeDescription,
    /// Its observed status.
    pub status: NodeStatus,
    /// Its membership in the Raft group, if it is a manager.
    pub manager: Option<ManagerStatus>,
    /// Its own addresses: in the ingress network, and in the networks of its tasks.
    pub attachments: BTreeMap<NetworkId, Vec<IpNet>>,
    /// The address of its VXLAN tunnels.
    pub data_path_addr: Option<IpAddr>,
    /// Start of the validity of the newest certificate with which the node has requested its next
    /// one.
    pub renewed_certificate: Timestamp,
}

impl Node {
    /// Whether the scheduler can assign tasks to it.
    pub fn is_schedulable(&self) -> bool {
        self.accepts_tasks() && !self.description.is_shutting_down
    }

    /// The version that the node runs, or `None` unless it is ready. A node that is down may come back
    /// with any version.
    pub fn running_version(&self) -> Option<InstalledVersion> {
        let installed = self.description.installed;
        (self.status.state == NodeState::Ready)
            .then(|| installed.unwrap_or_else(InstalledVersion::unstated))
    }

    /// Whether a committed assignment to this node takes effect. Managers of all versions must agree on
    /// that, so new conditions belong in [`Self::is_schedulable`], which only the leader evaluates.
    pub(crate) fn accepts_tasks(&self) -> bool {
        self.status.state == NodeState::Ready
            && self.spec.availability == Availability::Active
            && !self.description.has_no_runtime
    }

    /// The address from which it is connected or, if that is unknown, the address of its manager.
    pub fn host_address(&self) -> Option<IpAddr> {
        let of_manager = self.manager.as_ref().and_then(|manager| {
            let (host, _) = manager.addr.rsplit_once(':')?;
            host.trim_matches(['[', ']']).parse().ok()
        });

        match self.status.addr {
            Some(addr) if !addr.is_unspecified() => Some(addr),
            unknown => of_manager.or(unknown),
        }
    }

    /// Whether it was ready before the cluster's epoch began, and has not registered since. Its last
    /// reports may be days old.
    pub fn is_unconfirmed(&self) -> bool {
        self.status.message == NodeStatus::UNCONFIRMED && self.status.state != NodeState::Ready
    }

    /// Whether it is ready, or [unconfirmed](Self::is_unconfirmed) and not declared down yet. It
    /// keeps its tasks.
    pub fn may_be_running(&self) -> bool {
        let is_awaited = self.is_unconfirmed() && self.status.state != NodeState::Down;
        self.status.state == NodeState::Ready || is_awaited
    }

    /// Whether its tasks must be replaced on other nodes.
    pub fn evicts_tasks(&self) -> bool {
        self.status.state == NodeState::Down
            || self.spec.availability == Availability::Drain
            || self.description.is_shutting_down
    }

    /// Its host name; its id, if the host name is not known.
    pub fn display_name(&self) -> &str {
        if self.description.hostname.is_empty() {
            self.id.as_str()
        } else {
            &self.description.hostname
        }
    }

    /// Its own address in a network.
    pub fn address(&self, network: NetworkId) -> Option<IpNet> {
        self.attachments.get(&network)?.first().copied()
    }
}

/// What a node's host uses outside of the swarm.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostNetworks {
    /// The addresses of its control plane and its tunnels; behind NAT the public and the private
    /// ones. A node cannot join while a subnet contains one.
    pub addresses: Vec<IpAddr>,
    /// The subnet of its gateway bridge.
    pub gateway: Option<IpNet>,
    /// The subnets of its interfaces, its routers and its DNS servers. No new subnet may overlap
    /// with these, with `gateway` or with `addresses`.
    pub attached: Vec<IpNet>,
    /// Private networks to which it has routes. Only subnets that the managers select avoid these,
    /// and only as long as the pools have others.
    pub routed: Vec<IpNet>,
}

impl HostNetworks {
    /// The maximum length of each list.
    pub const MAX_LEN: usize = 1024;

    /// The length of the longest list.
    pub fn max_list_len(&self) -> usize {
        self.addresses
            .len()
            .max(self.attached.len())
            .max(self.routed.len())
    }
}

/// The observed status of a node.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The state.
    pub state: NodeState,
    /// The reason of the state.
    pub message: String,
    /// Its address.
    pub addr: Option<IpAddr>,
    /// Time of the last change of the state.
    pub since: Timestamp,
}

impl NodeStatus {
    /// The message of an [unconfirmed](Node::is_unconfirmed) node.
    pub const UNCONFIRMED: &str = "not seen since the swarm was restored or forced to continue";
}

/// A manager's membership in the Raft group. The leader is not stored, since Raft determines it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct ManagerStatus {
    /// Its id in the Raft group, which no other member gets.
    pub raft_id: u64,
    /// `address:port` for other nodes.
    pub addr: String,
}
