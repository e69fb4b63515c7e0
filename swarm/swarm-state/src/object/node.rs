//! A node of the cluster.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::Meta;
use crate::spec::{Availability, NodeDescription, NodeRole, NodeSpec, NodeState, is_default};
use crate::{InstalledVersion, NetworkId, NodeId, Timestamp};

/// A node of the cluster. Its id doubles as its member name in gossip.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// The node's id, which is the common name of its certificate.
    pub id: NodeId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The node's specification.
    pub spec: NodeSpec,
    /// The role that the node has now. The managers bring it in line with `spec.role`.
    pub role: NodeRole,
    /// What the node has reported about itself.
    pub description: NodeDescription,
    /// The node's observed status.
    pub status: NodeStatus,
    /// The node's membership in the Raft group, if it is a manager.
    pub manager: Option<ManagerStatus>,
    /// The node's own addresses: in the ingress network, and in the networks of its tasks.
    pub attachments: BTreeMap<NetworkId, Vec<IpNet>>,
    /// The node's VXLAN tunnel endpoint.
    pub data_path_addr: Option<IpAddr>,
    /// The node's latest certificate renewal.
    #[serde(default, skip_serializing_if = "is_default")]
    pub renewal: Renewal,
}

/// The generations of the two certificates in a renewal. A node's certificates are numbered in the order of
/// their issue, which their dates do not tell if a clock was wrong.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct Renewal {
    /// The certificate that the node presented. It supersedes all earlier ones.
    pub presented: u64,
    /// The certificate that was sent to the node, which may not have received it.
    pub issued: u64,
    /// Certificates below this generation have been out of date, whatever a clock says later.
    pub outdated_below: u64,
    /// The manager's clock when the certificate was presented.
    pub date: Timestamp,
}

impl Renewal {
    /// Whether a certificate is superseded even if it is valid by the clock.
    ///
    /// It is not enough that a later one has been presented. Otherwise anyone with a copy of a node's key
    /// could lock the node out by renewing twice.
    pub fn revokes(&self, generation: u64, not_after: Timestamp) -> bool {
        generation < self.presented && (generation < self.outdated_below || not_after < self.date)
    }

    /// Returns a generation above those that lost managers may have issued since this renewal. The date
    /// only serves to order several recoveries from the same backup.
    pub fn generation_after_loss(&self, date: Timestamp) -> u64 {
        self.issued
            .saturating_add(1 << 20)
            .max(date.as_millis() << 10)
    }

    /// Records can arrive late or twice.
    pub(crate) fn merge(&mut self, other: Self) {
        if other.presented > self.presented {
            self.presented = other.presented;
            self.date = other.date;
        }
        self.issued = self.issued.max(other.issued);
        self.outdated_below = self.outdated_below.max(other.outdated_below);
    }
}

impl Node {
    /// Whether the node has been given a certificate, but has never registered.
    pub fn is_joining(&self) -> bool {
        let status = &self.status;
        status.state == NodeState::Unknown && !status.is_unconfirmed && !status.is_returning
    }

    /// Whether the tasks that are pinned to this host name may run here.
    pub fn owns_hostname(&self, name: &str) -> bool {
        !self.status.has_duplicate_name && self.description.hostname.eq_ignore_ascii_case(name)
    }

    /// Whether the scheduler can assign tasks to it.
    pub fn is_schedulable(&self) -> bool {
        self.status.state == NodeState::Ready
            && self.spec.availability == Availability::Active
            && !self.description.has_no_runtime
            && !self.description.is_shutting_down
    }

    /// The version that the node runs, or `None` unless it is ready. A node that is down may come back
    /// with any version.
    pub fn running_version(&self) -> Option<InstalledVersion> {
        if self.status.state != NodeState::Ready {
            return None;
        }
        self.description.installed
    }

