//! Remembers where removed services have left their data, because their volumes outlive them.
//!
//! Without that, `docker stack rm` and a new deployment could start a database on an empty volume.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use crate::spec::{MountKind, Placeholders, ServiceSpec};
use crate::{NodeId, ServiceId};

/// The most recently removed services that had local data, oldest first.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct LeftData(VecDeque<Entry>);

#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
struct Entry {
    service: String,
    volumes: BTreeSet<String>,
    /// The node of each slot.
    nodes: BTreeMap<u64, NodeId>,
}

impl LeftData {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn insert(
        &mut self,
        id: ServiceId,
        removed: &ServiceSpec,
        nodes: BTreeMap<u64, NodeId>,
    ) {
        // Nothing tells us when a volume is deleted, so the oldest entries have to make room.
        let others: usize = self.0.iter().map(|entry| entry.nodes.len()).sum();
        let mut slots = others + nodes.len();
        while slots > MAX_SLOTS
            && let Some(oldest) = self.0.pop_front()
        {
            slots -= oldest.nodes.len();
        }

        self.0.push_back(Entry {
            service: removed.name.clone(),
            volumes: volumes(id, removed),
            nodes,
        });
    }

    /// The nodes that have data for the slots of a new service: those of its namesake, or else those of the last
    /// service that had one of its volumes.
    pub(crate) fn claim(
        &mut self,
        id: ServiceId,
        created: &ServiceSpec,
    ) -> Option<BTreeMap<u64, NodeId>> {
        let is_namesake = |entry: &Entry| entry.service == created.name;
        if let Some(index) = self.0.iter().position(is_namesake) {
            return self.0.remove(index).map(|entry| entry.nodes);
        }

        // This entry stays, because its own service may be created next.
        let wanted = volumes(id, created);
        self.0
            .iter()
            .rfind(|entry| !entry.volumes.is_disjoint(&wanted))
            .map(|entry| entry.nodes.clone())
    }
}

/// The names of the local volumes of a service's first replica.
fn volumes(id: ServiceId, spec: &ServiceSpec) -> BTreeSet<String> {
    // Two services only share a volume on the same node, so any node will do. They never share a task's id.
    let values = Placeholders {
        service_id: id.as_str(),
        task_id: id.as_str(),
        task_name: id.as_str(),
        ..Placeholders::example(&spec.name, &spec.labels)
    };
    spec.task_template
        .local_mounts()
        .filter(|mount| mount.kind() == Some(MountKind::Volume))
        .filter_map(|mount| values.mount_source(mount))
        .collect()
}

const MAX_SLOTS: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_services_are_forgotten() {
        let named = |name: &str| ServiceSpec {
            name: name.to_owned(),
            ..ServiceSpec::default()
        };
        let id = ServiceId::from_random([2; 16]);
        let node = NodeId::from_random([1; 16]);
        let half: BTreeMap<u64, NodeId> =
            (1..).map(|slot| (slot, node)).take(MAX_SLOTS / 2).collect();

        let mut left = LeftData::default();
        for name in ["a", "b", "c"] {
            left.insert(id, &named(name), half.clone());
        }

        let known = ["a", "b", "c"].map(|name| left.claim(id, &named(name)).is_some());
        assert_eq!(known, [false, true, true]);
        assert!(left.is_empty());
    }
}
