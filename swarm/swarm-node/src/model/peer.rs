//! The nodes of a cluster.

use std::{collections::BTreeMap, fmt, net::IpAddr};

use serde::{Deserialize, Serialize};
use swarm_state::{Assignment, spec::NodeRole};

use super::Id;

/// A node of the cluster, which may be this one.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
#[non_exhaustive]
pub struct Peer {
    /// The node's id, which stays the same when its address changes.
    pub id: Id,
    /// The node's hostname. Empty if it has been issued a certificate but has never connected.
    pub hostname: String,
    /// The node's advertised address.
    pub addr: Option<IpAddr>,
    /// Whether the node is a manager or a worker.
    pub role: Role,
    /// False once the managers have declared it down.
    pub is_up: bool,
    /// The labels that a manager has [set](crate::Cluster::set_label). A worker cannot change its own.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

/// A node's role in the cluster. Both roles can attach workloads.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Role {
    /// Has only the state that its own workloads need, and can change only its own attachments.
    Worker,
    /// Replicates the cluster's state, including its keys. Changes need a majority of the managers.
    Manager,
}

impl Peer {
    /// Describes a worker that is up and has no address or labels, for the unit tests of a scheduler.
    ///
    /// ```
    /// use swarm_node::{Id, Peer};
    ///
    /// let mut peer = Peer::new(Id::from_u128(1), "host1");
    /// peer.is_up = false;
    /// ```
    #[must_use]
    pub fn new(id: Id, hostname: impl Into<String>) -> Self {
        Self {
            id,
            hostname: hostname.into(),
            addr: None,
            role: Role::Worker,
            is_up: true,
            labels: BTreeMap::new(),
        }
    }

    /// Returns all nodes in an assignment, ordered by id.
    pub(crate) fn all_in(assignment: &Assignment) -> Vec<Self> {
        let mut peers = Vec::new();
        for node in &assignment.nodes {
            let is_manager = assignment.managers.iter().any(|(id, _)| *id == node.id);
            peers.push(Self {
                id: Id(node.id.into()),
                hostname: node.hostname.clone(),
                addr: node.addr,
                role: Role::of(is_manager),
                // A node has no host name before its first session.
                is_up: !node.down && !node.hostname.is_empty(),
                labels: node.labels.clone(),
            });
        }
        peers
    }
}

impl Role {
    pub(crate) const fn of(is_manager: bool) -> Self {
        if is_manager {
            Self::Manager
        } else {
            Self::Worker
        }
    }

    pub(crate) const fn to_spec(self) -> NodeRole {
        match self {
            Self::Worker => NodeRole::Worker,
            Self::Manager => NodeRole::Manager,
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_spec().fmt(f)
    }
}
