use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use redb::{
    Database, Durability, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction,
};

use crate::codec::Decode;
use crate::convert::{decode_snapshot, encode_snapshot};
use crate::journal::{Journal, StoredWrite};
use crate::log::{HardState, PersistentState};
use crate::log_store::{LogStore, StoreError};
use crate::output::Persist;
use crate::{DecodeError, MemberId, stored_entry};

/// A log stored in a [`redb`](https://docs.rs/redb) database file. Each save is atomic.
///
/// Small saves go to `raft.journal` first, where each costs one page and one fsync. Dropping the log
/// moves them into the database, but after a crash both files are needed.
///
/// The file cannot be opened twice at the same time.
///
/// ```no_run
/// use std::path::Path;
/// use overlay_raft::{LogStore, RedbLog};
///
/// let mut log = RedbLog::open(Path::new("member-1"))?;
/// match log.load()? {
///     Some(state) => println!("{} entries after the last snapshot", state.entries.len()),
///     None => println!("a new member"),
/// }
/// # Ok::<(), overlay_raft::StoreError>(())
/// ```
pub struct RedbLog {
    path: PathBuf,
    /// `None` after a failed write, which requires reopening the file.
    database: Option<Database>,
    /// `None` if it could not be created, as on a full disk.
    journal: Option<Journal>,
    /// The writes that are only in the journal.
    journaled: Vec<StoredWrite>,
    cipher: Option<Box<dyn RecordCipher>>,
}

/// Encrypts the records of a [`RedbLog`]: entries, snapshots and votes.
pub trait RecordCipher: Send + 'static {
    /// Encrypts a record. `name` identifies it within the log and should be authenticated.
    fn seal(&mut self, name: &[u8], record: &[u8]) -> Vec<u8>;

    /// Decrypts a record. Returns `None` if it is corrupt or was sealed with a different key or
    /// name.
    fn open(&mut self, name: &[u8], sealed: &[u8]) -> Option<Vec<u8>>;
}

impl fmt::Debug for RedbLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedbLog").finish_non_exhaustive()
    }
}

impl RedbLog {
    /// Opens `raft.redb` in `dir`, creating the file and the directory if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the directory is not writable, or if the file is in use, corrupt or in an
    /// incompatible format.
    pub fn open(dir: &Path) -> Result<Self, StoreError> {
        let path = dir.join("raft.redb");
        let absolute = std::path::absolute(dir).map_err(|error| open_error(&path, error))?;
        let new_dirs = absolute.ancestors().take_while(|dir| !dir.exists()).count();
        std::fs::create_dir_all(dir).map_err(|error| open_error(&path, error))?;
        let database = open_database(&path, true)?;

        match stored_format(&database)? {
            Some(FORMAT) => {}
            None => write_format(&database)?,
            Some(found) => {
                let path = path.display().to_string();
                return Err(StoreError::Format {
                    path,
                    found,
                    expected: FORMAT,
                });
            }
        }

        let journal_path = dir.join("raft.journal");
        let (journal, journaled) = match stored_round(&database)? {
            Some(round) => {
                let (journal, writes) = Journal::recover(&journal_path, round)
                    .map_err(|error| open_error(&journal_path, error))?;
                (Some(journal), writes)
            }
            None => (Journal::create(&journal_path).ok(), Vec::new()),
        };

        // The name of a new file or directory is part of its parent. Windows cannot open a directory as a file.
        if cfg!(unix) {
            for parent in absolute.ancestors().take(1 + new_dirs) {
                let synced = std::fs::File::open(parent).and_then(|parent| parent.sync_all());
                synced.map_err(|error| open_error(&path, error))?;
            }
        }

        Ok(Self {
            path,
            database: Some(database),
            journal,
            journaled,
            cipher: None,
        })
    }

    /// Encrypts all records. The log must be empty or have been written with the same key.
    #[must_use]
    pub fn with_cipher(mut self, cipher: impl RecordCipher) -> Self {
        self.cipher = Some(Box::new(cipher));
        self
    }

