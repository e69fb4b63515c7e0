//! The records in which nodes send each other their [`HostProfile`], in the gossip tables of the
//! ingress network.

use std::collections::BTreeMap;

use overlay_dataplane::HostProfile;
use overlay_gossip::{NetworkId, Phase, TableSnapshot, tokio::Agent};
use swarm_state::{Assignment, NodeId};

/// The profiles of all nodes.
#[derive(Debug, Default)]
pub(super) struct Profiles {
    records: TableSnapshot,
    by_node: BTreeMap<NodeId, HostProfile>,
}

impl Profiles {
    /// Reads the records. Returns whether they have changed since the last call.
    pub(super) fn read(&mut self, agent: &Agent, assignment: &Assignment) -> bool {
        let records = match ingress_network(assignment) {
            Some(network) => agent.records(&network, TABLE),
            None => TableSnapshot::default(),
        };
        if records == self.records {
            return false;
        }

        self.by_node.clear();
        for record in records.iter() {
            if let Ok(node) = record.owner.as_str().parse()
                && let Ok(profile) = serde_json::from_slice(&record.value)
            {
                self.by_node.insert(node, profile);
            }
        }

        self.records = records;
        true
    }

    /// The profile of a node, or the default until its record arrives.
    pub(super) fn of(&self, node: NodeId) -> HostProfile {
        self.by_node.get(&node).cloned().unwrap_or_default()
    }
}

/// Publishes this node's profile if it has changed.
pub(super) fn publish(agent: &Agent, assignment: &Assignment, profile: &HostProfile) {
    let Some(network) = ingress_network(assignment) else {
        return;
    };
    let Ok(value) = serde_json::to_vec(profile) else {
        return;
    };

    let node = assignment.node.as_str();
    let records = agent.records(&network, TABLE);
    let present = records.get(agent.name(), node);
    if present.is_none_or(|record| record.value != value) {
        agent.publish(network, TABLE, node, Phase::Ready, value.into());
    }
}

fn ingress_network(assignment: &Assignment) -> Option<NetworkId> {
    let network = assignment.networks.iter().find(|network| network.ingress)?;
    NetworkId::new(network.id.as_str()).ok()
}

const TABLE: &str = "nodes";
