//! Opens the files of a manager that has restarted with autolock enabled.

use std::{error::Error, path::Path};

use swarm_state::{RequestError, RequestErrorKind};

use crate::{
    errors::cannot,
    security::{DataKey, DataKeyError, UnlockKey, store},
    state_file::{identity_dir, raft_dir},
};

/// Returns the key that encrypts the manager's files. Blocks on disk I/O.
pub(crate) fn unlock(data_dir: &Path, key: &UnlockKey) -> Result<DataKey, RequestError> {
    let stored_key = DataKey::open(&raft_dir(data_dir), Some(key)).map_err(unlock_error)?;
    replace_exposed(data_dir, stored_key, key).map_err(cannot("replace the manager's key"))
}

/// Re-encrypts the log with a fresh data key on the first start after autolock was enabled, because the old
/// key has been on disk in plaintext. Blocks on disk I/O.
fn replace_exposed(
    data_dir: &Path,
    data_key: DataKey,
    unlock_key: &UnlockKey,
) -> Result<DataKey, Box<dyn Error + Send + Sync>> {
    let dir = raft_dir(data_dir);
    if !DataKey::is_exposed(&dir) {
        return Ok(data_key);
    }

    // The node's private key is encrypted with the data key, so the two have to change together.
    let identity_dir = identity_dir(data_dir);
    let Some(identity) = store::load_locked(&identity_dir, Some(&data_key))? else {
        return Err("the node's certificate is missing".into());
    };

    let new = DataKey::generate();
    let commit = || Ok(data_key.replace(&dir, &new, unlock_key)?);
    store::change_data_key(&identity_dir, &identity, &new, commit).map(|()| new)
}

fn unlock_error(error: DataKeyError) -> RequestError {
    match error {
        DataKeyError::WrongUnlockKey => {
            let text = "swarm could not be unlocked: invalid key provided";
            RequestError::new(RequestErrorKind::PermissionDenied, text)
        }
        DataKeyError::Locked
        | DataKeyError::Damaged { .. }
        | DataKeyError::Io { .. }
        | DataKeyError::Log(_) => super::raft_group::log_error(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_private_key_stays_encrypted_when_the_data_key_is_replaced() {
        let data_dir = tempfile::tempdir().unwrap();
        let (raft_dir, identity_dir) = (raft_dir(data_dir.path()), identity_dir(data_dir.path()));
        let [identity, _] = store::tests::two_identities();
        let unlock_key = UnlockKey::from([1; 32]);
        let exposed = DataKey::open(&raft_dir, None).unwrap();
        exposed.save(&raft_dir, Some(&unlock_key)).unwrap();
        store::save_locked(&identity_dir, &identity, &exposed).unwrap();

        replace_exposed(data_dir.path(), exposed.clone(), &unlock_key).unwrap();
        assert!(store::load(&identity_dir).is_err());
        assert!(store::load_locked(&identity_dir, Some(&exposed)).is_err());

        let key = DataKey::open(&raft_dir, Some(&unlock_key)).unwrap();
        let loaded = store::load_locked(&identity_dir, Some(&key)).unwrap();
        assert_eq!(loaded.unwrap().key_pem(), identity.key_pem());
    }
}
