//! Stores a node's identity on disk, with Docker's file names.
//!
//! | file | contents | mode |
//! |---|---|---|
//! | `swarm-root-ca.crt` | the cluster's root certificate | 0644 |
//! | `swarm-node.crt` | the node's certificate | 0644 |
//! | `swarm-node.key` | the node's private key, encrypted on managers of a locked swarm | 0600 |
//!
//! All functions block on disk I/O.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use swarm_io::{Lock, files};

use super::data_key::DataKey;
use super::identity::{IdentityError, NodeIdentity};

/// Writes the identity, and returns when it is on disk.
///
/// This is crash-safe: [`load`] returns either the old identity or the new one, because the new key is
/// written before the certificate is replaced and `load` finishes an interrupted change.
///
/// # Errors
/// The directory cannot be created or written.
pub fn save(dir: &Path, identity: &NodeIdentity) -> Result<(), StoreError> {
    write(dir, identity, identity.key_pem())
}

/// Like [`save`], but encrypts the private key.
pub(crate) fn save_locked(
    dir: &Path,
    identity: &NodeIdentity,
    key: &DataKey,
) -> Result<(), StoreError> {
    write(dir, identity, &key.seal_node_key(identity.key_pem()))
}

/// Re-encrypts the private key with a new data key, which `commit` then activates. Both copies exist while `commit`
/// runs, so after a crash [`load_locked`] finds one for whichever data key survived.
#[cfg(feature = "unstable")]
pub(crate) fn change_data_key<E: From<StoreError>>(
    dir: &Path,
    identity: &NodeIdentity,
    key: &DataKey,
    commit: impl FnOnce() -> Result<(), E>,
) -> Result<(), E> {
    let sealed = key.seal_node_key(identity.key_pem());
    files::sync::replace(&dir.join(NEW_KEY_FILE), sealed.as_bytes(), 0o600)
        .map_err(|source| write_error(dir, source))?;

    commit()?;
    activate_new_key(dir).map_err(|source| write_error(dir, source))?;
    Ok(())
}

fn write(dir: &Path, identity: &NodeIdentity, key: &str) -> Result<(), StoreError> {
    // Serialize writers, because a role change, an unlock key rotation and a renewal can all coincide.
    static WRITER: Lock<()> = Lock::new(());
    let _writer = WRITER.lock();

    write_files(dir, identity, key).map_err(|source| write_error(dir, source))
}

fn write_files(dir: &Path, identity: &NodeIdentity, key: &str) -> io::Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)?;

    // The new key is written under a temporary name first and activated last. At every point in between, one
    // of the two keys matches the certificate on disk.
    files::sync::create(&dir.join(NEW_KEY_FILE), key.as_bytes(), 0o600)?;
    files::sync::replace(&dir.join(ROOT_FILE), identity.ca_pem().as_bytes(), 0o644)?;
    files::sync::replace(&dir.join(CERT_FILE), identity.cert_pem().as_bytes(), 0o644)?;
    activate_new_key(dir)
}

/// Reads the identity; `None` if there is none.
///
/// # Errors
/// A file is missing or cannot be read, or the files do not belong together.
#[cfg(feature = "unstable")]
pub fn load(dir: &Path) -> Result<Option<NodeIdentity>, StoreError> {
    load_locked(dir, None)
}

/// Like [`load`], but decrypts the private key if necessary.
pub(crate) fn load_locked(
    dir: &Path,
    key: Option<&DataKey>,
) -> Result<Option<NodeIdentity>, StoreError> {
    let Some(cert) = read(dir, CERT_FILE)? else {
        return Ok(None);
    };

    let ca = read(dir, ROOT_FILE)?.ok_or_else(|| StoreError::Missing {
        path: dir.join(ROOT_FILE),
    })?;

    let current = match read_key(dir, KEY_FILE, key)? {
        Some(pem) => NodeIdentity::new(ca.as_str(), cert.as_str(), pem),
        None => Err(IdentityError::Key),
    };
    let reason = match current {
        Ok(identity) => return Ok(Some(identity)),
        Err(reason) => reason,
    };

    // After a crash in `save`, the new certificate can be in place while its key is not.
    if let Some(pem) = read_key(dir, NEW_KEY_FILE, key)?
        && let Ok(identity) = NodeIdentity::new(ca, cert, pem)
    {
        activate_new_key(dir).map_err(|source| write_error(dir, source))?;
        return Ok(Some(identity));
    }

    Err(StoreError::Identity {
        dir: dir.to_owned(),
        source: reason,
    })
}

/// Reads a private key, and decrypts it if there is a data key.
fn read_key(dir: &Path, name: &str, key: Option<&DataKey>) -> Result<Option<String>, StoreError> {
    let stored = read(dir, name)?;
    match key {
        Some(key) => Ok(stored.map(|stored| key.open_node_key(stored))),
        None => Ok(stored),
    }
}

