//! Lets a node tell whether it has received the endpoint records of another, from a message of constant size.

use overlay_gossip::{TableSnapshot, tokio::Agent};
use serde::{Deserialize, Serialize};
use swarm_state::{NodeId, TaskId};

use super::{NodeNetwork, endpoints::TABLE};

/// The number of a node's records in the networks of one workload, and their highest version.
///
/// A hash would be exact, but would rarely match while workloads keep starting and stopping.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct RecordSummary(pub(super) u32, pub(super) u64);

impl RecordSummary {
    /// Summarises what this node has published in the networks of a workload.
    pub(super) fn of_own(agent: &Agent, network: &NodeNetwork, workload: TaskId) -> Self {
        let networks = network.described().shared_networks(workload);

        let mut summary = Self::default();
        for id in networks {
            if let Ok(id) = overlay_gossip::NetworkId::new(id.as_str()) {
                summary.add(&agent.records(&id, TABLE), agent.name().as_str());
            }
        }
        summary
    }

    /// Whether our tables have caught up with this summary, which `owner` has sent.
    pub(super) fn is_received(
        self,
        network: &NodeNetwork,
        owner: NodeId,
        workload: TaskId,
    ) -> bool {
        let described = network.described();

        let mut received = Self::default();
        for id in described.shared_networks(workload) {
            if let Some(table) = described.endpoints.tables.get(&id) {
                received.add(table.records(), owner.as_str());
            }
        }

        let (Self(count, version), Self(sent_count, sent_version)) = (received, self);
        count >= sent_count && version >= sent_version
    }

    fn add(&mut self, records: &TableSnapshot, owner: &str) {
        let Self(count, version) = self;
        for record in records
            .iter()
            .filter(|record| record.owner.as_str() == owner)
        {
            *count += 1;
            *version = record.version.max(*version);
        }
    }
}