    fn take_database(&mut self) -> Result<Database, StoreError> {
        match self.database.take() {
            Some(database) => Ok(database),
            None => open_database(&self.path, false),
        }
    }

    fn encode(&mut self, persist: &Persist) -> StoredWrite {
        let mut buffer = Vec::new();
        let mut entries = Vec::new();
        for entry in &persist.entries {
            let record = stored_entry::encode(entry, &mut buffer);
            entries.push((entry.index, self.seal(&entry.index.to_be_bytes(), &record)));
        }

        let hard_state = encode_hard_state(&persist.hard_state);
        let snapshot = persist.snapshot.as_ref().map(encode_snapshot);
        StoredWrite {
            hard_state: self.seal(HARD_STATE.as_bytes(), &hard_state),
            snapshot: snapshot.map(|record| self.seal(SNAPSHOT.as_bytes(), &record)),
            first_index: persist.first_index,
            entries,
        }
    }

    /// Encrypts a record if there is a cipher.
    fn seal(&mut self, name: &[u8], record: &[u8]) -> Bytes {
        match &mut self.cipher {
            Some(cipher) => cipher.seal(name, record).into(),
            None => Bytes::copy_from_slice(record),
        }
    }

    /// Writes the journal's content and `batch` in one transaction, after which the journal starts `round`.
    fn commit(&mut self, batch: &[StoredWrite], round: Option<u64>) -> Result<(), StoreError> {
        // If the commit fails, we do not know which round the database refers to.
        if let Some(journal) = &mut self.journal {
            journal.start_round(None);
        }

        let database = self.take_database()?;
        let mut write = database.begin_write().map_err(io_error)?;
        write
            .set_durability(Durability::Immediate)
            .map_err(io_error)?;

        // Otherwise redb takes a damaged last transaction for an interrupted one, and silently undoes it.
        write.set_two_phase_commit(true);

        // redb cannot be used after a failed write. Returning early drops the database, so the next call reopens the
        // file.
        let all: Vec<_> = self.journaled.iter().chain(batch).collect();
        save_meta(&write, &all, round)?;
        save_entries(&write, &all)?;
        write.commit().map_err(io_error)?;

        self.database = Some(database);
        self.journaled.clear();
        if let Some(journal) = &mut self.journal {
            journal.start_round(round);
        }
        Ok(())
    }
}

impl Drop for RedbLog {
    fn drop(&mut self) {
        if self.journal.as_ref().and_then(Journal::round).is_some() {
            let _ = self.commit(&[], None); // a failure leaves the files as a crash would
        }
    }
}

/// Decrypts a record if there is a cipher.
fn open(
    cipher: &mut Option<Box<dyn RecordCipher>>,
    name: &[u8],
    stored: &[u8],
) -> Result<Bytes, StoreError> {
    match cipher {
        Some(cipher) => cipher
            .open(name, stored)
            .map(Bytes::from)
            .ok_or(StoreError::Undecryptable),
        None => Ok(Bytes::copy_from_slice(stored)),
    }
}

/// Opens the database. With `check`, also reads the whole file to verify its checksums.
fn open_database(path: &Path, check: bool) -> Result<Database, StoreError> {
    let mut builder = Database::builder();
    builder
        .set_cache_size(CACHE_BYTES)
        .set_check_integrity_on_open(check);
    builder
        .create(path)
        .map_err(|error| open_error(path, error))
}

/// Returns the file's format version, or `None` for a new file.
fn stored_format(database: &Database) -> Result<Option<u8>, StoreError> {
    let read = database.begin_read().map_err(io_error)?;
    let meta = match read.open_table(META) {
        Ok(table) => table,
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
        Err(error) => return Err(io_error(error)),
    };

    let stored = meta.get(FORMAT_KEY).map_err(io_error)?;
    match stored.as_ref().map(|stored| stored.value()) {
        Some([format]) => Ok(Some(*format)),
        Some(_) | None => Err(StoreError::DamagedFile {
            reason: "the format number is missing".to_owned(),
        }),
    }
}