/// Deletes the identity if there is one.
///
/// # Errors
/// A file cannot be deleted.
pub fn remove(dir: &Path) -> Result<(), StoreError> {
    for name in [KEY_FILE, NEW_KEY_FILE, CERT_FILE, ROOT_FILE] {
        files::sync::remove(&dir.join(name)).map_err(|source| write_error(dir, source))?;
    }
    Ok(())
}

/// Why an identity could not be saved or loaded.
#[derive(Debug, thiserror::Error)]
#[cfg_attr(
    feature = "unstable",
    expect(missing_docs, reason = "the messages name the fields")
)]
#[non_exhaustive]
pub enum StoreError {
    /// A file cannot be written or deleted.
    #[error("cannot write the identity in {}: {source}", .dir.display())]
    Write { dir: PathBuf, source: io::Error },
    /// A file exists and cannot be read.
    #[error("cannot read {}: {source}", .path.display())]
    Read { path: PathBuf, source: io::Error },
    /// The node's certificate exists, but the root certificate does not.
    #[error("{} is missing", .path.display())]
    Missing { path: PathBuf },
    /// The files do not belong together.
    #[error("the identity in {} is unusable: {source}", .dir.display())]
    Identity { dir: PathBuf, source: IdentityError },
}

fn read(dir: &Path, name: &str) -> Result<Option<String>, StoreError> {
    let path = dir.join(name);
    match fs::read_to_string(&path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(StoreError::Read { path, source }),
    }
}

fn write_error(dir: &Path, source: io::Error) -> StoreError {
    StoreError::Write {
        dir: dir.to_owned(),
        source,
    }
}

fn activate_new_key(dir: &Path) -> io::Result<()> {
    files::sync::rename(&dir.join(NEW_KEY_FILE), &dir.join(KEY_FILE))
}

const ROOT_FILE: &str = "swarm-root-ca.crt";
const CERT_FILE: &str = "swarm-node.crt";
const KEY_FILE: &str = "swarm-node.key";
const NEW_KEY_FILE: &str = "swarm-node.key.new";

#[cfg(test)]
pub(crate) mod tests {
    use std::time::SystemTime;

    use swarm_state::{ClusterId, NodeId};

    use super::super::{CertRole, NodeCertificate, NodeKey, RootCa, Validity};
    use super::*;

    #[test]
    fn a_crash_while_saving_keeps_an_identity() {
        let dir = tempfile::tempdir().unwrap();
        let [old, new] = two_identities();
        let ids = [&old, &new].map(|identity| identity.subject().node_id);
        let loaded = || load(dir.path()).unwrap().unwrap().subject().node_id;
        save(dir.path(), &old).unwrap();

        files::sync::create(
            &dir.path().join(NEW_KEY_FILE),
            new.key_pem().as_bytes(),
            0o600,
        )
        .unwrap();
        assert_eq!(loaded(), ids[0], "crash after the key was written");
        files::sync::replace(
            &dir.path().join(CERT_FILE),
            new.cert_pem().as_bytes(),
            0o644,
        )
        .unwrap();
        assert_eq!(loaded(), ids[1], "crash after the certificate was replaced");
        assert_eq!(loaded(), ids[1], "the change was completed");
    }

    #[test]
    fn a_crash_while_the_data_key_changes_keeps_the_identity() {
        let dir = tempfile::tempdir().unwrap();
        let [identity, _] = two_identities();
        let [old, new] = [DataKey::generate(), DataKey::generate()];
        save_locked(dir.path(), &identity, &old).unwrap();

        let crash = || Err(write_error(dir.path(), io::ErrorKind::Other.into()));
        change_data_key(dir.path(), &identity, &new, crash).unwrap_err();
        for survivor in [old, new] {
            let loaded = load_locked(dir.path(), Some(&survivor)).unwrap().unwrap();
            assert_eq!(loaded.key_pem(), identity.key_pem());
        }
    }

    #[test]
    fn identities_can_be_saved_at_the_same_time() {
        let dir = tempfile::tempdir().unwrap();
        let identities = two_identities();
        std::thread::scope(|scope| {
            for identity in &identities {
                scope.spawn(|| {
                    for _ in 0..20 {
                        save(dir.path(), identity).unwrap();
                    }
                });
            }
        });
        assert!(load(dir.path()).unwrap().is_some());
    }

    #[expect(clippy::disallowed_methods, reason = "certificates are made for now")]
    pub(crate) fn two_identities() -> [NodeIdentity; 2] {
        let now = SystemTime::now();
        let root = RootCa::generate().unwrap();
        [1, 2].map(|seed| {
            let key = NodeKey::generate().unwrap();
            let node = NodeCertificate {
                node_id: NodeId::from_random([seed; 16]),
                role: CertRole::Worker,
                cluster_id: ClusterId::from_random([9; 16]),
                generation: 0,
            };
            let cert = root
                .sign_csr(&key.csr().unwrap(), &node, Validity::for_node(now))
                .unwrap();
            NodeIdentity::new(root.cert_pem(), cert, key.pem()).unwrap()
        })
    }
}
