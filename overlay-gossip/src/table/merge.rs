//! Merges the records that other nodes send.

use std::time::Instant;

use bytes::Bytes;

use super::distribution::RecordId;
use super::generations::{MARGIN, MAX_GENERATION, max_next, max_version};
use super::memory::OWNER_BYTES;
use super::message::{RecordBatch, RecordUpdate};
use super::store::record_bytes;
use super::{ATTACHMENT_TABLE, PRESENCE_TABLE, Phase, StoredRecord, TableKey, Tables};
use crate::config::ProtocolRule;
use crate::member_list::MemberList;
use crate::{MemberState, NetworkId, NodeName};

impl Tables {
    pub(super) fn merge_batch(&mut self, now: Instant, batch: RecordBatch, members: &MemberList) {
        let RecordBatch {
            network,
            mut owner,
            generation,
            records,
        } = batch;
        // Versions are computed from the generation, and must not overflow.
        if generation > MAX_GENERATION {
            self.records_refused += records.len() as u64;
            return;
        }

        // Names are replaced by the copies that we already have, so that no record keeps one of its own alive.
        let Some(network) = self.joined.get(&network).cloned() else {
            return;
        };

        // Only we may write our records, so a copy from elsewhere is checked but never stored.
        if owner == self.local_name {
            for record in records {
                self.on_own_record(now, &network, generation, record);
            }
            return;
        }

        let has_left = members
            .member(owner.as_str())
            .is_some_and(|member| member.state == MemberState::Left);
        if has_left {
            return;
        }

        if let Some((known, _)) = self.generations.get_key_value(&owner) {
            owner = known.clone();
        } else if !self.has_room(OWNER_BYTES) {
            self.records_refused += records.len() as u64;
            return;
        }
        if !self.accept_generation(now, &owner, generation) {
            return;
        }

        // In a small network the owner has already sent the records to everyone, so relaying can
        // wait.
        let (transmits, due) = if self.is_sent_directly(&network, members) {
            (1, now + self.settings.gossip_interval)
        } else {
            (0, now + self.settings.batch_delay)
        };

        let attached_at = self.attachment_version(&network, &owner);
        for record in records {
            // The owner has left the network since it wrote this record.
            let is_older_than_attachment =
                attached_at.is_some_and(|at| (generation, record.version) < at);
            if record.phase != Phase::Gone && is_older_than_attachment {
                continue;
            }

            let id = RecordId {
                network: network.clone(),
                owner: owner.clone(),
                key: TableKey::new(&record.table, &record.key),
            };
            if !self.accept_record(&id, generation, &record) {
                continue;
            }

            // If records arrive faster than we can relay them, the others get the rest through anti-entropy.
            self.store_record(now, &id, generation, record, members);
            if !self.distribution.is_full() {
                self.distribution.add(id, transmits, due);
            }
        }
    }

    /// Whether a record is within the limits and newer than our copy. Counts those that exceed a
    /// limit.
    fn accept_record(&mut self, id: &RecordId, generation: u64, record: &RecordUpdate) -> bool {
        if record.version > max_version(generation)
            || record.value.len() > self.settings.max_value_len
        {
            self.records_refused += 1;
            return false;
        }

        if let Some(old) = self.store.get(&id.network, &id.owner, &id.key) {
            let is_newer = (generation, record.version) > (old.generation, old.version);
            if !is_newer && !self.breaks(ProtocolRule::ReplaceOnlyOlderRecords) {
                return false;
            }
        }

        let size = record_bytes(&id.network, &id.key, record.phase, record.value.len());
        let growth = self.store.growth(&id.network, &id.owner, &id.key, size);
        if !self.has_room(growth) {
            self.records_refused += 1;
            return false;
        }
        true
    }

    fn store_record(
        &mut self,
        now: Instant,
        id: &RecordId,
        generation: u64,
        record: RecordUpdate,
        members: &MemberList,
    ) {
        let RecordId {
            network,
            owner,
            key,
        } = id;
        let RecordUpdate {
            version,
            phase,
            mut value,
            ..
        } = record;
        if self.breaks(ProtocolRule::RelayRecordsUnchanged) {
            value = Bytes::from_static(b"changed");
        }

        // Tombstones are not charged for a value, so they must not keep one.
        if phase == Phase::Gone {
            value = Bytes::new();
        }

        self.records_in += 1;
        let is_new_peer = self.on_record_change(network, owner, key, phase);
        if is_new_peer && let Ok(shared) = NetworkId::new(&*key.key) {
            self.add_new_peer(now, &shared, owner, members);
        }

        let stored = StoredRecord {
            generation,
            version,
            phase,
            value,
            changed_at: now,
        };
        self.store.insert(network, owner, key.clone(), stored);

        let is_attachment = network.is_cluster() && &*key.table == ATTACHMENT_TABLE;
        if is_attachment && phase == Phase::Gone {
            self.remove_detached(key, owner, version);
        }
    }

