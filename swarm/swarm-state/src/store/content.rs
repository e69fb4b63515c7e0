//! The keys and values, on a manager or in a worker's copy.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::area::Area;
use super::batch::{Batch, Condition, KEY_OVERHEAD, Sequence};
use super::changes::Changes;
use super::history::History;
use super::value::{Entry, Value};
use crate::{NodeId, RequestError, RequestErrorKind, Timestamp};

/// The content of the store at one revision.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(from = "Saved")]
pub struct Store {
    revision: u64,
    /// The highest [`Batch::term`] of this epoch.
    term: u64,
    entries: BTreeMap<Arc<str>, Entry>,
    /// The last write of each node.
    sequences: BTreeMap<NodeId, Sequence>,
    /// The bytes in use, for each area that is not empty.
    #[serde(skip)]
    usage: BTreeMap<Area, usize>,
    #[serde(skip)]
    history: History,
}

/// The fields of a [`Store`] that cannot be derived.
#[derive(Deserialize)]
struct Saved {
    revision: u64,
    term: u64,
    entries: BTreeMap<Arc<str>, Entry>,
    #[serde(default)]
    sequences: BTreeMap<NodeId, Sequence>,
}

impl Store {
    /// Returns the revision, which increases with every batch that changes something.
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the entry of a key.
    pub fn get(&self, key: &str) -> Option<&Entry> {
        self.entries.get(key)
    }

    /// Returns the keys that start with `prefix`, in order.
    pub fn list(&self, prefix: &str) -> impl Iterator<Item = (&Arc<str>, &Entry)> {
        self.entries
            .range::<str, _>((Bound::Included(prefix), Bound::Unbounded))
            .take_while(move |(key, _)| key.starts_with(prefix))
    }

    /// Returns how the selected keys have changed since the revision `known`. The result is complete if
    /// there is no such revision, or if it is too old.
    pub fn changes_since(&self, known: Option<u64>, is_selected: impl Fn(&str) -> bool) -> Changes {
        let recent = known
            .filter(|known| *known <= self.revision)
            .and_then(|known| self.history.after(known));
        let is_complete = recent.is_none();

        let keys: BTreeSet<&Arc<str>> = match recent {
            Some(recent) => recent.filter(|key| is_selected(key)).collect(),
            None => self.entries.keys().filter(|key| is_selected(key)).collect(),
        };
        Changes {
            revision: self.revision,
            is_complete,
            keys: keys
                .into_iter()
                .map(|key| (Arc::clone(key), self.get(key).cloned()))
                .collect(),
        }
    }

    /// Updates a copy with what [`changes_since`](Self::changes_since) returned for its revision.
    pub fn update(&mut self, changes: Changes) {
        if changes.is_complete {
            *self = Self::default();
        }

        self.revision = changes.revision;
        for (key, entry) in changes.keys {
            self.set(key, entry);
        }

        // The history would lack the keys that have disappeared.
        if changes.is_complete {
            self.history = History::starting_at(self.revision);
        }
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.revision == 0 && self.term == 0 && self.sequences.is_empty()
    }

    /// Records a node's next write, or fails if a later one has overtaken it.
    pub(crate) fn advance(&mut self, node: NodeId, next: Sequence) -> Result<(), RequestError> {
        if let Some(last) = self.sequences.get(&node)
            && last.run == next.run
            && last.number >= next.number
        {
            let text = "a later write of this node has already been applied";
            return Err(RequestError::new(RequestErrorKind::Unavailable, text));
        }

        self.sequences.insert(node, next);
        Ok(())
    }

    /// Applies a batch that has passed [`Batch::check`]. An error changes nothing.
    pub(crate) fn write(&mut self, batch: &Batch) -> Result<(), RequestError> {
        if batch.term.is_some_and(|term| term < self.term) {
            let text = "another manager has been the leader in the meantime";
            return Err(RequestError::new(RequestErrorKind::NotManager, text));
        }
        for condition in &batch.conditions {
            self.check_condition(condition)?;
        }

        let writes = self.writes_of(batch);
        self.check_quotas(&writes)?;

        self.term = batch.term.unwrap_or(self.term);
        let revision = self.revision + 1;
        for (key, value) in writes {
            if value.is_some() || self.entries.contains_key(&key) {
                self.revision = revision;
                let entry = value.map(|value| Entry { value, revision });
                self.set(key, entry);
            }
        }
        Ok(())
    }

