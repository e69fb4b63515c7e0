//! Copy-on-write snapshots of a table.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::{NodeName, Record};

/// A point-in-time view of a table's records, ordered by owner and key.
///
/// Records are stored in shared chunks, so cloning is cheap. [`set`](Self::set) copies one chunk of
/// at most 256 records, and [`TableDiff`](crate::TableDiff) only compares the chunks that differ.
///
/// ```
/// use overlay_gossip::{NodeName, TableSnapshot};
///
/// # let records = Vec::new();
/// let snapshot = TableSnapshot::from(records); // as returned by `Membership::records`
/// let usable = snapshot.iter().filter(|record| !record.stale).count();
/// assert!(snapshot.get(&NodeName::new("node-1")?, "task-1").is_none());
/// # Ok::<(), overlay_gossip::NameError>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct TableSnapshot {
    /// Sorted runs of records. No chunk is empty.
    chunks: Arc<Vec<Chunk>>,
}

/// The records are shared too. Otherwise changes all over a table would make each snapshot a full copy.
type Chunk = Arc<Vec<Arc<Record>>>;

impl TableSnapshot {
    /// All records.
    pub fn iter(&self) -> impl Iterator<Item = &Record> + Clone {
        self.chunks
            .iter()
            .flat_map(|chunk| chunk.iter())
            .map(Arc::as_ref)
    }

    /// The number of records.
    #[must_use]
    pub fn len(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.len()).sum()
    }

    /// Whether the snapshot is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// The record of an owner with this key.
    #[must_use]
    pub fn get(&self, owner: &NodeName, key: &str) -> Option<&Record> {
        let chunk = self.chunks.get(self.chunk_of(owner, key))?;
        let position = chunk
            .binary_search_by_key(&(owner, key), |record| id(record))
            .ok()?;
        chunk.get(position).map(Arc::as_ref)
    }

    /// Adds a record, replacing any with the same owner and key.
    pub fn set(&mut self, record: Record) {
        let record = Arc::new(record);
        let index = self.chunk_of(&record.owner, &record.key);
        let chunks = Arc::make_mut(&mut self.chunks);

        // `chunk_of` is only out of range when the snapshot is empty.
        let Some(chunk) = chunks.get_mut(index).map(Arc::make_mut) else {
            chunks.push(Arc::new(vec![record]));
            return;
        };

        match chunk.binary_search_by_key(&id(&record), |record| id(record)) {
            Ok(position) => {
                if let Some(old) = chunk.get_mut(position) {
                    *old = record;
                }
            }
            Err(position) => chunk.insert(position, record),
        }

        // Split a full chunk, so that copying one on write stays cheap.
        if chunk.len() > MAX_CHUNK_LEN {
            let second_half = chunk.split_off(MAX_CHUNK_LEN / 2);
            chunk.shrink_to_fit();
            chunks.insert(index + 1, Arc::new(second_half));
        }
    }

    /// Removes the record of an owner with this key.
    pub fn remove(&mut self, owner: &NodeName, key: &str) {
        let index = self.chunk_of(owner, key);
        let chunks = Arc::make_mut(&mut self.chunks);
        let Some(chunk) = chunks.get_mut(index).map(Arc::make_mut) else {
            return;
        };

        chunk.retain(|record| id(record) != (owner, key));
        chunk.shrink_to_fit();
        if chunk.is_empty() {
            chunks.remove(index);
        }
    }

    /// Replaces all records with these, which must be sorted. Those that have not changed stay shared with older
    /// snapshots.
    pub(crate) fn replace_all(&mut self, records: impl Iterator<Item = Record>) {
        let former = std::mem::take(self);
        let mut old_records = former
            .chunks
            .iter()
            .flat_map(|chunk| chunk.iter())
            .peekable();

        *self = Self::from_sorted(records.map(|record| {
            while old_records.next_if(|old| id(old) < id(&record)).is_some() {}

            match old_records.next_if(|old| ***old == record) {
                Some(unchanged) => Arc::clone(unchanged),
                None => Arc::new(record),
            }
        }));
    }

    fn from_sorted(records: impl Iterator<Item = Arc<Record>>) -> Self {
        let mut remaining = records.peekable();
        let mut chunks = Vec::new();
        while remaining.peek().is_some() {
            chunks.push(Arc::new(remaining.by_ref().take(MAX_CHUNK_LEN).collect()));
        }

        Self {
            chunks: Arc::new(chunks),
        }
    }

    /// The records in chunks that are not shared with `other`.
    pub(super) fn not_shared_with(
        &self,
        other: &Self,
    ) -> impl Iterator<Item = &Arc<Record>> + use<'_> {
        let shared: BTreeSet<_> = other.chunks.iter().map(Arc::as_ptr).collect();
        self.chunks
            .iter()
            .filter(move |chunk| !shared.contains(&Arc::as_ptr(chunk)))
            .flat_map(|chunk| chunk.iter())
    }

    /// The index of the chunk into which this record belongs.
    fn chunk_of(&self, owner: &NodeName, key: &str) -> usize {
        self.chunks
            .partition_point(|chunk| chunk.first().map(|record| id(record)) <= Some((owner, key)))
            .saturating_sub(1)
    }
}

