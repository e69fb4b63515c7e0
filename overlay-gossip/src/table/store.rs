//! Record storage, with running hashes that let two nodes compare their tables cheaply.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::Phase;
use crate::hash::hash;
use crate::{NetworkId, NodeName};

/// Records by network, owner, table and key.
#[derive(Debug, Default)]
pub(super) struct Store {
    networks: BTreeMap<NetworkId, NetworkRecords>,
    len: usize,
}

#[derive(Debug, Default)]
struct NetworkRecords {
    owners: BTreeMap<NodeName, OwnerRecords>,
    hash: u64,
}

/// The records of one owner in one network.
#[derive(Debug, Default)]
pub(super) struct OwnerRecords {
    pub(super) records: BTreeMap<TableKey, StoredRecord>,
    /// A hash of the live records. Tombstones are excluded, since nodes expire them at different
    /// times.
    pub(super) hash: u64,
}

/// The key of a record among those of its owner in a network.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct TableKey {
    pub(super) table: Arc<str>,
    pub(super) key: Arc<str>,
}

#[derive(Clone, Debug)]
pub(super) struct StoredRecord {
    pub(super) generation: u64,
    pub(super) version: u64,
    pub(super) phase: Phase,
    pub(super) value: Bytes,
    pub(super) changed_at: Instant,
}

impl TableKey {
    pub(super) fn new(table: &str, key: &str) -> Self {
        Self {
            table: Arc::from(table),
            key: Arc::from(key),
        }
    }
}

impl Store {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn networks(&self) -> impl Iterator<Item = &NetworkId> {
        self.networks.keys()
    }

    pub(super) fn owners(
        &self,
        network: &NetworkId,
    ) -> impl Iterator<Item = (&NodeName, &OwnerRecords)> {
        self.networks
            .get(network)
            .into_iter()
            .flat_map(|network| &network.owners)
    }

    /// A copy of the names, for callers that change the store.
    pub(super) fn owner_names(&self, network: &NetworkId) -> Vec<NodeName> {
        self.owners(network)
            .map(|(owner, _)| owner.clone())
            .collect()
    }

    /// The records of one owner in a network, including withdrawn ones.
    pub(super) fn records(
        &self,
        network: &NetworkId,
        owner: &NodeName,
    ) -> impl Iterator<Item = (&TableKey, &StoredRecord)> + use<'_> {
        self.owner(network, owner)
            .into_iter()
            .flat_map(|owner| &owner.records)
    }

    pub(super) fn owner(&self, network: &NetworkId, owner: &NodeName) -> Option<&OwnerRecords> {
        self.networks.get(network)?.owners.get(owner)
    }

    pub(super) fn get(
        &self,
        network: &NetworkId,
        owner: &NodeName,
        key: &TableKey,
    ) -> Option<&StoredRecord> {
        self.owner(network, owner)?.records.get(key)
    }

    pub(super) fn insert(
        &mut self,
        network: &NetworkId,
        owner: &NodeName,
        key: TableKey,
        record: StoredRecord,
    ) {
        let network = self.networks.entry(network.clone()).or_default();
        let records = network.owners.entry(owner.clone()).or_default();
        let old_share = records.share_of_network_hash(owner);

        // The hash is a sum, so it can be updated without visiting the other records.
        records.hash = records.hash.wrapping_add(record_hash(&key, &record));
        match records.records.insert(key.clone(), record) {
            Some(old) => records.hash = records.hash.wrapping_sub(record_hash(&key, &old)),
            None => self.len += 1,
        }

        let share = records.share_of_network_hash(owner);
        network.hash = network.hash.wrapping_sub(old_share).wrapping_add(share);
    }

    /// Removes the records that match and returns their keys.
    pub(super) fn remove_matching(
        &mut self,
        network: &NetworkId,
        owner: &NodeName,
        mut matches: impl FnMut(&StoredRecord) -> bool,
    ) -> Vec<TableKey> {
        let Some(records_of_network) = self.networks.get_mut(network) else {
            return Vec::new();
        };
        let Some(records) = records_of_network.owners.get_mut(owner) else {
            return Vec::new();
        };
        let old_share = records.share_of_network_hash(owner);

        let mut removed = Vec::new();
        let hash = &mut records.hash;
        records.records.retain(|key, record| {
            if !matches(record) {
                return true;
            }
            *hash = hash.wrapping_sub(record_hash(key, record));
            removed.push(key.clone());
            false
        });
        self.len -= removed.len();

        let share = records.share_of_network_hash(owner);
        records_of_network.hash = records_of_network
            .hash
            .wrapping_sub(old_share)
            .wrapping_add(share);

        // A remainder in either sum would make anti-entropy see a difference that it can never repair.
        if records.records.is_empty() {
            debug_assert_eq!(records.hash, 0);
            records_of_network.owners.remove(owner);
        }
        if records_of_network.owners.is_empty() {
            debug_assert_eq!(records_of_network.hash, 0);
            self.networks.remove(network);
        }

        removed
    }

    /// Whether an owner has records in any network.
    pub(super) fn has_owner(&self, owner: &NodeName) -> bool {
        self.networks
            .values()
            .any(|network| network.owners.contains_key(owner))
    }

    /// Networks in which an owner has records.
    pub(super) fn networks_of(&self, owner: &NodeName) -> Vec<NetworkId> {
        self.networks
            .iter()
            .filter(|(_, network)| network.owners.contains_key(owner))
            .map(|(id, _)| id.clone())
            .collect()
    }

    /// Hash of all records of a network that are not withdrawn.
    pub(super) fn hash(&self, network: &NetworkId) -> u64 {
        self.networks.get(network).map_or(0, |network| network.hash)
    }
}

impl OwnerRecords {
    pub(super) fn table(&self, table: &str) -> impl Iterator<Item = (&TableKey, &StoredRecord)> {
        let first = TableKey::new(table, "");
        let table = Arc::clone(&first.table);
        self.records
            .range(first..)
            .take_while(move |(key, _)| key.table == table)
    }

    /// What these records add to the hash of their network.
    fn share_of_network_hash(&self, owner: &NodeName) -> u64 {
        // An owner with only tombstones must hash like an absent one, because a peer may already
        // have expired them.
        if self.hash == 0 {
            0
        } else {
            hash(&[owner.as_str().as_bytes(), &self.hash.to_be_bytes()])
        }
    }
}

pub(super) fn record_hash(key: &TableKey, record: &StoredRecord) -> u64 {
    if record.phase == Phase::Gone {
        return 0;
    }
    hash(&[
        key.table.as_bytes(),
        key.key.as_bytes(),
        &record.generation.to_be_bytes(),
        &record.version.to_be_bytes(),
    ])
}
