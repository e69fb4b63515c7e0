//! Changes between two snapshots of a table.

use std::sync::Arc;

use super::snapshot::id;
use crate::{NetworkId, Record, TableSnapshot};

/// Computes the changes between consecutive snapshots of a table.
///
/// Applying the changes in order always reproduces the latest snapshot, even if intermediate states
/// were skipped. The changes share their records with the snapshots, so even a long list takes little memory.
///
/// ```
/// use overlay_gossip::{NetworkId, RecordChange, TableDiff};
///
/// let web = NetworkId::new("web")?;
/// let mut diff = TableDiff::new(&web, "endpoints");
/// # let snapshot: Vec<overlay_gossip::Record> = Vec::new();
/// for change in diff.update(snapshot) {
///     match change {
///         RecordChange::Added(record) => println!("+ {}", record.key),
///         RecordChange::Changed { old, new } => println!("{}: {} -> {}", new.key, old.phase, new.phase),
///         RecordChange::Removed(record) => println!("- {}", record.key),
///     }
/// }
/// # Ok::<(), overlay_gossip::NameError>(())
/// ```
#[derive(Clone, Debug)]
pub struct TableDiff {
    network: NetworkId,
    table: String,
    records: TableSnapshot,
}

/// A difference between two snapshots of a table.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum RecordChange {
    /// The record is new.
    Added(Arc<Record>),
    /// The record's value, phase, version or staleness changed.
    Changed {
        /// In the older snapshot.
        old: Arc<Record>,
        /// In the newer snapshot.
        new: Arc<Record>,
    },
    /// The record was withdrawn, or its owner was removed.
    Removed(Arc<Record>),
}

impl TableDiff {
    /// Starts with an empty snapshot.
    #[must_use]
    pub fn new(network: &NetworkId, table: &str) -> Self {
        Self {
            network: network.clone(),
            table: table.to_owned(),
            records: TableSnapshot::default(),
        }
    }

    /// The last snapshot.
    pub fn records(&self) -> &TableSnapshot {
        &self.records
    }

    /// Takes a new snapshot, as returned by `records`, and returns the changes in order of owner
    /// and key. Records of other tables are ignored.
    pub fn update(&mut self, snapshot: impl Into<TableSnapshot>) -> Vec<RecordChange> {
        let previous = std::mem::replace(&mut self.records, snapshot.into());
        let old_records = self.unshared_records(&previous, &self.records);
        let mut new_records = self.unshared_records(&self.records, &previous).peekable();

        // Both lists are sorted by owner and key, so a single merge pass finds all differences.
        let mut changes = Vec::new();
        for old in old_records {
            while let Some(new) = new_records.next_if(|new| id(new) < id(old)) {
                changes.push(RecordChange::Added(new.clone()));
            }

            match new_records.next_if(|new| id(new) == id(old)) {
                None => changes.push(RecordChange::Removed(old.clone())),
                Some(new) if new == old => {}
                Some(new) => changes.push(RecordChange::Changed {
                    old: old.clone(),
                    new: new.clone(),
                }),
            }
        }

        changes.extend(new_records.cloned().map(RecordChange::Added));
        changes
    }

    /// The records of this table in `snapshot`, skipping chunks that it shares with `other` and so cannot differ.
    fn unshared_records<'a>(
        &'a self,
        snapshot: &'a TableSnapshot,
        other: &TableSnapshot,
    ) -> impl Iterator<Item = &'a Arc<Record>> + use<'a> {
        snapshot
            .not_shared_with(other)
            .filter(|record| record.network == self.network && record.table == self.table)
    }
}
