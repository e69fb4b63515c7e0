//! The labels in which a migrated service remembers its former swarm.
//!
//! ```text
//!   migrated=true
//!   migrated.nodes=1=node01,3=node02     replicas that run only on the host that has their data
//!   migrated.finished=0,1                slots (or hosts, if global) that do not run again
//!   migrated.ports=80/tcp=30002          ports that the former swarm had assigned
//!   migrated.node-ids=ktq4…=node01       the hosts behind its node IDs
//! ```

use std::collections::{BTreeMap, BTreeSet};

use super::ServiceSpec;

/// The marker label, and the prefix of the others.
pub const MIGRATED: &str = "migrated";
/// The host that has each replica's data.
pub const NODES: &str = "migrated.nodes";
/// The replicas that do not run again.
pub const FINISHED: &str = "migrated.finished";
/// The ports that the former swarm had assigned.
pub const PORTS: &str = "migrated.ports";
/// The hosts behind the former swarm's node IDs.
pub const NODE_IDS: &str = "migrated.node-ids";

impl ServiceSpec {
    /// The slots, or the host names of a global service, whose tasks finished in a former swarm.
    pub fn finished_before_migration(&self) -> BTreeSet<&str> {
        self.label_entries(FINISHED).collect()
    }

    /// The name of the host that has each replica's data, by slot.
    pub fn data_hosts(&self) -> BTreeMap<u64, &str> {
        self.label_pairs(NODES)
            .filter_map(|(slot, host)| Some((slot.parse().ok()?, host)))
            .collect()
    }

    /// Whether every entry of `migrated.nodes` has an effect. Users edit it when they move data.
    pub(crate) fn has_valid_data_hosts(&self) -> bool {
        self.data_hosts().len() == self.label_entries(NODES).count()
    }

    pub(crate) fn label_pairs(&self, label: &str) -> impl Iterator<Item = (&str, &str)> {
        self.label_entries(label)
            .filter_map(|entry| entry.split_once('='))
    }

    fn label_entries(&self, label: &str) -> impl Iterator<Item = &str> {
        let list = self.labels.get(label).map_or("", String::as_str);
        list.split(',')
            .map(str::trim)
            .filter(|entry| !entry.is_empty())
    }
}