/// Returns the round of the journal, unless the log was closed cleanly.
fn stored_round(database: &Database) -> Result<Option<u64>, StoreError> {
    let read = database.begin_read().map_err(io_error)?;
    let meta = read.open_table(META).map_err(io_error)?;
    let Some(stored) = meta.get(ROUND).map_err(io_error)? else {
        return Ok(None);
    };
    Ok(Some(Bytes::copy_from_slice(stored.value()).take_u64()?))
}

fn write_format(database: &Database) -> Result<(), StoreError> {
    let write = database.begin_write().map_err(io_error)?;
    write
        .open_table(META)
        .map_err(io_error)?
        .insert(FORMAT_KEY, &[FORMAT][..])
        .map_err(io_error)?;
    write.open_table(ENTRIES).map_err(io_error)?;
    write.commit().map_err(io_error)
}

impl LogStore for RedbLog {
    fn load(&mut self) -> Result<Option<PersistentState>, StoreError> {
        let database = self.take_database()?;
        let state = load(&database, &self.journaled, &mut self.cipher);
        self.database = Some(database);
        state
    }

    fn save(&mut self, batch: &[Persist]) -> Result<(), StoreError> {
        if batch.is_empty() {
            return Ok(());
        }

        let batch: Vec<_> = batch.iter().map(|persist| self.encode(persist)).collect();
        let Some(journal) = &mut self.journal else {
            return self.commit(&batch, None);
        };
        if journal.append(&batch).map_err(io_error)? {
            self.journaled.extend(batch);
            return Ok(());
        }

        // The first number is random, so that a database from a backup cannot take old pages for its own.
        let round = match journal.round() {
            Some(round) => round.wrapping_add(1),
            None => RandomState::new().hash_one(&self.path),
        };
        self.commit(&batch, Some(round))
    }
}

fn load(
    database: &Database,
    journaled: &[StoredWrite],
    cipher: &mut Option<Box<dyn RecordCipher>>,
) -> Result<Option<PersistentState>, StoreError> {
    let read = database.begin_read().map_err(io_error)?;
    let meta = read.open_table(META).map_err(io_error)?;

    let Some(stored) = meta.get(HARD_STATE).map_err(io_error)? else {
        return Ok(None);
    };
    let latest = journaled
        .last()
        .map_or(stored.value(), |write| &write.hard_state);
    let record = open(cipher, HARD_STATE.as_bytes(), latest)?;
    let hard_state = decode_hard_state(record)?;

    let mut snapshot = None;
    if let Some(stored) = meta.get(SNAPSHOT).map_err(io_error)? {
        let record = open(cipher, SNAPSHOT.as_bytes(), stored.value())?;
        snapshot = Some(decode_snapshot(record)?);
    }

    let mut entries = Vec::new();
    let table = read.open_table(ENTRIES).map_err(io_error)?;
    for row in table.iter().map_err(io_error)? {
        let (index, stored) = row.map_err(io_error)?;

        // The index is the record's authenticated name, so an encrypted entry cannot be moved to another position.
        let record = open(cipher, &index.value().to_be_bytes(), stored.value())?;
        entries.push(stored_entry::decode(record)?);
    }

    for (index, stored) in journaled.iter().flat_map(|write| &write.entries) {
        let record = open(cipher, &index.to_be_bytes(), stored)?;
        entries.truncate(entries.partition_point(|entry| entry.index < *index));
        entries.push(stored_entry::decode(record)?);
    }

    Ok(Some(PersistentState {
        hard_state,
        snapshot,
        entries,
    }))
}

