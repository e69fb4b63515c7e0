//! The key with which a manager encrypts its Raft log on disk.

#[cfg(feature = "manager")]
mod log;

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};
#[cfg(feature = "manager")]
use swarm_io::files;
use swarm_state::object::KeyBytes;

use super::{sealer::Sealer, unlock_key::UnlockKey};
#[cfg(feature = "manager")]
use crate::clock;

/// The data key of a manager. It is stored in the directory of the log.
///
/// With `--autolock`, the data key is itself encrypted with the unlock key, which exists only in the cluster
/// state and in the operator's hands. Rotating the unlock key therefore rewrites one small file rather than
/// the whole log.
#[derive(Clone)]
pub(crate) struct DataKey([u8; 32]);

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DataKey(..)")
    }
}

/// The file in the log's directory.
#[derive(Deserialize, Serialize)]
struct StoredKey {
    key: KeyBytes,
    /// Whether the key is encrypted with the unlock key.
    locked: bool,
    /// Whether this key was on disk in plaintext before it was locked.
    exposed: bool,
}

/// Why the log's key cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DataKeyError {
    #[error("the manager is locked")]
    Locked,
    #[error("the unlock key is wrong")]
    WrongUnlockKey,
    #[error("{} does not contain a key", .path.display())]
    Damaged { path: PathBuf },
    #[error("{}: {source}", .path.display())]
    Io { path: PathBuf, source: io::Error },
    #[cfg(feature = "manager")]
    #[error(transparent)]
    Log(#[from] overlay_raft::StoreError),
}

#[cfg(feature = "manager")]
impl DataKeyError {
    /// Whether the log can no longer be decrypted.
    pub(crate) fn is_damaged(&self) -> bool {
        match self {
            Self::Damaged { .. } => true,
            Self::Log(error) => error.is_damaged(),
            Self::Locked | Self::WrongUnlockKey | Self::Io { .. } => false,
        }
    }
}

impl DataKey {
    /// Whether the key in `dir` is locked but was once stored in plaintext, so that it may survive in old
    /// backups or deleted files.
    #[cfg(feature = "unstable")]
    pub(crate) fn is_exposed(dir: &Path) -> bool {
        matches!(Self::read(dir), Ok(Some(stored)) if stored.exposed)
    }

    #[cfg(feature = "manager")]
    pub(crate) fn generate() -> Self {
        Self(clock::random())
    }

    /// Reads the key of the log in `dir`; `None` if there is none.
    pub(crate) fn load(
        dir: &Path,
        unlock_key: Option<&UnlockKey>,
    ) -> Result<Option<Self>, DataKeyError> {
        let Some(stored) = Self::read(dir)? else {
            return Ok(None);
        };

        let key = match (stored.locked, unlock_key) {
            (false, _) => stored.key.0,
            (true, None) => return Err(DataKeyError::Locked),
            (true, Some(unlock_key)) => {
                let key = unlock_key.sealer().open(FILE.as_bytes(), &stored.key.0);
                key.ok_or(DataKeyError::WrongUnlockKey)?
            }
        };

        let key = key.try_into().map_err(|_| DataKeyError::Damaged {
            path: dir.join(FILE),
        })?;
        Ok(Some(Self(key)))
    }

    fn read(dir: &Path) -> Result<Option<StoredKey>, DataKeyError> {
        let path = dir.join(FILE);
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map(Some)
                .map_err(|_| DataKeyError::Damaged { path }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(DataKeyError::Io { path, source }),
        }
    }

    /// Writes the key, encrypted if there is an unlock key. Returns when it is on disk.
    #[cfg(feature = "manager")]
    pub(crate) fn save(
        &self,
        dir: &Path,
        unlock_key: Option<&UnlockKey>,
    ) -> Result<(), DataKeyError> {
        // Remember if this key has ever been on disk in plaintext, so that the next unlock replaces it.
        let was_exposed =
            matches!(Self::read(dir), Ok(Some(former)) if former.exposed || !former.locked);
        let key = match unlock_key {
            Some(unlock_key) => unlock_key.sealer().seal(FILE.as_bytes(), &self.0),
            None => self.0.to_vec(),
        };
        let stored = StoredKey {
            key: KeyBytes(key),
            locked: unlock_key.is_some(),
            exposed: unlock_key.is_some() && was_exposed,
        };

        let path = dir.join(FILE);
        let json = serde_json::to_vec(&stored)
            .map_err(|error| io_error(&path, io::Error::other(error)))?;
        files::sync::replace(&path, &json, 0o600).map_err(|source| io_error(&path, source))
    }

    /// Encrypts the private key of the node.
    pub(super) fn seal_node_key(&self, pem: &str) -> String {
        let sealed = Sealer::new(&self.0, NODE_KEY).seal(&[], pem.as_bytes());
        format!("{LOCKED_KEY_PREFIX}{}", STANDARD.encode(sealed))
    }

    /// Decrypts the node's private key. A plaintext key is returned unchanged, and a failure yields an empty
    /// string.
    pub(super) fn open_node_key(&self, stored: String) -> String {
        let Some(digits) = stored.strip_prefix(LOCKED_KEY_PREFIX) else {
            return stored;
        };

        let sealed = STANDARD.decode(digits).unwrap_or_default();
        let pem = Sealer::new(&self.0, NODE_KEY).open(&[], &sealed);
        pem.and_then(|pem| String::from_utf8(pem).ok())
            .unwrap_or_default()
    }

    /// Whether the key in `dir` is encrypted with an unlock key.
    pub(crate) fn is_locked(dir: &Path) -> bool {
        matches!(Self::load(dir, None), Err(DataKeyError::Locked))
    }
}

#[cfg(feature = "manager")]
fn io_error(path: &Path, source: io::Error) -> DataKeyError {
    DataKeyError::Io {
        path: path.to_owned(),
        source,
    }
}

const FILE: &str = "data-key.json";
const NODE_KEY: &str = "node key";
const LOCKED_KEY_PREFIX: &str = "locked:";
