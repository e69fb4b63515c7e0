use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use crate::log::{Entry, HardState, PersistentState, Snapshot};
use crate::output::Persist;

/// Storage for the persistent state of a member.
///
/// Everything for which [`save`](Self::save) has succeeded must survive a crash. An interrupted
/// `save` may leave a prefix of its batch, but each `Persist` must be atomic.
pub trait LogStore: Send + 'static {
    /// Reads the whole state, or returns `None` if nothing has been saved yet.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or has an unknown format.
    fn load(&mut self) -> Result<Option<PersistentState>, StoreError>;

    /// Durably writes `batch` in order, ideally with a single fsync.
    ///
    /// # Errors
    ///
    /// After [`StoreError::Full`] the same batch can be saved again. After other errors the member
    /// must stop, because it is unknown what was written.
    fn save(&mut self, batch: &[Persist]) -> Result<(), StoreError>;
}

/// An error from a [`LogStore`].
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The directory or file cannot be opened.
    #[error("cannot open the log {path}: {error}")]
    Open {
        /// The file.
        path: String,
        /// The underlying error.
        error: Arc<io::Error>,
    },
    /// The log was written in an incompatible format by a different version of this crate.
    #[error(
        "the log {path} has format {found}, but this version requires format {expected}; run the version that wrote it. Only if the other members have a quorum without this one, you can remove the member from the cluster, and add it again with an empty log and a new id"
    )]
    Format {
        /// The file.
        path: String,
        /// Its format.
        found: u8,
        /// The format of this version.
        expected: u8,
    },
    /// The disk is full. The write can be retried once space has been freed.
    #[error("the disk is full")]
    Full,
    /// Reading or writing failed.
    #[error("cannot read or write the log: {error}")]
    Io {
        /// The underlying error.
        error: Arc<io::Error>,
    },
    /// A record is corrupt or was encrypted with a different key.
    #[error("the stored log cannot be decrypted: it is damaged, or its key is wrong")]
    Undecryptable,
    /// The database file is corrupt.
    #[error("the log file is damaged: {reason}")]
    DamagedFile {
        /// What is wrong with it.
        reason: String,
    },
    /// A stored record cannot be decoded.
    #[error("the stored log is damaged: {0}")]
    Damaged(crate::DecodeError),
}

impl From<crate::DecodeError> for StoreError {
    fn from(error: crate::DecodeError) -> Self {
        Self::Damaged(error)
    }
}

impl StoreError {
    /// Whether the log's contents are unusable and must be recovered from the other members.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        match self {
            Self::Undecryptable | Self::DamagedFile { .. } | Self::Damaged(_) => true,
            Self::Open { .. } | Self::Format { .. } | Self::Full | Self::Io { .. } => false,
        }
    }
}

/// An in-memory log for tests and simulations. Clone it to capture what would survive a crash.
///
/// ```
/// use overlay_raft::{LogStore, MemberId, MemoryLog, PersistentState};
///
/// let state = PersistentState::bootstrap(MemberId::new(1)?, vec![], bytes::Bytes::new(), 7);
/// let mut log = MemoryLog::from(state.clone());
/// assert_eq!(log.load()?, Some(state));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct MemoryLog {
    hard_state: Option<HardState>,
    snapshot: Option<Snapshot>,
    entries: BTreeMap<u64, Entry>,
}

impl From<PersistentState> for MemoryLog {
    fn from(state: PersistentState) -> Self {
        let entries = state
            .entries
            .into_iter()
            .map(|entry| (entry.index, entry))
            .collect();
        Self {
            hard_state: Some(state.hard_state),
            snapshot: state.snapshot,
            entries,
        }
    }
}

impl LogStore for MemoryLog {
    fn load(&mut self) -> Result<Option<PersistentState>, StoreError> {
        let Some(hard_state) = self.hard_state else {
            return Ok(None);
        };

        let entries = self.entries.values().cloned().collect();
        Ok(Some(PersistentState {
            hard_state,
            snapshot: self.snapshot.clone(),
            entries,
        }))
    }

    fn save(&mut self, batch: &[Persist]) -> Result<(), StoreError> {
        for persist in batch {
            self.hard_state = Some(persist.hard_state);
            if let Some(snapshot) = &persist.snapshot {
                self.snapshot = Some(snapshot.clone());
            }

            // Compaction deletes the beginning of the log; new entries replace its end.
            self.entries = self.entries.split_off(&persist.first_index);
            if let Some(first) = persist.entries.first() {
                self.entries.split_off(&first.index);
            }
            for entry in &persist.entries {
                self.entries.insert(entry.index, entry.clone());
            }
        }
        Ok(())
    }
}
