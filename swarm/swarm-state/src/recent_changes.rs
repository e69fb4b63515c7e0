//! Tracks what recent log entries changed, so that assignments can be updated incrementally.

use std::collections::{BTreeSet, VecDeque};

use crate::table::Affected;

/// The services and nodes affected by recent log entries. This is only a cache, so a clone of the state
/// starts with an empty one and comparisons ignore it.
#[derive(Debug, Default)]
pub(crate) struct RecentChanges {
    /// All changes after this log index are recorded. `None` until the first entry is applied.
    complete_after: Option<u64>,
    /// Each change with the index of its log entry, oldest first.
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

    /// Returns what has changed since the entry `index`, or `None` if the history does not go back that
    /// far.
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
