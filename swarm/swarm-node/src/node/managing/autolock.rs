//! Autolock (`docker swarm init --autolock`): encrypts a manager's on-disk keys with the unlock key from the
//! cluster state.
//!
//! After a restart, the node waits for `docker swarm unlock`. Its tasks keep running in the meantime.

use std::{error::Error, path::Path, time::Duration};

use swarm_io::files;
use swarm_state::{RequestError, RequestErrorKind};
use tokio::time::sleep;

use crate::{
    config::NodeConfig,
    manager::Manager,
    node::{
        Membership, RawNode, certificate,
        errors::{cannot_start, internal, invalid_argument, not_in_swarm},
        launch::ResumeError,
        lock,
        state_file::{identity_dir, raft_dir},
    },
    security::{DataKey, DataKeyError, UnlockKey, store},
    worker::Worker,
};

/// Minimum interval between checks of the unlock key.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// How long a command waits for the re-encrypted keys to reach the disk.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl RawNode {
    /// Returns the key that encrypts the manager's files, or `None` if the key or the log is corrupt.
    pub(in crate::node) async fn data_key(&self) -> Result<Option<DataKey>, ResumeError> {
        // The cached key lets a manager that was unlocked once restart in-process without asking again.
        if let Some(key) = lock(&self.inner.data_key).clone() {
            return Ok(Some(key));
        }

        let dir = raft_dir(&self.inner.config.data_dir);
        match files::with(&dir, |dir| DataKey::open(dir, None)).await {
            Ok(key) => Ok(Some(key)),
            Err(DataKeyError::Locked) => Err(ResumeError::Locked),
            Err(error) if error.is_damaged() => Ok(None),
            Err(error) => Err(internal(error).into()),
        }
    }

    /// Unlocks a manager that has restarted with `--autolock` enabled, and resumes its membership.
    ///
    /// # Errors
    /// Fails with Docker's message if the node is not locked or the key is wrong.
    pub async fn unlock(&self, key: String) -> Result<(), RequestError> {
        self.transition(async move |node| node.unlock_now(&key).await)
            .await
    }

    async fn unlock_now(&self, key: &str) -> Result<(), RequestError> {
        match self.membership() {
            Membership::Locked => {}
            Membership::Inactive | Membership::Closed(_) => return Err(not_in_swarm()),
            Membership::Pending(_)
            | Membership::Rejected(_)
            | Membership::Active(_)
            | Membership::Failed(_) => {
                return Err(RequestError::new(
                    RequestErrorKind::AlreadyExists,
                    "swarm is not locked",
                ));
            }
        }

        let key = key
            .parse::<UnlockKey>()
            .map_err(|error| invalid_argument(error.to_string()))?;
        let data_key = files::with(&self.inner.config.data_dir, move |data_dir| {
            let stored_key =
                DataKey::open(&raft_dir(data_dir), Some(&key)).map_err(unlock_error)?;
            replace_exposed(data_dir, stored_key, &key).map_err(internal)
        });
        let data_key = data_key.await?;
        *lock(&self.inner.data_key) = Some(data_key);

        self.resume_or_retry().await;
        if let Membership::Failed(reason) = self.membership() {
            return Err(cannot_start(&reason));
        }
        Ok(())
    }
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
        | DataKeyError::Log(_) => internal(error),
    }
}

/// Re-encrypts the on-disk keys whenever the unlock key changes, until the manager stops.
pub(in crate::node) async fn maintain(config: &NodeConfig, worker: &Worker, manager: &Manager) {
    // Catch up first, or we might lock the files with an unlock key that has since been rotated.
    while manager.raft.read_barrier().await.is_err() {
        sleep(RETRY_INTERVAL).await;
    }

    // The unlock key that protects the files: `Some(None)` if they are unlocked, `None` if we don't know which key.
    let is_locked = files::with(&raft_dir(&config.data_dir), DataKey::is_locked).await;
    let mut present = if is_locked { None } else { Some(None) };

    let mut status = manager.raft.status();
    loop {
        let wanted = unlock_key(manager);
        if present != Some(wanted) {
            if let Err(error) = change_lock(config, worker, manager, wanted).await {
                tracing::error!(%error, "cannot update this manager's autolock key; trying again");
                sleep(RETRY_INTERVAL).await;
                continue;
            }
            tracing::info!(
                locked = wanted.is_some(),
                "changed the lock of this manager"
            );
            present = Some(wanted);
            manager.saved_unlock_key.send_replace(wanted);
        }

        if status.changed().await.is_err() {
            return;
        }
        sleep(MIN_INTERVAL).await;
    }
}

/// If a command has replaced the unlock key `former`, waits until this manager's files use the new
/// one. Otherwise a restart directly after `swarm update --autolock` would find them unlocked.
pub(in crate::node) async fn wait_until_saved(manager: &Manager, former: Option<UnlockKey>) {
    if unlock_key(manager) == former {
        return;
    }

    let mut saved = manager.saved_unlock_key.subscribe();
    let is_saved = saved.wait_for(|saved| *saved == unlock_key(manager));

    // Ignore a timeout: the command has taken effect either way, and `maintain` logs its own failures.
    let _ = tokio::time::timeout(SAVE_TIMEOUT, is_saved).await;
}

async fn change_lock(
    config: &NodeConfig,
    worker: &Worker,
    manager: &Manager,
    unlock_key: Option<UnlockKey>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let data_key = manager.data_key.clone();
    let save = move |dir: &Path| data_key.save(dir, unlock_key.as_ref());
    files::with(&raft_dir(&config.data_dir), save).await?;

    // Rewrite the identity as well, because the node's private key is encrypted only while the manager is locked.
    let identity = worker.credentials().identity;
    certificate::save(config, Some(manager), &identity).await?;
    Ok(())
}

/// The swarm's unlock key; `None` if managers are not locked.
pub(in crate::node) fn unlock_key(manager: &Manager) -> Option<UnlockKey> {
    manager.read(|state| state.cluster()?.unlock_key.as_ref()?.try_into().ok())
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
