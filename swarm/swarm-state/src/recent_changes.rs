//! What the last entries of the log have changed.

use std::collections::{BTreeSet, VecDeque};

use crate::table::Affected;

/// The services and nodes that the last entries of the log have affected. It follows from the log:
/// a copy of the state starts without it, and it does not count in comparisons.
#[derive(Debug, Default)]
pub(crate) struct RecentChanges {
    /// Everything after this index is contained; `None` before the first entry.
    complete_after: Option<u64>,
    /// With the index of the entry.
    changes: VecDeque<(u64, Affected)>,
}

impl RecentChanges {
    /// Adds the changes of the entry `index`. The one before it was `previous`.
    pub(crate) fn record(&mut self, previous: u64, index: u64, affected: &BTreeSet<Affected>) {
        self.complete_after.get_or_insert(previous);
        self.changes
            .extend(affected.iter().map(|affected| (index, *affected)));
        while self.changes.len() > CAPACITY {
            self.complete_after = self.changes.pop_front().map(|(index, _)| index);
        }
    }

    /// What has changed after the entry `index`; `None` if that is not known any more.
    pub(crate) fn after(&self, index: u64) -> Option<BTreeSet<Affected>> {
        if index < self.complete_after? {
            return None;
        }

        let first = self
            .changes
            .partition_point(|(changed, _)| *changed <= index);
        let changes = self.changes.range(first..);
        Some(changes.map(|(_, affected)| *affected).collect())
    }
}

impl Clone for RecentChanges {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for RecentChanges {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for RecentChanges {}

/// Maximum number of remembered changes (about 1 MiB).
const CAPACITY: usize = 1 << 14;
