//! Changes between two snapshots of a table.

use std::cmp::Ordering;

use crate::{NetworkId, Record, TableSnapshot};

/// Computes the changes between consecutive snapshots of one table. Applied in order, they give the
/// last snapshot, even if intermediate states were missed. Only changed records are cloned.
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
    Added(Record),
    /// Its value, phase, version or suspension changed.
    Changed {
        /// In the older snapshot.
        old: Record,
        /// In the newer snapshot.
        new: Record,
    },
    /// The record was withdrawn, or its owner was removed.
    Removed(Record),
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
        let old = std::mem::replace(&mut self.records, snapshot.into());
        let is_own =
            |record: &&Record| record.network == self.network && record.table == self.table;
        let mut new = self.records.not_shared_with(&old).filter(is_own).peekable();
        let mut old = old.not_shared_with(&self.records).filter(is_own).peekable();
        let mut changes = Vec::new();
        loop {
            let order = match (old.peek(), new.peek()) {
                (None, None) => return changes,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(old), Some(new)) => (&old.owner, &old.key).cmp(&(&new.owner, &new.key)),
            };
            match (
                old.next_if(|_| order.is_le()),
                new.next_if(|_| order.is_ge()),
            ) {
                (Some(old), Some(new)) if old == new => {}
                (Some(old), Some(new)) => {
                    changes.push(RecordChange::Changed {
                        old: old.clone(),
                        new: new.clone(),
                    });
                }
                (Some(old), None) => changes.push(RecordChange::Removed(old.clone())),
                (None, new) => changes.extend(new.cloned().map(RecordChange::Added)),
            }
        }
    }
}
