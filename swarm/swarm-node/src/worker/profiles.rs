//! Records in which nodes describe themselves to each other, in the gossip tables of the ingress
//! network.
//!
//! A false record affects only connections to the swarm's published ports. It says whether the node
//! accepts IPv6 and addresses of single tasks over the ingress network, and has the node's IPv6
//! addresses and MTU.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv6Addr},
};

use overlay_gossip::{NetworkId, Phase, TableSnapshot, tokio::Agent};
use serde::{Deserialize, Serialize};
use swarm_state::Assignment;

use super::{
    desired_state::{Underlay, is_reachable},
    direct_tasks,
};

const TABLE: &str = "nodes";
/// Further addresses of a node are ignored.
const MAX_NODE_ADDRESSES: usize = 32;

/// A node's description of itself.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct NodeRecord {
    /// Whether it accepts IPv6 over the ingress network.
    pub(crate) ipv6: bool,
    /// Its IPv6 addresses for clients. The IPv4 address comes from the managers, because the same
    /// private IPv4 address can belong to another host at each node.
    pub(crate) addresses: BTreeSet<Ipv6Addr>,
    /// Whether it forwards connections that are addressed to one of its tasks ([`direct_tasks`]).
    #[serde(default)]
    pub(crate) direct_tasks: bool,
    /// The MTU of the interface on which its tunnels end.
    pub(crate) mtu: Option<u16>,
}

/// What is assumed until the record of a node arrives.
impl Default for NodeRecord {
    fn default() -> Self {
        // Most nodes can answer no other TCP connections ([`direct_tasks::serve_all_connections`]).
        Self {
            ipv6: false,
            addresses: BTreeSet::new(),
            direct_tasks: true,
            mtu: None,
        }
    }
}

impl NodeRecord {
    fn new(underlay: &Underlay) -> Self {
        let addresses = underlay.reachable().filter_map(|ip| match ip {
            IpAddr::V6(ip) => Some(ip),
            IpAddr::V4(_) => None,
        });
        Self {
            ipv6: underlay.ipv6.is_enabled(),
            addresses: addresses.take(MAX_NODE_ADDRESSES).collect(),
            direct_tasks: direct_tasks::are_supported(),
            mtu: Some(underlay.mtu),
        }
    }

    /// Whether clients can reach the node over IPv6.
    pub(crate) fn serves_ipv6(&self) -> bool {
        self.ipv6 && !self.addresses.is_empty()
    }
}

/// Publishes this node's record if it has changed.
pub(crate) fn publish(agent: &Agent, assignment: &Assignment, underlay: &Underlay) {
    let Some(network) = ingress_network(assignment) else {
        return;
    };
    let Ok(value) = serde_json::to_vec(&NodeRecord::new(underlay)) else {
        return;
    };
    let node = assignment.node.as_str();
    let records = agent.records(&network, TABLE);
    if !records
        .iter()
        .any(|record| record.owner.as_str() == node && record.value == value)
    {
        agent.publish(network, TABLE, node, Phase::Ready, value.into());
    }
}

/// The records of all nodes.
pub(crate) fn all(agent: &Agent, assignment: &Assignment) -> TableSnapshot {
    ingress_network(assignment)
        .map(|network| agent.records(&network, TABLE))
        .unwrap_or_default()
}

/// The records of all nodes in the assignment, by node id.
pub(crate) fn read(agent: &Agent, assignment: &Assignment) -> BTreeMap<String, NodeRecord> {
    let mut nodes = BTreeMap::new();
    for record in all(agent, assignment).iter() {
        let owner = record.owner.as_str();
        if !assignment
            .nodes
            .iter()
            .any(|peer| peer.id.as_str() == owner)
        {
            continue;
        }
        let Ok(mut node) = serde_json::from_slice::<NodeRecord>(&record.value) else {
            continue;
        };
        node.addresses.retain(|ip| is_reachable(&IpAddr::V6(*ip)));
        node.addresses = node
            .addresses
            .into_iter()
            .take(MAX_NODE_ADDRESSES)
            .collect();
        nodes.insert(owner.to_owned(), node);
    }
    nodes
}

fn ingress_network(assignment: &Assignment) -> Option<NetworkId> {
    let network = assignment.networks.iter().find(|network| network.ingress)?;
    NetworkId::new(network.id.as_str()).ok()
}
