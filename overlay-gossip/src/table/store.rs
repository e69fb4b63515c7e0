//! Record storage, with running hashes that let two nodes compare their tables cheaply.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::{Phase, Record};
use crate::hash::hash;
use crate::{NetworkId, NodeName};

/// Records by network, owner, table and key.
#[derive(Debug, Default)]
pub(super) struct Store {
    networks: BTreeMap<NetworkId, NetworkRecords>,
    len: usize,
    bytes: usize,
}

#[derive(Debug, Default)]
struct NetworkRecords {
    owners: BTreeMap<NodeName, OwnerRecords>,
    /// The number of records in each table. They all share this copy of its name.
    tables: BTreeMap<Arc<str>, usize>,
    hash: u64,
}

/// The records of one owner in one network.
#[derive(Debug, Default)]
pub(super) struct OwnerRecords {
    /// Boxed, because the tree has room for eleven records even if the owner has only one.
    pub(super) records: BTreeMap<TableKey, Box<StoredRecord>>,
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

impl StoredRecord {
    fn bytes(&self, network: &NetworkId, key: &TableKey) -> usize {
        record_bytes(network, key, self.phase, self.value.len())
    }
}

impl Store {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The memory that the records take.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// By how many bytes the store would grow if a record of `size` bytes were inserted.
    pub(super) fn growth(
        &self,
        network: &NetworkId,
        owner: &NodeName,
        key: &TableKey,
        size: usize,
    ) -> usize {
        if let Some(old) = self.get(network, owner, key) {
            return size.saturating_sub(old.bytes(network, key));
        }

        let mut growth = size;
        if self.owner(network, owner).is_none() {
            growth += TREE_BYTES;
        }

        let records = self.networks.get(network);
        if records.is_none_or(|records| !records.tables.contains_key(&key.table)) {
            growth += TABLE_BYTES;
        }
        growth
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
            .map(|(key, record)| (key, &**record))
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
        self.owner(network, owner)?
            .records
            .get(key)
            .map(Box::as_ref)
    }

    pub(super) fn insert(
        &mut self,
        network: &NetworkId,
        owner: &NodeName,
        mut key: TableKey,
        record: StoredRecord,
    ) {
        let records_of_network = self.networks.entry(network.clone()).or_default();
        let records = records_of_network.owners.entry(owner.clone()).or_default();
        let old_share = records.share_of_network_hash(owner);

        if records.records.is_empty() {
            self.bytes += TREE_BYTES;
        }
        self.bytes += record.bytes(network, &key);

        let table = records_of_network.tables.entry(Arc::clone(&key.table));
        key.table = Arc::clone(table.key());
        let table_len = table.or_default();
        if *table_len == 0 {
            self.bytes += TABLE_BYTES;
        }

        // The hash is a sum, so it can be updated without visiting the other records.
        records.hash = records.hash.wrapping_add(record_hash(&key, &record));
        if let Some(old) = records.records.insert(key.clone(), Box::new(record)) {
            records.hash = records.hash.wrapping_sub(record_hash(&key, &old));
            self.bytes -= old.bytes(network, &key);
        } else {
            self.len += 1;
            *table_len += 1;
        }

        let share = records.share_of_network_hash(owner);
        records_of_network.hash = records_of_network
            .hash
            .wrapping_sub(old_share)
            .wrapping_add(share);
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
            self.bytes -= record.bytes(network, key);
            removed.push(key.clone());
            false
        });
        self.len -= removed.len();

        for key in &removed {
            let Some(table_len) = records_of_network.tables.get_mut(&key.table) else {
                debug_assert!(false, "the table of a stored record is not counted");
                continue;
            };

            *table_len -= 1;
            if *table_len == 0 {
                records_of_network.tables.remove(&key.table);
                self.bytes -= TABLE_BYTES;
            }
        }

        let share = records.share_of_network_hash(owner);
        records_of_network.hash = records_of_network
            .hash
            .wrapping_sub(old_share)
            .wrapping_add(share);

        // A remainder in either sum would make anti-entropy see a difference that it can never repair.
        if records.records.is_empty() {
            debug_assert_eq!(records.hash, 0);
            records_of_network.owners.remove(owner);
            self.bytes -= TREE_BYTES;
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
    pub(super) fn table(
        &self,
        table: &str,
    ) -> impl Iterator<Item = (&TableKey, &StoredRecord)> + use<'_> {
        let first = TableKey::new(table, "");
        let table = Arc::clone(&first.table);
        self.records
            .range(first..)
            .take_while(move |(key, _)| key.table == table)
            .map(|(key, record)| (key, &**record))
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

/// The memory of one record. A withdrawn record never takes more than the one that it replaces.
pub(super) fn record_bytes(
    network: &NetworkId,
    key: &TableKey,
    phase: Phase,
    value_len: usize,
) -> usize {
    let stored =
        TREE_ENTRY_BYTES + allocation(size_of::<StoredRecord>()) + shared_allocation(key.key.len());
    if phase == Phase::Gone {
        return stored;
    }

    // A reader's snapshot may still hold the previous value. An empty value costs as much as a short one, so that a
    // record can gain a few bytes of state while the tables are full.
    let value = 2 * allocation(value_len);

    let copy = if network.is_cluster() {
        ATTACHMENT_BYTES
    } else {
        let names = allocation(key.table.len()) + allocation(key.key.len());
        2 * size_of::<usize>() + shared_allocation(size_of::<Record>()) + names
    };
    stored + value + copy
}

/// What a typical allocator takes for `len` bytes.
fn allocation(len: usize) -> usize {
    (len + 8).next_multiple_of(16).max(32)
}

/// Like [`allocation`], for an `Arc` with its two reference counts.
fn shared_allocation(len: usize) -> usize {
    allocation(2 * size_of::<usize>() + len)
}

/// A table's name and the root of its snapshot.
pub(super) const TABLE_BYTES: usize = 1024;
/// The tree for the records of one owner in one network.
const TREE_BYTES: usize = 512;
const TREE_ENTRY_BYTES: usize = 96;
/// A node's entries in the lists of a network's peers.
const ATTACHMENT_BYTES: usize = 80;
