//! Tracks the newest [`Epoch`] this node has seen. The epoch is persisted before the node acts on it, so that
//! a restart cannot make the node follow a replaced manager again.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use ring::hmac;
use serde::{Deserialize, Serialize};
use swarm_io::files::{self, LoadError};
use swarm_state::object::{Epoch, StoredCa};
use tokio::sync::watch;

/// An epoch with proof that a manager started it. Workers relay new epochs to replaced managers to make them
/// stop, so without the proof any worker could forge an epoch and stop the current managers.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct ProvenEpoch {
    pub(crate) epoch: Epoch,
    /// An HMAC keyed with the CA's private key, which the replaced managers also hold.
    proof: Option<[u8; 32]>,
}

/// The content of `epoch.json`. A node in the first epoch has no such file.
#[derive(Debug)]
pub(crate) struct KnownEpoch {
    file: PathBuf,
    known: watch::Sender<ProvenEpoch>,
}

impl ProvenEpoch {
    /// `ca` is `None` on a manager that has not received the cluster state yet, and there is no proof then.
    pub(crate) fn new(epoch: Epoch, ca: Option<&StoredCa>) -> Self {
        let tag = ca.map(|ca| hmac::sign(&key_of(ca), &message(epoch)));
        Self {
            epoch,
            proof: tag.and_then(|tag| tag.as_ref().try_into().ok()),
        }
    }

    /// Whether the proof was made with the key of `ca` or, during a root rotation, of its successor.
    #[cfg(feature = "manager")]
    pub(crate) fn is_proven_by(&self, ca: &StoredCa) -> bool {
        let Some(proof) = &self.proof else {
            return false;
        };

        let message = message(self.epoch);
        [ca, ca.issuer()]
            .iter()
            .any(|ca| hmac::verify(&key_of(ca), &message, proof).is_ok())
    }

    /// Whether this should overwrite `known`, because it is newer or carries a new proof of the same epoch.
    fn replaces(&self, known: &Self) -> bool {
        let has_new_proof = self.proof.is_some() && self.proof != known.proof;
        let needs_proof = self.epoch != Epoch::default();
        self.epoch > known.epoch || (self.epoch == known.epoch && needs_proof && has_new_proof)
    }
}

impl KnownEpoch {
    /// Loads the stored epoch. `at_least` is a lower bound that the caller has read from another file.
    ///
    /// # Errors
    /// Fails if the file is unreadable. The node must not start then, as it might follow a replaced manager.
    pub(crate) async fn load(data_dir: &Path, at_least: Epoch) -> Result<Arc<Self>, LoadError> {
        let file = path(data_dir);

        // A stored epoch below the caller's bound is out of date, and is discarded along with its proof.
        let stored = match files::load::<ProvenEpoch>(&file).await {
            Ok(stored) => stored.filter(|stored| stored.epoch >= at_least),
            // Retrying won't fix a corrupt file, but the next handshake with a manager will.
            Err(error @ LoadError::Unparsable { .. }) => {
                tracing::error!(%error, "this node has to learn the swarm's epoch again");
                None
            }
            Err(error @ LoadError::Unreadable { .. }) => return Err(error),
        };

        Ok(Arc::new(Self {
            file,
            known: watch::Sender::new(stored.unwrap_or(ProvenEpoch::new(at_least, None))),
        }))
    }

    /// Deletes the file. This blocks.
    pub(crate) fn delete(data_dir: &Path) {
        if let Err(error) = files::sync::remove(&path(data_dir)) {
            tracing::warn!(%error, "cannot delete the swarm's epoch");
        }
    }

    pub(crate) fn proven(&self) -> ProvenEpoch {
        *self.known.borrow()
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.proven().epoch
    }

    /// Waits until the node learns of an epoch newer than `epoch`.
    pub(crate) async fn passed(&self, epoch: Epoch) {
        let mut known = self.known.subscribe();
        let _ = known.wait_for(|known| known.epoch > epoch).await; // cannot fail: `self` has the sender
    }

    /// Stores `epoch` unless a newer one is known. The caller must have authenticated it.
    pub(crate) async fn learn(self: &Arc<Self>, epoch: ProvenEpoch) {
        if epoch.replaces(&self.proven()) {
            let known = Arc::clone(self);
            files::with(&self.file, move |_| known.replace(epoch)).await;
        }
    }

    fn replace(&self, epoch: ProvenEpoch) {
        // Another call may have stored a greater epoch while this one waited for the file.
        if !epoch.replaces(&self.proven()) {
            return;
        }

        // A full disk must not keep the node from following the new managers, so carry on from memory.
        if let Err(error) = files::sync::save(&self.file, &epoch) {
            tracing::warn!(file = %self.file.display(), %error, "cannot save the swarm's epoch");
        }
        if epoch.epoch > self.epoch() {
            tracing::info!("the swarm is in {}", epoch.epoch);
        }
        self.known.send_replace(epoch);
    }
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("epoch.json")
}

fn key_of(ca: &StoredCa) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, ca.key.as_bytes())
}

fn message(epoch: Epoch) -> Vec<u8> {
    serde_json::to_vec(&epoch).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use swarm_state::Timestamp;

    use super::*;

    fn epoch(millis: i64) -> Epoch {
        let manager = "10.0.0.1:2377".parse().unwrap();
        Epoch::default().next(Timestamp::from_millis(millis), manager)
    }

    fn ca(key: &str) -> StoredCa {
        StoredCa {
            key: key.to_owned(),
            ..StoredCa::default()
        }
    }

    #[test]
    fn a_worker_cannot_invent_an_epoch() {
        let proven = ProvenEpoch::new(epoch(1), Some(&ca("ours")));
        assert!(proven.is_proven_by(&ca("ours")));

        let changed = ProvenEpoch {
            epoch: epoch(2),
            ..proven
        };
        let foreign = ProvenEpoch::new(epoch(2), Some(&ca("theirs")));
        for forged in [changed, foreign, ProvenEpoch::new(epoch(2), None)] {
            assert!(!forged.is_proven_by(&ca("ours")), "{forged:?}");
        }
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_greatest_epoch_survives_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let known = KnownEpoch::load(dir.path(), Epoch::default())
            .await
            .unwrap();
        for millis in [2, 3, 1] {
            known
                .learn(ProvenEpoch::new(epoch(millis), Some(&ca("ours"))))
                .await;
        }

        let loaded = KnownEpoch::load(dir.path(), epoch(1))
            .await
            .unwrap()
            .proven();
        assert_eq!(loaded.epoch, epoch(3));
        assert!(loaded.is_proven_by(&ca("ours")));
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn an_unreadable_file_is_not_taken_for_the_first_epoch() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(path(dir.path())).unwrap();

        let loaded = KnownEpoch::load(dir.path(), Epoch::default()).await;
        assert!(matches!(loaded, Err(LoadError::Unreadable { .. })));
    }
}
