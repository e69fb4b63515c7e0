//! Opens the encrypted Raft log and rotates its key. All functions block on disk I/O.

use std::{fs, path::Path};

use overlay_raft::{LogStore, RecordCipher, RedbLog, StoreError};
#[cfg(feature = "unstable")]
use overlay_raft::{Persist, PersistId};
use swarm_io::files;

use super::{DataKey, DataKeyError, FILE, io_error};
use crate::security::{sealer::Sealer, unlock_key::UnlockKey};

impl DataKey {
    /// Reads the key of the log in `dir`. Creates one for a new log.
    pub(crate) fn open(dir: &Path, unlock_key: Option<&UnlockKey>) -> Result<Self, DataKeyError> {
        finish_replacement(dir)?;
        if let Some(key) = Self::load(dir, unlock_key)? {
            return Ok(key);
        }

        // Create a key only if the log is empty. An existing log without its key can never be decrypted.
        if RedbLog::open(dir)?.load()?.is_some() {
            let path = dir.join(FILE);
            return Err(DataKeyError::Damaged { path });
        }

        let key = Self::generate();
        key.save(dir, None)?;
        Ok(key)
    }

    /// Replaces the log in `dir` with a copy under the data key `new`, which is in turn encrypted with the
    /// unlock key. A crash leaves either the old or the new log, each with its own key.
    #[cfg(feature = "unstable")]
    pub(crate) fn replace(
        &self,
        dir: &Path,
        new: &Self,
        unlock_key: &UnlockKey,
    ) -> Result<(), DataKeyError> {
        let draft = dir.with_extension("draft");
        let _ = fs::remove_dir_all(&draft); // an interrupted attempt may have left it
        fs::create_dir_all(&draft).map_err(|source| io_error(&draft, source))?;

        new.save(&draft, Some(unlock_key))?;
        if let Some(state) = self.open_log(dir)?.load()? {
            new.open_log(&draft)?.save(&[Persist {
                id: PersistId(0),
                hard_state: state.hard_state,
                snapshot: state.snapshot,
                first_index: 0,
                entries: state.entries,
            }])?;
        }

        // This rename is the commit point: after a crash from here on, `open` finishes the replacement.
        // It must be on disk before the old log is deleted, or a power cut could leave neither.
        let complete = dir.with_extension("new");
        files::sync::rename(&draft, &complete).map_err(|source| io_error(&draft, source))?;
        finish_replacement(dir)
    }

    /// Opens the log in `dir`.
    pub(crate) fn open_log(&self, dir: &Path) -> Result<RedbLog, StoreError> {
        Ok(RedbLog::open(dir)?.with_cipher(Sealer::new(&self.0, "raft log")))
    }
}

/// Moves a completed re-encrypted copy into place, if there is one.
fn finish_replacement(dir: &Path) -> Result<(), DataKeyError> {
    let complete = dir.with_extension("new");
    if !complete.exists() {
        return Ok(());
    }

    // A rename cannot replace a directory that is not empty. After a crash, the old one may already be gone.
    let _ = fs::remove_dir_all(dir);
    files::sync::rename(&complete, dir).map_err(|source| io_error(&complete, source))
}

impl RecordCipher for Sealer {
    fn seal(&mut self, name: &[u8], record: &[u8]) -> Vec<u8> {
        Self::seal(self, name, record)
    }

    fn open(&mut self, name: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        Self::open(self, name, sealed)
    }
}

#[cfg(test)]
mod tests {
    use overlay_raft::{MemberId, PersistentState};

    use super::*;

    #[test]
    fn the_log_is_encrypted_and_an_interrupted_replacement_is_finished() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("raft");
        let state = state();
        let key = DataKey::open(&dir, None).unwrap();
        key.open_log(&dir)
            .unwrap()
            .save(&[persist(&state)])
            .unwrap();
        assert!(!contains_secret(&dir));

        files::sync::rename(&dir, &dir.with_extension("new")).unwrap(); // a crash between the two steps
        fs::create_dir(&dir).unwrap();
        let key = DataKey::open(&dir, None).unwrap();
        assert_eq!(key.open_log(&dir).unwrap().load().unwrap(), Some(state));
    }

    #[test]
    fn a_locked_directory_shows_neither_the_log_nor_its_key() {
        let dir = tempfile::tempdir().unwrap();
        let key = DataKey::open(dir.path(), None).unwrap();
        let mut log = key.open_log(dir.path()).unwrap();
        log.save(&[persist(&state())]).unwrap();
        let shows_key = || {
            let stored = DataKey::read(dir.path()).unwrap().unwrap();
            stored.key.0.windows(32).any(|part| part == key.0)
        };
        assert!(shows_key());

        key.save(dir.path(), Some(&UnlockKey::from([1; 32])))
            .unwrap();
        assert!(!shows_key() && !contains_secret(dir.path()));
    }

    #[test]
    fn a_locked_key_needs_the_unlock_key() {
        let dir = tempfile::tempdir().unwrap();
        let first = UnlockKey::from([1; 32]);
        let second = UnlockKey::from([2; 32]);
        let key = DataKey::open(dir.path(), None).unwrap();
        key.save(dir.path(), Some(&first)).unwrap();

        assert!(matches!(
            DataKey::open(dir.path(), None),
            Err(DataKeyError::Locked)
        ));
        assert!(matches!(
            DataKey::open(dir.path(), Some(&second)),
            Err(DataKeyError::WrongUnlockKey)
        ));
        assert_eq!(DataKey::open(dir.path(), Some(&first)).unwrap().0, key.0);
        key.save(dir.path(), None).unwrap();
        assert_eq!(DataKey::open(dir.path(), None).unwrap().0, key.0);
    }

    #[test]
    fn a_key_that_was_not_always_locked_is_replaced() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("raft");
        let unlock_key = UnlockKey::from([1; 32]);
        let exposed = DataKey::open(&dir, None).unwrap();
        let persist = persist(&state());
        exposed.open_log(&dir).unwrap().save(&[persist]).unwrap();
        exposed.save(&dir, Some(&unlock_key)).unwrap();
        assert!(DataKey::is_exposed(&dir));

        let key = DataKey::generate();
        exposed.replace(&dir, &key, &unlock_key).unwrap();
        assert!(!DataKey::is_exposed(&dir));
        assert_eq!(key.open_log(&dir).unwrap().load().unwrap(), Some(state()));
        assert!(exposed.open_log(&dir).unwrap().load().is_err());
        assert!(matches!(
            DataKey::open(&dir, None),
            Err(DataKeyError::Locked)
        ));
        assert_eq!(DataKey::open(&dir, Some(&unlock_key)).unwrap().0, key.0);
    }

    fn state() -> PersistentState {
        PersistentState::bootstrap(MemberId::new(1).unwrap(), vec![], SECRET.into(), 7)
    }

    fn persist(state: &PersistentState) -> Persist {
        Persist {
            id: PersistId(0),
            hard_state: state.hard_state,
            snapshot: state.snapshot.clone(),
            first_index: 0,
            entries: Vec::new(),
        }
    }

    const SECRET: &[u8] = b"the key of the certificate authority";

    fn contains_secret(dir: &Path) -> bool {
        fs::read_dir(dir)
            .unwrap()
            .map(|file| fs::read(file.unwrap().path()).unwrap())
            .any(|bytes| bytes.windows(SECRET.len()).any(|part| part == SECRET))
    }
}
