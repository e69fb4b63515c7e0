//! The engine's view of the log: an in-memory copy of everything since the last compaction.

use std::collections::VecDeque;

use raft::eraftpb;
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::ResumeError;
use crate::convert::{
    conf_state, encode_snapshot, entry_to_engine, hard_state_to_engine, snapshot_to_engine,
};
use crate::log::{PersistentState, Snapshot};

pub(crate) struct EngineStorage {
    initial: RaftState,
    /// The position just before the first entry in `entries`.
    base: Position,
    entries: VecDeque<eraftpb::Entry>,
    /// Total length of the commands in `entries`.
    bytes: usize,
    snapshot: Option<Snapshot>,
}

/// Index and term of an entry.
#[derive(Clone, Copy, Debug, Default)]
struct Position {
    index: u64,
    term: u64,
}

impl Position {
    fn of_snapshot(snapshot: &Snapshot) -> Self {
        Self {
            index: snapshot.index,
            term: snapshot.term,
        }
    }
}

impl EngineStorage {
    /// Loads the state after checking its consistency, since the engine would panic on a bad one.
    pub(crate) fn new(state: PersistentState) -> Result<Self, ResumeError> {
        let PersistentState {
            hard_state,
            snapshot,
            entries,
        } = state;
        let snapshot_end = snapshot
            .as_ref()
            .map(Position::of_snapshot)
            .unwrap_or_default();

        // The log may overlap the snapshot, but there must be no gap between them.
        let first = entries
            .first()
            .map_or(snapshot_end.index + 1, |entry| entry.index);
        if first == 0 || first > snapshot_end.index + 1 {
            return Err(ResumeError::Inconsistent {
                reason: "entries after the snapshot are missing",
            });
        }

        let mut storage = Self {
            initial: RaftState::default(),
            base: snapshot_end,
            entries: VecDeque::new(),
            bytes: 0,
            snapshot: None,
        };

        let mut entries = entries.iter();
        // If the log starts inside the snapshot, use its first entry as the base, because we do not
        // know the term of the one before it.
        if first <= snapshot_end.index
            && let Some(entry) = entries.next()
        {
            storage.base = Position {
                index: entry.index,
                term: entry.term,
            };
        }

        for entry in entries {
            if entry.index != storage.last_index() + 1 || entry.term < storage.last_term() {
                return Err(ResumeError::Inconsistent {
                    reason: "the entries are not in order",
                });
            }
            storage.push(entry_to_engine(entry));
        }

        let is_commit_in_log =
            (snapshot_end.index..=storage.last_index()).contains(&hard_state.commit);
        if !is_commit_in_log || hard_state.term < storage.last_term() {
            return Err(ResumeError::Inconsistent {
                reason: "the commit index or the term is out of range",
            });
        }
        if snapshot_end.index > 0 && storage.term_at(snapshot_end.index) != Some(snapshot_end.term)
        {
            return Err(ResumeError::Inconsistent {
                reason: "the snapshot contradicts the entries",
            });
        }

        let members = snapshot
            .as_ref()
            .map(|snapshot| conf_state(&snapshot.membership))
            .unwrap_or_default();
        storage.initial = RaftState::new(hard_state_to_engine(&hard_state), members);
        storage.snapshot = snapshot;
        Ok(storage)
    }

    /// Total length of the commands that are still in the log.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn snapshot(&self) -> Option<&Snapshot> {
        self.snapshot.as_ref()
    }

    /// Appends entries, first truncating the log at the index of the first new one.
    pub(crate) fn append(&mut self, entries: &[eraftpb::Entry]) {
        let Some(first) = entries.first() else { return };

        while let Some(last) = self.entries.back()
            && last.index >= first.index
        {
            self.bytes -= last.data.len();
            self.entries.pop_back();
        }

        for entry in entries {
            self.push(entry.clone());
        }
    }

    /// Replaces the whole log with a snapshot from the leader.
    pub(crate) fn replace(&mut self, snapshot: Snapshot) {
        self.base = Position::of_snapshot(&snapshot);
        self.entries.clear();
        self.bytes = 0;
        self.snapshot = Some(snapshot);
    }

    /// Stores a new local snapshot and deletes its entries up to `index`. Returns the index of the
    /// first remaining entry.
    pub(crate) fn compact(&mut self, snapshot: Snapshot, index: u64) -> u64 {
        let until = index.min(snapshot.index);
        self.snapshot = Some(snapshot);

        while let Some(first) = self.entries.front()
            && first.index <= until
        {
            self.bytes -= first.data.len();
            self.base = Position {
                index: first.index,
                term: first.term,
            };
            self.entries.pop_front();
        }

        debug_assert_eq!(
            self.bytes,
            self.entries
                .iter()
                .map(|entry| entry.data.len())
                .sum::<usize>(),
            "the size of the log is miscounted"
        );
        self.base.index + 1
    }

    fn last_index(&self) -> u64 {
        self.entries
            .back()
            .map_or(self.base.index, |entry| entry.index)
    }

    fn last_term(&self) -> u64 {
        self.entries
            .back()
            .map_or(self.base.term, |entry| entry.term)
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.base.index {
            Some(self.base.term)
        } else {
            self.entry(index).map(|entry| entry.term)
        }
    }

    fn entry(&self, index: u64) -> Option<&eraftpb::Entry> {
        let offset = index.checked_sub(self.base.index + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    fn push(&mut self, entry: eraftpb::Entry) {
        debug_assert_eq!(entry.index, self.last_index() + 1, "the log has a gap");

        self.bytes += entry.data.len();
        self.entries.push_back(entry);
    }
}

impl Storage for EngineStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        if low <= self.base.index {
            return Err(StorageError::Compacted.into());
        }

        let max = max_size.into().unwrap_or(u64::MAX);
        let mut found = Vec::new();
        let mut size = 0_u64;
        for index in low..high {
            let entry = self.entry(index).ok_or(StorageError::Unavailable)?;
            let len =
                u64::try_from(entry.data.len() + entry.context.len() + 24).unwrap_or(u64::MAX);
            size = size.saturating_add(len);

            // The engine expects at least one entry, however long it is.
            if size > max && !found.is_empty() {
                break;
            }
            found.push(entry.clone());
        }
        Ok(found)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match self.term_at(index) {
            Some(term) => Ok(term),
            None if index < self.base.index => Err(StorageError::Compacted.into()),
            None => Err(StorageError::Unavailable.into()),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last_index())
    }

    /// Returns the latest snapshot, but only if it lists the receiver as a member. The receiver
    /// would reject it otherwise.
    fn snapshot(&self, _: u64, to: u64) -> raft::Result<eraftpb::Snapshot> {
        let snapshot = self
            .snapshot
            .as_ref()
            .filter(|snapshot| snapshot.membership.members.keys().any(|id| id.get() == to))
            .ok_or(StorageError::SnapshotTemporarilyUnavailable)?;

        snapshot_to_engine(encode_snapshot(snapshot))
            .map_err(|_| StorageError::SnapshotTemporarilyUnavailable.into())
    }
}
