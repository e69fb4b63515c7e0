//! Locks a manager (`docker swarm init --autolock`): its keys on disk are encrypted with the unlock
//! key, which is in the swarm's state.
//!
//! After a restart, the node waits for `docker swarm unlock`. Its tasks continue meanwhile.

use std::{error::Error, sync::PoisonError, time::Duration};

use swarm_state::{RequestError, RequestErrorKind};
use tokio::time::sleep;

use super::{
    Membership, Node, ResumeError,
    errors::{
        NOT_IN_SWARM, NOT_LOCKED, WRONG_UNLOCK_KEY, cannot_start, internal, invalid_argument,
        unavailable,
    },
    run_to_completion,
    state_file::{identity_dir, raft_dir},
};
use crate::{
    config::NodeConfig,
    manager::Manager,
    security::{DataKey, DataKeyError, NodeIdentity, UnlockKey, UnlockKeyError, store},
    worker::Worker,
};

/// Shortest time between two changes.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// Pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Node {
    /// The key of the manager's files; `None` if the key or the log is damaged.
    pub(super) fn data_key(&self) -> Result<Option<DataKey>, ResumeError> {
        if let Some(key) = &*self
            .inner
            .data_key
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
        {
            return Ok(Some(key.clone()));
        }
        match DataKey::open(&raft_dir(&self.inner.config.data_dir), None) {
            Ok(key) => Ok(Some(key)),
            Err(DataKeyError::Locked) => Err(ResumeError::Locked),
            Err(error) if error.is_damaged() => Ok(None),
            Err(error) => Err(internal(error).into()),
        }
    }

    /// At the first start after the swarm was locked, encrypts the log with another key.
    fn replace_exposed(
        &self,
        data_key: DataKey,
        unlock_key: &UnlockKey,
    ) -> Result<DataKey, Box<dyn Error + Send + Sync>> {
        let data_dir = &self.inner.config.data_dir;
        let (dir, identity_dir) = (raft_dir(data_dir), identity_dir(data_dir));
        if !DataKey::is_exposed(&dir) {
            return Ok(data_key);
        }
        // The private key of the node is encrypted with the former data key. `maintain` encrypts it
        // again.
        if let Some(identity) = store::load_locked(&identity_dir, Some(&data_key))? {
            store::save(&identity_dir, &identity)?;
        }
        Ok(data_key.replace(&dir, unlock_key)?)
    }

    pub(super) fn set_data_key(&self, key: Option<DataKey>) {
        *self
            .inner
            .data_key
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = key;
    }

    /// Continues the membership of a manager that was locked (`--autolock`) and has been restarted.
    ///
    /// # Errors
    /// The node is not locked, or the key is wrong. The texts are Docker's.
    pub async fn unlock(&self, key: String) -> Result<(), RequestError> {
        let node = self.clone();
        run_to_completion(async move {
            let _transition = node.begin_transition().await?;
            match node.membership() {
                Membership::Locked => {}
                Membership::Inactive => return Err(unavailable(NOT_IN_SWARM)),
                Membership::Pending(_) | Membership::Active(_) | Membership::Failed(_) => {
                    return Err(RequestError::new(
                        RequestErrorKind::AlreadyExists,
                        NOT_LOCKED,
                    ));
                }
            }
            let key: UnlockKey = key
                .parse()
                .map_err(|error: UnlockKeyError| invalid_argument(error.to_string()))?;
            let dir = raft_dir(&node.inner.config.data_dir);
            let data_key = DataKey::open(&dir, Some(&key)).map_err(unlock_error)?;
            let data_key = node.replace_exposed(data_key, &key).map_err(internal)?;
            node.set_data_key(Some(data_key));
            if !node.resume().await {
                tokio::spawn(node.clone().resume_later());
            }
            if let Membership::Failed(reason) = node.membership() {
                return Err(cannot_start(&reason));
            }
            Ok(())
        })
        .await
    }
}

fn unlock_error(error: DataKeyError) -> RequestError {
    match error {
        DataKeyError::WrongUnlockKey => {
            RequestError::new(RequestErrorKind::PermissionDenied, WRONG_UNLOCK_KEY)
        }
        DataKeyError::Locked
        | DataKeyError::Damaged { .. }
        | DataKeyError::Io { .. }
        | DataKeyError::Log(_) => internal(error),
    }
}

/// Encrypts the keys again whenever the unlock key changes, until the manager stops.
pub(super) async fn maintain(config: &NodeConfig, worker: &Worker, manager: Option<&Manager>) {
    let Some(manager) = manager else { return };
    // An outdated state could contain an earlier unlock key.
    while manager.raft.read_barrier().await.is_err() {
        sleep(RETRY_INTERVAL).await;
    }
    let dir = raft_dir(&config.data_dir);
    let mut status = manager.raft.status();
    // `None`: locked, with an unknown key.
    let mut present = (!DataKey::is_locked(&dir)).then_some(None);
    loop {
        let wanted = unlock_key(manager);
        if present != Some(wanted) {
            if let Err(error) = change_lock(config, worker, manager, wanted.as_ref()) {
                tracing::error!(%error, "cannot change the lock of this manager; trying again");
                sleep(RETRY_INTERVAL).await;
                continue;
            }
            tracing::info!(
                locked = wanted.is_some(),
                "changed the lock of this manager"
            );
            present = Some(wanted);
        }
        if status.changed().await.is_err() {
            return;
        }
        sleep(MIN_INTERVAL).await;
    }
}

fn change_lock(
    config: &NodeConfig,
    worker: &Worker,
    manager: &Manager,
    unlock_key: Option<&UnlockKey>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    manager
        .data_key
        .save(&raft_dir(&config.data_dir), unlock_key)?;
    save_identity(
        config,
        Some(manager),
        &worker.managers.credentials().identity,
    )?;
    Ok(())
}

/// The swarm's unlock key; `None` if managers are not locked.
fn unlock_key(manager: &Manager) -> Option<UnlockKey> {
    manager.read(|state| state.cluster()?.unlock_key.as_ref()?.try_into().ok())
}

/// Writes the node's certificate and private key, which is encrypted on managers of a locked swarm.
pub(super) fn save_identity(
    config: &NodeConfig,
    manager: Option<&Manager>,
    identity: &NodeIdentity,
) -> Result<(), store::StoreError> {
    let dir = identity_dir(&config.data_dir);
    match manager.filter(|manager| unlock_key(manager).is_some()) {
        Some(manager) => store::save_locked(&dir, identity, &manager.data_key),
        None => store::save(&dir, identity),
    }
}
