//! Exchanges each node's [`HostProfile`] through the ingress network's gossip tables.

use std::collections::BTreeMap;

use overlay_dataplane::HostProfile;
use overlay_gossip::{NetworkId, NodeName, Phase, RecordChange, TableDiff, tokio::Agent};
use swarm_state::{Assignment, NodeId};

use crate::gossip;

/// The profiles of the assigned nodes. Those of other owners are not parsed, because any node can invent them.
#[derive(Debug, Default)]
pub(super) struct Profiles {
    /// The network that `records` reads.
    network: Option<NetworkId>,
    records: Option<TableDiff>,
    /// A node keeps its last profile while its record is missing, because the isolation rules depend on
    /// knowing its addresses.
    by_node: BTreeMap<NodeId, HostProfile>,
}

/// How the profiles of the assigned nodes have changed, in the order of urgency.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum ProfileChange {
    Added,
    Replaced,
}

impl Profiles {
    /// Reads the records. Returns the most urgent change since the last call.
    pub(super) fn read(&mut self, agent: &Agent, assignment: &Assignment) -> Option<ProfileChange> {
        let Some(network) = ingress_network(assignment) else {
            let former = std::mem::take(self).by_node;
            return (!former.is_empty()).then_some(ProfileChange::Replaced);
        };

        // The ingress network has been replaced. Keep the known profiles until records arrive in the new one.
        if self.network.as_ref() != Some(&network) {
            self.network = Some(network.clone());
            self.records = None;
        }

        let mut most_urgent = None;
        let diff = self
            .records
            .get_or_insert_with(|| TableDiff::new(&network, TABLE));
        for change in diff.update(agent.records(&network, TABLE)) {
            let (RecordChange::Added(record) | RecordChange::Changed { new: record, .. }) = change
            else {
                continue;
            };
            let Ok(node) = record.owner.as_str().parse() else {
                continue;
            };
            if !is_assigned(assignment, node) {
                continue;
            }
            let Ok(profile) = serde_json::from_slice::<HostProfile>(&record.value) else {
                continue;
            };

            let former = self.by_node.insert(node, profile.clone());
            if former != Some(profile) {
                let change = former.map_or(ProfileChange::Added, |_| ProfileChange::Replaced);
                most_urgent = most_urgent.max(Some(change));
            }
        }

        most_urgent
    }

    /// Forgets the nodes that have left the assignment, and reads the records that arrived ahead of it.
    pub(super) fn set_nodes(&mut self, assignment: &Assignment) {
        self.by_node
            .retain(|node, _| is_assigned(assignment, *node));

        for node in &assignment.nodes {
            if !self.by_node.contains_key(&node.id)
                && let Some(profile) = self.published_by(node.id)
            {
                self.by_node.insert(node.id, profile);
            }
        }
    }

    fn published_by(&self, node: NodeId) -> Option<HostProfile> {
        let owner = NodeName::new(node.as_str()).ok()?;
        let record = self
            .records
            .as_ref()?
            .records()
            .get(&owner, node.as_str())?;
        serde_json::from_slice(&record.value).ok()
    }

    /// Adds the profiles saved by the previous daemon, without overwriting live ones.
    pub(super) fn set_saved(&mut self, mut saved: BTreeMap<NodeId, HostProfile>) {
        saved.retain(|node, _| !self.by_node.contains_key(node));
        self.by_node.extend(saved);
    }

    pub(super) fn to_save(&self) -> BTreeMap<NodeId, HostProfile> {
        self.by_node.clone()
    }

    /// The profile of a node, or the default until its record arrives.
    pub(super) fn of(&self, node: NodeId) -> HostProfile {
        self.by_node.get(&node).cloned().unwrap_or_default()
    }
}

fn is_assigned(assignment: &Assignment, node: NodeId) -> bool {
    let position = assignment.nodes.binary_search_by_key(&node, |peer| peer.id);
    position.is_ok()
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
        gossip::publish(agent, network, TABLE, node, Phase::Ready, value.into());
    }
}

fn ingress_network(assignment: &Assignment) -> Option<NetworkId> {
    let network = assignment.networks.iter().find(|network| network.ingress)?;
    NetworkId::new(network.id.as_str()).ok()
}

const TABLE: &str = "nodes";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::samples::assert_gossip_is_kept;

    #[test]
    fn the_profiles_of_version_0_3_lose_no_field() {
        assert_gossip_is_kept::<HostProfile>("0.3", TABLE);
    }

    #[test]
    fn the_profiles_of_version_0_4_lose_no_field() {
        assert_gossip_is_kept::<HostProfile>("0.4", TABLE);
    }
}