/// Writes the last hard state and the last snapshot of the batch, and the journal's next round.
fn save_meta(
    write: &WriteTransaction,
    batch: &[&StoredWrite],
    round: Option<u64>,
) -> Result<(), StoreError> {
    let mut meta = write.open_table(META).map_err(io_error)?;

    if let Some(last) = batch.last() {
        meta.insert(HARD_STATE, &*last.hard_state)
            .map_err(io_error)?;
    }

    let last_snapshot = batch
        .iter()
        .rev()
        .find_map(|persist| persist.snapshot.as_deref());
    if let Some(snapshot) = last_snapshot {
        meta.insert(SNAPSHOT, snapshot).map_err(io_error)?;
    }

    let replaced = match round {
        Some(round) => meta.insert(ROUND, round.to_be_bytes().as_slice()),
        None => meta.remove(ROUND),
    };
    replaced.map(drop).map_err(io_error)
}

fn save_entries(write: &WriteTransaction, batch: &[&StoredWrite]) -> Result<(), StoreError> {
    let mut table = write.open_table(ENTRIES).map_err(io_error)?;

    for persist in batch {
        // Compaction: delete the entries that a snapshot has replaced.
        if persist.first_index > 0 {
            table
                .retain_in(..persist.first_index, |_, _| false)
                .map_err(io_error)?;
        }
        let Some((first, _)) = persist.entries.first() else {
            continue;
        };

        // New entries at an existing index come from a new leader, and replace the whole rest of
        // the log, even if they are fewer.
        let is_overwriting = table
            .last()
            .map_err(io_error)?
            .is_some_and(|(last, _)| last.value() >= *first);
        if is_overwriting {
            table.retain_in(*first.., |_, _| false).map_err(io_error)?;
        }

        for (index, record) in &persist.entries {
            table.insert(index, &**record).map_err(io_error)?;
        }
    }
    Ok(())
}

fn encode_hard_state(hard_state: &HardState) -> Vec<u8> {
    let vote = hard_state.vote.map_or(0, MemberId::get);
    [
        hard_state.member.get(),
        hard_state.term,
        vote,
        hard_state.commit,
    ]
    .map(u64::to_be_bytes)
    .concat()
}

fn decode_hard_state(mut stored: Bytes) -> Result<HardState, DecodeError> {
    let member = stored.take_member()?;
    let term = stored.take_index()?;
    let vote = MemberId::from_engine(stored.take_u64()?);
    Ok(HardState {
        member,
        term,
        vote,
        commit: stored.take_index()?,
    })
}

/// Like `io_error`, but adds the path to a generic I/O failure.
fn open_error(path: &Path, error: impl Into<redb::Error>) -> StoreError {
    let error = io_error(error);
    let StoreError::Io { error } = error else {
        return error;
    };
    StoreError::Open {
        path: path.display().to_string(),
        error,
    }
}

/// Classifies an error, because a full disk can be retried whereas a corrupt file has to be recovered from the other
/// members.
fn io_error(error: impl Into<redb::Error>) -> StoreError {
    let error = error.into();
    let reason = error.to_string();
    if matches!(
        error,
        redb::Error::Corrupted(_) | redb::Error::RepairAborted
    ) {
        return StoreError::DamagedFile { reason };
    }

    let source = if let redb::Error::Io(source) = error {
        source
    } else {
        std::io::Error::other(reason.clone())
    };
    if matches!(
        source.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    ) {
        StoreError::Full
    } else if matches!(
        source.kind(),
        ErrorKind::InvalidData | ErrorKind::UnexpectedEof
    ) {
        StoreError::DamagedFile { reason }
    } else {
        StoreError::Io {
            error: source.into(),
        }
    }
}

const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");
const ENTRIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("entries");
const FORMAT_KEY: &str = "format";
const HARD_STATE: &str = "hard";
const ROUND: &str = "round";
const SNAPSHOT: &str = "snapshot";
/// The format of the values in both tables.
const FORMAT: u8 = 4;
/// Kept small because the log is only read at startup.
const CACHE_BYTES: usize = 4 << 20;

#[cfg(test)]
mod tests;
