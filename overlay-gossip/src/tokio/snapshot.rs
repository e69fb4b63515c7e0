//! Snapshots that callers read while the task runs.

use std::collections::BTreeMap;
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