    /// Handles one of our own records coming back from another node. If that copy is obsolete or
    /// forged, we publish something newer to supersede it.
    fn on_own_record(
        &mut self,
        now: Instant,
        network: &NetworkId,
        generation: u64,
        record: RecordUpdate,
    ) {
        if record.version > max_version(generation) || generation > max_next(self.generation) {
            return;
        }

        if generation < self.generation {
            // Peers learn of our new generation from any of its records, so make sure that there is
            // one.
            let cluster = NetworkId::cluster();
            if self.store.owner(&cluster, &self.local_name).is_none() {
                let key = TableKey::new(PRESENCE_TABLE, "");
                self.write(now, &cluster, key, Phase::Ready, Bytes::new());
            }
            return;
        }

        if generation > self.generation || record.version > self.version {
            // We never wrote this version. Overtake it, moving to a new generation if the record's
            // own is ahead of ours or nearly out of versions.
            let is_used_up = record.version > max_version(generation) - MARGIN;
            let next = if generation > self.generation || is_used_up {
                generation + 1
            } else {
                generation
            };
            self.set_generation(now, next.min(MAX_GENERATION), record.version);
            return;
        }

        // If we no longer have the record, the sender missed its withdrawal and our tombstone has
        // since expired. Write a new one.
        let key = TableKey::new(&record.table, &record.key);
        let is_stored = self.store.get(network, &self.local_name, &key).is_some();
        if is_stored || record.phase == Phase::Gone || self.distribution.is_full() {
            return;
        }

        // The sender may have invented the key, so this tombstone needs room like one of its own records.
        let size = record_bytes(network, &key, Phase::Gone, 0);
        let growth = self.store.growth(network, &self.local_name, &key, size);
        if self.has_room(growth) {
            self.write(now, network, key, Phase::Gone, Bytes::new());
        }
    }

    /// The generation and version at which an owner last joined or left a network. Any of its
    /// records that are older than this are obsolete.
    fn attachment_version(&self, network: &NetworkId, owner: &NodeName) -> Option<(u64, u64)> {
        let key = TableKey::new(ATTACHMENT_TABLE, network.as_str());
        let record = self.store.get(&NetworkId::cluster(), owner, &key)?;
        Some((record.generation, record.version))
    }

    /// Removes the records of an owner that has left a network, in case their individual
    /// withdrawals were lost.
    fn remove_detached(&mut self, attachment: &TableKey, owner: &NodeName, version: u64) {
        if let Ok(network) = NetworkId::new(&*attachment.key) {
            self.remove_records(&network, owner, |record| record.version < version);
        }
    }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "tests need a moment to start from"
)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::super::RecordKey;
    use super::super::generations::{MAX_CLOCK_GENERATION, first_version};
    use super::*;
    use crate::{Config, Profile};

    #[test]
    fn an_owner_can_exceed_any_forged_version() {
        let generation = 1_800_000_000_000;
        let forged_versions = [
            (generation, (1 << 63) - 1),
            (generation, max_version(generation)),
            (generation, max_version(generation) - 1),
            (MAX_CLOCK_GENERATION, first_version(MAX_CLOCK_GENERATION)),
            (
                MAX_CLOCK_GENERATION + MARGIN,
                max_version(MAX_CLOCK_GENERATION + MARGIN),
            ),
            (MAX_GENERATION, first_version(MAX_GENERATION)),
            (MAX_GENERATION, max_version(MAX_GENERATION)),
        ];
        for (forged_generation, version) in forged_versions {
            let now = Instant::now();
            let (mut owner, owner_members) = tables("x", generation, now);
            let (mut reader, reader_members) = tables("w", generation, now);
            let network = NetworkId::new("net").unwrap();
            let name = NodeName::new("x").unwrap();
            let key = RecordKey {
                network: &network,
                table: "t",
                key: "k",
            };

            owner
                .publish(now, key, Phase::Ready, "genuine".into())
                .unwrap();
            reader.join_network(now, &network, &reader_members);
            reader.merge_batch(now, record_of(&owner), &reader_members);

            owner.merge_batch(
                now,
                batch(forged_generation, version, "forged".into()),
                &owner_members,
            );
            reader.merge_batch(
                now,
                batch(forged_generation, version, "forged".into()),
                &reader_members,
            );
            reader.merge_batch(now, record_of(&owner), &reader_members);

            let stored = reader
                .store
                .get(&network, &name, &TableKey::new("t", "k"))
                .unwrap();
            assert_eq!(&*stored.value, b"genuine", "{forged_generation} {version}");
        }
    }

    fn tables(name: &str, generation: u64, now: Instant) -> (Tables, MemberList) {
        let mut rng = StdRng::seed_from_u64(1);
        let mut config = Config::new(NodeName::new(name).unwrap(), Profile::Lan);
        config.generation = generation;
        let members = MemberList::new(config.name.clone(), now, &mut rng);
        (Tables::new(&config, now, rng), members)
    }

    /// The record of node x as it sends it.
    fn record_of(owner: &Tables) -> RecordBatch {
        let network = NetworkId::new("net").unwrap();
        let name = NodeName::new("x").unwrap();
        let record = owner
            .store
            .get(&network, &name, &TableKey::new("t", "k"))
            .unwrap();
        batch(record.generation, record.version, record.value.clone())
    }

    /// A version of the record of node x.
    fn batch(generation: u64, version: u64, value: Bytes) -> RecordBatch {
        RecordBatch {
            network: NetworkId::new("net").unwrap(),
            owner: NodeName::new("x").unwrap(),
            generation,
            records: vec![RecordUpdate {
                table: "t".into(),
                key: "k".into(),
                version,
                phase: Phase::Ready,
                value,
            }],
        }
    }
}
