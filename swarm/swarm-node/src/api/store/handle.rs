//! Reads and writes.

use swarm_state::{NodeId, RequestErrorKind, store::Area};

use super::{
    batch::Batch,
    entry::{KeyValue, Revision, Snapshot},
    watch::Watch,
};
use crate::{Error, ErrorKind, model::Id, node::RawNode};

/// A handle to the [cluster's store](super), from [`Node::store`](crate::Node::store). It does not keep the
/// node running.
///
/// All calls need a cluster, and all `async` ones a leader, with the errors listed for
/// [`Node`](crate::Node).
#[derive(Clone, Debug)]
pub struct Store {
    node: RawNode,
}

/// Returns `private/ID/`, the prefix of the keys that only this node and the managers can read and write. They
/// are deleted when the node is removed.
#[must_use]
pub fn private_prefix(node: Id) -> String {
    Area::prefix(NodeId::new(node.0))
}

impl Store {
    /// Returns a key with its value, or `None` if it does not exist. The result reflects every write that
    /// was acknowledged on any node before this call.
    ///
    /// # Errors
    /// `PermissionDenied` on a worker, for a key in the private area of another node.
    pub async fn get(&self, key: &str) -> Result<Option<KeyValue>, Error> {
        let result = self.node.read_latest_store(key, |view| {
            view.store.get(key).map(|entry| KeyValue::new(key, entry))
        });
        self.node
            .call("store.get", result)
            .await
            .map_err(Error::from_request)
    }

    /// Returns the keys that start with `prefix` and that this node may read, in order. They are all from
    /// one revision, which is as recent as for [`get`](Self::get).
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    pub async fn list(&self, prefix: &str) -> Result<Vec<KeyValue>, Error> {
        let result = self
            .node
            .read_latest_store(prefix, |view| list(view.store, prefix));
        self.node
            .call("store.list", result)
            .await
            .map_err(Error::from_request)
    }

    /// Like [`list`](Self::list), but answers at once with the last content that this node has seen. That
    /// works without a leader, even after a restart, but may lack a write that has just been acknowledged.
    /// A worker saves each update before you see it, whereas a manager that has crashed may need a leader to
    /// get its last writes back.
    ///
    /// # Errors
    /// Also `Unavailable` if the node has not received the store since it joined or changed its role.
    pub fn cached(&self, prefix: &str) -> Result<Snapshot, Error> {
        let result = self.node.read_store(prefix, |view| Snapshot {
            entries: list(view.store, prefix),
            revision: Revision(view.store.revision()),
            is_stale: view.is_stale,
        });
        result.map_err(Error::from_request)
    }

    /// Follows the keys that start with `prefix`, beginning with their current content.
    #[must_use]
    pub fn watch(&self, prefix: &str) -> Watch {
        Watch::new(self.node.clone(), prefix)
    }

    /// Sets the value of a key, and returns its new revision.
    ///
    /// # Errors
    /// As for [`commit`](Self::commit).
    pub async fn put(&self, key: &str, value: impl AsRef<[u8]>) -> Result<Revision, Error> {
        self.commit(Batch::new().put(key, value)).await
    }

    /// Deletes a key if it exists, and returns the store's revision.
    ///
    /// # Errors
    /// As for [`commit`](Self::commit).
    pub async fn delete(&self, key: &str) -> Result<Revision, Error> {
        self.commit(Batch::new().delete(key)).await
    }

    /// Sets the value of a key if it was last written at `expected` or, with `None`, if it does not exist.
    ///
    /// # Errors
    /// `Conflict` if that is not the case, and otherwise as for [`commit`](Self::commit).
    pub async fn compare_and_swap(
        &self,
        key: &str,
        expected: Option<Revision>,
        value: impl AsRef<[u8]>,
    ) -> Result<Revision, Error> {
        let batch = Batch::new().if_revision(key, expected).put(key, value);
        self.commit(batch).await
    }

    /// Applies a batch atomically, and returns the store's revision afterwards.
    ///
    /// If you drop the future, or if it fails with `Unavailable` or because the node has stopped, the batch
    /// may still be applied, but at most once. Give it a condition to make repeating it safe.
    ///
    /// # Errors
    /// After these errors, nothing has changed:
    ///
    /// | kind | cause |
    /// |---|---|
    /// | `Conflict` | a key does not have the [required revision](Batch::if_revision) |
    /// | `NotLeader` | the [required leadership](Batch::if_leading) has ended |
    /// | `InvalidArgument` | a malformed key; a key, value or batch over [its limit](super) |
    /// | `ResourceExhausted` | the shared area or a private one is full |
    /// | `PermissionDenied` | a worker writes outside its private area |
    /// | `NotFound` | a private key names a node that is not in the cluster |
    pub async fn commit(&self, batch: Batch) -> Result<Revision, Error> {
        let write = async {
            tracing::debug!(keys = ?batch.inner.writes.keys(), "writing to the store");
            let revision = self.node.write_store(batch.inner, batch.leader).await?;
            tracing::debug!(revision, "wrote to the store");
            Ok(revision)
        };

        match self.node.call("store.commit", write).await {
            Ok(revision) => Ok(Revision(revision)),
            Err(error) if error.kind == RequestErrorKind::OutOfSequence => {
                Err(Error::new(ErrorKind::Conflict, error.message))
            }
            Err(error) if error.kind == RequestErrorKind::NotManager => {
                Err(Error::new(ErrorKind::NotLeader, error.message))
            }
            Err(error) => Err(Error::from_request(error)),
        }
    }

    pub(crate) fn new(node: &RawNode) -> Self {
        Self {
            node: node.unowned(),
        }
    }
}

fn list(store: &swarm_state::store::Store, prefix: &str) -> Vec<KeyValue> {
    store
        .list(prefix)
        .map(|(key, entry)| KeyValue::new(key, entry))
        .collect()
}
