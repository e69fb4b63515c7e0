//! Snapshots that callers read while the task runs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, PoisonError, RwLock, RwLockWriteGuard};

use crate::{Member, NetworkId, NodeName, Stats, TableSnapshot};

#[derive(Debug, Default)]
pub(super) struct SharedSnapshot(RwLock<Snapshot>);

#[derive(Debug, Default)]
pub(super) struct Snapshot {
    pub(super) members: Arc<Vec<Member>>,
    pub(super) peers: BTreeMap<NetworkId, Vec<NodeName>>,
    tables: BTreeMap<NetworkId, BTreeMap<String, TableSnapshot>>,
    pub(super) stats: Stats,
    /// How often a table has changed.
    table_changes: u64,
    /// The network of each of the latest of those changes, oldest first.
    recently_changed: VecDeque<NetworkId>,
}

impl SharedSnapshot {
    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Snapshot> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn members(&self) -> Arc<Vec<Member>> {
        self.read(|snapshot| Arc::clone(&snapshot.members))
    }

    pub(super) fn peers(&self, network: &NetworkId) -> Vec<NodeName> {
        self.read(|snapshot| snapshot.peers.get(network).cloned().unwrap_or_default())
    }

    pub(super) fn records(&self, network: &NetworkId, table: &str) -> TableSnapshot {
        self.read(|snapshot| snapshot.tables.get(network)?.get(table).cloned())
            .unwrap_or_default()
    }

    pub(super) fn changed_networks(&self, cursor: &mut u64) -> Option<BTreeSet<NetworkId>> {
        self.read(|snapshot| {
            let seen = std::mem::replace(cursor, snapshot.table_changes);
            let unseen = usize::try_from(snapshot.table_changes.checked_sub(seen)?).ok()?;
            let first = snapshot.recently_changed.len().checked_sub(unseen)?;
            Some(snapshot.recently_changed.range(first..).cloned().collect())
        })
    }

    pub(super) fn stats(&self) -> Stats {
        self.read(|snapshot| snapshot.stats)
    }

    fn read<T>(&self, query: impl FnOnce(&Snapshot) -> T) -> T {
        query(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Snapshot {
    /// Replaces the records of a table.
    pub(super) fn set_table(&mut self, network: NetworkId, table: String, records: TableSnapshot) {
        self.table_changes += 1;
        if self.recently_changed.len() == MAX_RECENT_CHANGES {
            self.recently_changed.pop_front();
        }
        self.recently_changed.push_back(network.clone());

        let tables = self.tables.entry(network.clone()).or_default();
        if records.is_empty() {
            tables.remove(&table);
        } else {
            tables.insert(table, records);
        }

        if tables.is_empty() {
            self.tables.remove(&network);
        }
    }
}

const MAX_RECENT_CHANGES: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_learns_which_networks_have_changed_unless_it_is_far_behind() {
        let snapshot = SharedSnapshot::default();
        let [red, blue] = ["red", "blue"].map(|name| NetworkId::new(name).unwrap());
        let change = |network: &NetworkId| {
            let records = TableSnapshot::default();
            snapshot
                .write()
                .set_table(network.clone(), "t".to_owned(), records);
        };

        let mut cursor = 0;
        for network in [&red, &blue] {
            change(network);
            let changed = snapshot.changed_networks(&mut cursor);
            assert_eq!(changed, Some([network.clone()].into()));
        }

        for _ in 0..=MAX_RECENT_CHANGES {
            change(&red);
        }
        assert_eq!(snapshot.changed_networks(&mut cursor), None);
        assert_eq!(snapshot.changed_networks(&mut cursor), Some([].into()));
    }
}