impl From<Vec<Record>> for TableSnapshot {
    fn from(mut records: Vec<Record>) -> Self {
        records.sort_by(|a, b| id(a).cmp(&id(b)));
        Self::from_sorted(records.into_iter().map(Arc::new))
    }
}

impl PartialEq for TableSnapshot {
    fn eq(&self, other: &Self) -> bool {
        // Shared chunks are equal by definition, so compare only the rest.
        self.not_shared_with(other).eq(other.not_shared_with(self))
    }
}

impl Eq for TableSnapshot {}

/// The sort key of a record.
pub(super) fn id(record: &Record) -> (&NodeName, &str) {
    (&record.owner, &record.key)
}

const MAX_CHUNK_LEN: usize = 256;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{NetworkId, Phase, TableDiff};

    #[test]
    fn a_snapshot_behaves_like_a_map_and_shares_what_has_not_changed() {
        let network = NetworkId::new("web").unwrap();
        let mut snapshot = TableSnapshot::default();
        let mut model = BTreeMap::new();
        let mut diff = TableDiff::new(&network, "t");

        // Three times through all keys: to add them, to replace or remove them, and to remove them.
        for version in 0..3000 {
            let number = version * 7919 % 1000;
            let owner = NodeName::new(format!("node{}", number % 3)).unwrap();
            let key = number.to_string();

            let before = snapshot.clone();
            let has_changed = if version >= 2000 || version >= 1000 && number % 2 == 0 {
                snapshot.remove(&owner, &key);
                model.remove(&(owner.clone(), key.clone())).is_some()
            } else {
                let record = Record {
                    network: network.clone(),
                    table: "t".to_owned(),
                    key: key.clone(),
                    owner: owner.clone(),
                    version,
                    phase: Phase::Ready,
                    value: "".into(),
                    stale: false,
                };
                snapshot.set(record.clone());
                model.insert((record.owner.clone(), record.key.clone()), record);
                true
            };

            assert!(snapshot.iter().eq(model.values()));
            assert_eq!(
                snapshot.get(&owner, &key),
                model.get(&(owner.clone(), key.clone()))
            );
            assert!(before.not_shared_with(&snapshot).count() <= MAX_CHUNK_LEN);
            assert_eq!(
                (diff.update(snapshot.clone()).len(), snapshot != before),
                (has_changed.into(), has_changed)
            );
        }
        assert!(snapshot.is_empty());
    }

    #[test]
    fn rereading_a_table_copies_only_the_records_that_have_changed() {
        let network = NetworkId::new("web").unwrap();
        let owner = NodeName::new("a").unwrap();
        let record = |key| Record::new(network.clone(), "t", key, owner.clone());
        let mut changed = record("2");
        changed.version = 1;

        let old = TableSnapshot::from(["1", "2", "4"].map(record).to_vec());
        let records = [changed, record("3"), record("4")];
        let mut new = old.clone();
        new.replace_all(records.iter().cloned());

        assert!(new.iter().eq(&records));
        assert!(std::ptr::eq(
            old.get(&owner, "4").unwrap(),
            new.get(&owner, "4").unwrap()
        ));
    }
}
