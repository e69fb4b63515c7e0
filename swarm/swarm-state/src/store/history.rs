//! Remembers which keys changed recently, so that following the store costs no more than its changes.

use std::collections::VecDeque;
use std::sync::Arc;

/// The most recently changed keys. This is only a cache, so comparisons ignore it.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// All changes after this revision are recorded.
    complete_after: u64,
    /// Each key with the revision that changed it, oldest first.
    keys: VecDeque<(u64, Arc<str>)>,
}

impl History {
    pub(super) const fn starting_at(revision: u64) -> Self {
        Self {
            complete_after: revision,
            keys: VecDeque::new(),
        }
    }

    pub(super) fn record(&mut self, revision: u64, key: Arc<str>) {
        if self.keys.len() == CAPACITY
            && let Some((forgotten, _)) = self.keys.pop_front()
        {
            self.complete_after = forgotten;
        }
        self.keys.push_back((revision, key));
    }

    /// Returns the keys that have changed since `revision`, or `None` if that is too long ago.
    pub(super) fn after(&self, revision: u64) -> Option<impl Iterator<Item = &Arc<str>>> {
        if revision < self.complete_after {
            return None;
        }

        let first = self
            .keys
            .partition_point(|(changed, _)| *changed <= revision);
        Some(self.keys.range(first..).map(|(_, key)| key))
    }
}

impl PartialEq for History {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for History {}

const CAPACITY: usize = 1 << 14;
