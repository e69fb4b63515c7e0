//! Read access to the tables.

use super::store::{StoredRecord, TableKey};
use super::{Changes, Phase, Record, RecordKey, Tables};
use crate::member_list::MemberList;
use crate::{NetworkId, NodeName};

/// Counters of the tables; see [`Stats`](crate::Stats).
#[derive(Clone, Copy, Debug)]
pub(crate) struct TableStats {
    pub(crate) records: usize,
    pub(crate) bytes: usize,
    pub(crate) is_full: bool,
    pub(crate) records_in: u64,
    pub(crate) records_refused: u64,
}

impl Tables {
    pub(crate) fn stats(&self) -> TableStats {
        TableStats {
            records: self.store.len(),
            bytes: self.bytes(),
            is_full: self.is_full(),
            records_in: self.records_in,
            records_refused: self.records_refused,
        }
    }

    /// The records of a table that are not withdrawn, ordered by owner and key.
    pub(crate) fn records(
        &self,
        network: &NetworkId,
        table: &str,
        members: &MemberList,
    ) -> impl Iterator<Item = Record> {
        self.store
            .owners(network)
            .flat_map(move |(owner, records)| {
                self.visible(network, owner, records.table(table), members)
            })
    }

    /// Looks up a single record, as it would appear in [`records`](Self::records).
    pub(crate) fn record(
        &self,
        owner: &NodeName,
        key: RecordKey<'_>,
        members: &MemberList,
    ) -> Option<Record> {
        let stored = self
            .store
            .owner(key.network, owner)?
            .records
            .get_key_value(&TableKey::new(key.table, key.key))
            .map(|(key, record)| (key, &**record));
        self.visible(key.network, owner, stored.into_iter(), members)
            .next()
    }

    /// Converts stored records to their public form, skipping tombstones and marking stale ones.
    fn visible<'s>(
        &self,
        network: &NetworkId,
        owner: &NodeName,
        records: impl Iterator<Item = (&'s TableKey, &'s StoredRecord)>,
        members: &MemberList,
    ) -> impl Iterator<Item = Record> {
        let is_up = self.is_up(owner, members);
        let generation = self.generation_of(owner);

        records
            .filter(|(_, record)| record.phase != Phase::Gone)
            .map(move |(key, record)| Record {
                network: network.clone(),
                table: key.table.as_ref().to_owned(),
                key: key.key.as_ref().to_owned(),
                owner: owner.clone(),
                version: record.version,
                phase: record.phase,
                value: record.value.clone(),
                // A record from an older generation predates the owner's restart and has not been republished.
                stale: !is_up || record.generation < generation,
            })
    }

    /// The live nodes that are attached to a network.
    pub(crate) fn peers(&self, network: &NetworkId, members: &MemberList) -> Vec<NodeName> {
        self.attached
            .get(network)
            .into_iter()
            .flatten()
            .filter(|name| self.is_up(name, members))
            .cloned()
            .collect()
    }

    /// Networks with attached nodes.
    pub(crate) fn networks(&self) -> impl Iterator<Item = &NetworkId> {
        self.attached.keys()
    }

    pub(crate) fn take_changes(&mut self) -> Changes {
        std::mem::take(&mut self.changes)
    }

    fn is_up(&self, owner: &NodeName, members: &MemberList) -> bool {
        *owner == self.local_name || members.is_up(owner.as_str())
    }
}