    /// Deletes the inbox and the outbox of a node.
    pub(crate) fn remove_node(&mut self, node: NodeId) {
        self.sequences.remove(&node);
        let keys: Vec<_> = self
            .list(&Area::Inbox(node).prefix())
            .chain(self.list(&Area::Outbox(node).prefix()))
            .map(|(key, _)| Arc::clone(key))
            .collect();

        if !keys.is_empty() {
            self.revision += 1;
        }
        for key in keys {
            self.set(key, None);
        }
    }

    pub(crate) fn begin_epoch(&mut self, now: Timestamp) {
        self.term = 0; // the new Raft group has its own terms
        self.renumber(now);
    }

    /// Leaves the revisions of lost writes behind.
    ///
    /// If they were used again, a stale condition could hold and a worker could miss a change. The time in
    /// microseconds is beyond them all, unless the clock is behind that of an earlier recovery.
    pub(crate) fn renumber(&mut self, now: Timestamp) {
        self.revision = self.revision.max(now.as_millis() * 1000) + REVISION_GAP;
        self.history = History::starting_at(self.revision);
        for entry in self.entries.values_mut() {
            entry.revision = self.revision;
        }
    }

    fn check_condition(&self, condition: &Condition) -> Result<(), RequestError> {
        let key = &condition.key;
        let actual = self.get(key).map(|entry| entry.revision);
        if actual == condition.revision {
            return Ok(());
        }

        let text = match (actual, condition.revision) {
            (None, _) => format!("{key:?} does not exist"),
            (Some(_), None) => format!("{key:?} already exists"),
            (Some(actual), Some(expected)) => {
                format!("{key:?} has revision {actual} instead of {expected}; read it again")
            }
        };
        Err(RequestError::new(RequestErrorKind::OutOfSequence, text))
    }

    /// Returns the writes of a batch, with its deleted prefixes replaced by their keys.
    fn writes_of(&self, batch: &Batch) -> BTreeMap<Arc<str>, Option<Value>> {
        let mut writes = batch.writes.clone();
        for prefix in &batch.deleted_prefixes {
            // A shared prefix such as "p" must not reach into the areas below "private/".
            let area = Area::of(prefix);
            for (key, _) in self.list(prefix).filter(|(key, _)| Area::of(key) == area) {
                writes.entry(Arc::clone(key)).or_insert(None);
            }
        }
        writes
    }

    fn check_quotas(&self, writes: &BTreeMap<Arc<str>, Option<Value>>) -> Result<(), RequestError> {
        let mut usage = BTreeMap::new();
        for (key, value) in writes {
            let area = Area::of(key).expect("the batch has been checked");
            let used = usage.entry(area).or_insert_with(|| self.used(area));
            *used = *used + size(key, value.as_ref()) - self.size_of(key);
        }

        let Some((area, used)) = usage.into_iter().find(|(area, used)| *used > area.quota()) else {
            return Ok(());
        };
        let text = format!(
            "{area} would grow to {used} bytes, but its limit is {}; delete some of its keys",
            area.quota()
        );
        Err(RequestError::new(RequestErrorKind::ResourceExhausted, text))
    }

    /// The only place that changes a key, so that the usage and the history stay in step.
    fn set(&mut self, key: Arc<str>, entry: Option<Entry>) {
        if let Some(area) = Area::of(&key) {
            let value = entry.as_ref().map(|entry| &entry.value);
            match self.used(area) + size(&key, value) - self.size_of(&key) {
                0 => self.usage.remove(&area),
                used => self.usage.insert(area, used),
            };
        }

        self.history.record(self.revision, Arc::clone(&key));
        match entry {
            Some(entry) => self.entries.insert(key, entry),
            None => self.entries.remove(&key),
        };
        debug_assert!(self.usage.len() <= self.entries.len(), "usage has leaked");
    }

    fn used(&self, area: Area) -> usize {
        self.usage.get(&area).copied().unwrap_or(0)
    }

    fn size_of(&self, key: &str) -> usize {
        size(key, self.get(key).map(|entry| &entry.value))
    }
}

impl From<Saved> for Store {
    fn from(saved: Saved) -> Self {
        let mut store = Self::default();
        for (key, entry) in saved.entries {
            store.set(key, Some(entry));
        }

        Self {
            revision: saved.revision,
            term: saved.term,
            sequences: saved.sequences,
            history: History::starting_at(saved.revision),
            ..store
        }
    }
}

/// How many bytes of its area's quota a key takes.
fn size(key: &str, value: Option<&Value>) -> usize {
    value.map_or(0, |value| KEY_OVERHEAD + key.len() + value.0.len())
}

/// Leaves room for the lost writes even if the clock is behind.
const REVISION_GAP: u64 = 1 << 20;