    /// The address that the node connects from or, if that is unknown, its manager address.
    pub fn host_address(&self) -> Option<IpAddr> {
        let of_manager = self.manager.as_ref().map(|manager| manager.addr.ip());

        match self.status.addr {
            Some(addr) if !addr.is_unspecified() => Some(addr),
            unknown => of_manager.or(unknown),
        }
    }

    /// Whether the node was ready before the current epoch began and has not registered since. After a
    /// restore, its last reports may be days old.
    pub fn is_unconfirmed(&self) -> bool {
        self.status.is_unconfirmed && self.status.state != NodeState::Ready
    }

    /// Whether the node keeps its tasks, because it is either ready, or
    /// [unconfirmed](Self::is_unconfirmed) and not yet declared down.
    pub fn may_be_running(&self) -> bool {
        let is_awaited = self.is_unconfirmed() && self.status.state != NodeState::Down;
        self.status.state == NodeState::Ready || is_awaited
    }

    /// Whether the node's tasks must be replaced on other nodes.
    pub fn evicts_tasks(&self) -> bool {
        self.status.state == NodeState::Down
            || self.spec.availability == Availability::Drain
            || self.description.is_shutting_down
    }

    /// The node's host name, or its id if that is unknown.
    pub fn display_name(&self) -> &str {
        if self.description.hostname.is_empty() {
            self.id.as_str()
        } else {
            &self.description.hostname
        }
    }

    /// The node's own address in a network.
    pub fn address(&self, network: NetworkId) -> Option<IpNet> {
        self.attachments.get(&network)?.first().copied()
    }
}

/// The addresses and networks that a node's host uses outside the swarm.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct HostNetworks {
    /// The host's control plane and tunnel addresses, both public and private if it is behind NAT. A
    /// node cannot join while one of them lies in a subnet of the swarm.
    pub addresses: Vec<IpAddr>,
    /// The subnet of its gateway bridge.
    pub gateway: Option<IpNet>,
    /// The subnets of its interfaces, its routers and its DNS servers. No new subnet may overlap
    /// with these, with `gateway` or with `addresses`.
    pub attached: Vec<IpNet>,
    /// Private networks that the host has routes to. Automatically allocated subnets avoid these as
    /// long as the pools have alternatives.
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
    /// Why the node is in this state.
    pub message: String,
    /// The node's address.
    pub addr: Option<IpAddr>,
    /// When the state or `is_suspected` last changed. A suspected node that goes down keeps the earlier time.
    pub since: Timestamp,
    /// Whether the node's host is silent, but could still turn out to be slow. Replicas that may
    /// run twice get their replacements already, which are cancelled if it answers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_suspected: bool,
    /// Whether the node is down because it has left the swarm.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_left: bool,
    /// See [`Node::is_unconfirmed`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_unconfirmed: bool,
    /// Whether the node comes from another epoch or history, and has not registered in this one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_returning: bool,
    /// Whether an operator has given up the tasks of this returning node. A drain that is as old as the
    /// restored state does not count, because it was lifted before those tasks started.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_drained_to_return: bool,
    /// Why its last attempt to return has failed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hold: Option<Hold>,
    /// Whether the node has joined under the host name of another one, which is still running.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_duplicate_name: bool,
}

impl NodeStatus {
    /// Docker's message for a node that a new leader has declared down without ever hearing from it.
    pub(crate) const SILENT_SINCE_ELECTION: &str =
        r#"heartbeat failure for node in "unknown" state"#;
}

/// Why a node keeps its workloads as they are, and takes no assignment.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Hold {
    /// It has seen changes that the managers lack, although there was no recovery.
    MissingHistory,
    /// An assignment would end some of its workloads, which the text names.
    Workloads(String),
}

/// A manager's membership in the Raft group. The leader is not stored, since Raft determines it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct ManagerStatus {
    /// The manager's Raft id, which is never reused.
    pub raft_id: u64,
    /// The address at which other nodes reach the manager.
    pub addr: SocketAddr,
}
