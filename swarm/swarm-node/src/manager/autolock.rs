//! Autolock (`docker swarm init --autolock`): encrypts a manager's on-disk keys with the unlock key from the
//! cluster state.
//!
//! After a restart, the node waits for `docker swarm unlock`. Its tasks keep running in the meantime.

use std::{error::Error, path::Path, time::Duration};

use swarm_io::{files, is_new_failure};
use tokio::time::sleep;

use super::{Manager, raft_group::log_error};
use crate::{
    config::NodeConfig,
    launch::ResumeError,
    security::{DataKey, DataKeyError, UnlockKey},
    state_file::{raft_dir, save_identity},
    worker::Worker,
};

/// Minimum interval between checks of the unlock key.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// How long a command waits for the re-encrypted keys to reach the disk.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the key that encrypts the manager's files. Returns `None` if the key or the log is corrupt.
pub(crate) async fn open_data_key(data_dir: &Path) -> Result<Option<DataKey>, ResumeError> {
    let dir = raft_dir(data_dir);
    match files::with(&dir, |dir| DataKey::open(dir, None)).await {
        Ok(key) => Ok(Some(key)),
        Err(DataKeyError::Locked) => Err(ResumeError::Locked),
        Err(error) if error.is_damaged() => Ok(None),
        Err(error) => Err(log_error(error).into()),
    }
}

/// Re-encrypts the on-disk keys whenever the unlock key changes, until the manager stops.
pub(crate) async fn maintain(config: &NodeConfig, worker: &Worker, manager: &Manager) {
    // Catch up first, or we might lock the files with an unlock key that has since been rotated.
    while manager.raft.read_barrier().await.is_err() {
        sleep(RETRY_INTERVAL).await;
    }

    // The unlock key that protects the files: `Some(None)` if they are unlocked, `None` if we don't know which key.
    let is_locked = files::with(&raft_dir(&config.data_dir), DataKey::is_locked).await;
    let mut present = if is_locked { None } else { Some(None) };

    let mut status = manager.watch_raft();
    loop {
        let wanted = unlock_key(manager);
        if present != Some(wanted) {
            if let Err(error) = change_lock(config, worker, manager, wanted).await {
                if is_new_failure(manager.node, &error) {
                    tracing::error!(%error, "cannot update this manager's autolock key; trying again");
                }
                sleep(RETRY_INTERVAL).await;
                continue;
            }
            tracing::info!(
                locked = wanted.is_some(),
                "changed the lock of this manager"
            );
            present = Some(wanted);
            manager.unlock_key_saved(wanted);
        }

        if status.try_changed().await.is_err() {
            return;
        }
        sleep(MIN_INTERVAL).await;
    }
}

/// If a command has replaced the unlock key `former`, waits until this manager's files use the new
/// one. Otherwise a restart directly after `swarm update --autolock` would find them unlocked.
pub(crate) async fn wait_until_saved(manager: &Manager, former: Option<UnlockKey>) {
    if unlock_key(manager) == former {
        return;
    }

    let mut saved_keys = manager.watch_saved_unlock_key();
    let is_saved = saved_keys.wait_until(|saved| *saved == unlock_key(manager));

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
    save_identity(config, Some(manager.data_key.clone()), &identity).await?;
    Ok(())
}

/// The swarm's unlock key; `None` if managers are not locked.
pub(crate) fn unlock_key(manager: &Manager) -> Option<UnlockKey> {
    manager.read(|state| state.cluster()?.unlock_key.as_ref()?.try_into().ok())
}
