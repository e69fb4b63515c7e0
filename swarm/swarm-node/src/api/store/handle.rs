//! Reads and writes.

use swarm_state::{
    NodeId, RequestErrorKind,
    store::{self, Area},
};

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
/// [`Node`](crate::Node). Reads are safe to cancel, and concurrent ones share their round trips to the leader.
#[derive(Clone, Debug)]
pub struct Store {
    node: RawNode,
}

/// `private/managers/`, the prefix of the keys that only the managers can read and write.
pub const MANAGERS_PREFIX: &str = store::MANAGERS_PREFIX;
/// `private/inbox/`, with which a manager can list or watch the [inboxes](inbox_prefix) of all nodes.
pub const INBOXES_PREFIX: &str = store::INBOXES_PREFIX;
/// `private/outbox/`, with which a manager can list or watch the [outboxes](outbox_prefix) of all nodes.
pub const OUTBOXES_PREFIX: &str = store::OUTBOXES_PREFIX;

/// Returns `private/inbox/ID/`, the prefix of what a node is given, such as its secrets. Only managers can write
/// these keys, and no other worker can read them. They are deleted when the node is removed.
#[must_use]
pub fn inbox_prefix(node: Id) -> String {
    Area::Inbox(NodeId::new(node.0)).prefix()
}

/// Returns `private/outbox/ID/`, the prefix of what a node reports, such as its status. Only that node and the
/// managers can read and write these keys. They are deleted when the node is removed.
#[must_use]
pub fn outbox_prefix(node: Id) -> String {
    Area::Outbox(NodeId::new(node.0)).prefix()
}

impl Store {
    /// Returns a key with its value, or `None` if it does not exist. The result reflects every write that
    /// was acknowledged on any node before this call.
    ///
    /// # Errors
    /// `PermissionDenied` on a worker, for a key in an [area](super#areas) that it may not read.
    pub async fn get(&self, key: impl AsRef<str>) -> Result<Option<KeyValue>, Error> {
        let key = key.as_ref();
        let result = self.node.read_latest_store(key, |view| {
            view.store.get(key).map(|entry| KeyValue::of(key, entry))
        });
        self.node
            .call("store.get", result)
            .await
            .map_err(Error::from_request)
    }

    /// Returns the keys that start with `prefix` and that this node may read, in order. They are all from
    /// one revision, which is as recent as for [`get`](Self::get), so the result is never stale.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    pub async fn list(&self, prefix: impl AsRef<str>) -> Result<Snapshot, Error> {
        let prefix = prefix.as_ref();
        let result = self
            .node
            .read_latest_store(prefix, |view| snapshot(view.store, prefix, false));
        self.node
            .call("store.list", result)
            .await
            .map_err(Error::from_request)
    }

    /// Like [`list`](Self::list), but answers at once with the last content that this node has seen. That
    /// works without a leader, even after a restart, but may lack a write that has just been acknowledged.
    /// It goes back to an older revision only after a recovery, or if a manager's host crashes before a write
    /// has reached its disk.
    ///
    /// # Errors
    /// Also `Unavailable` until the node has heard from a leader, if it has just joined or changed its role, or
    /// if its disk may have less than it has shown. That applies to a manager that has crashed, and to any node
    /// that restarts after its disk was full.
    pub fn cached(&self, prefix: impl AsRef<str>) -> Result<Snapshot, Error> {
        let prefix = prefix.as_ref();
        let result = self
            .node
            .read_store(prefix, |view| snapshot(view.store, prefix, view.is_stale));
        result.map_err(Error::from_request)
    }

    /// Follows the keys that start with `prefix`, beginning with their current content.
    #[must_use]
    pub fn watch(&self, prefix: impl AsRef<str>) -> Watch {
        Watch::new(self.node.clone(), prefix.as_ref())
    }

    /// Sets the value of a key, and returns its new revision.
    ///
    /// # Errors
    /// As for [`commit`](Self::commit).
    pub async fn put(
        &self,
        key: impl AsRef<str>,
        value: impl AsRef<[u8]>,
    ) -> Result<Revision, Error> {
        self.commit(Batch::new().put(key, value)).await
    }

    /// Deletes a key if it exists, and returns the store's revision.
    ///
    /// # Errors
    /// As for [`commit`](Self::commit).
    pub async fn delete(&self, key: impl AsRef<str>) -> Result<Revision, Error> {
        self.commit(Batch::new().delete(key)).await
    }

    /// Deletes [all keys with a prefix](Batch::delete_prefix) at once, and returns the store's revision.
    ///
    /// # Errors
    /// As for [`commit`](Self::commit).
    pub async fn delete_prefix(&self, prefix: impl AsRef<str>) -> Result<Revision, Error> {
        self.commit(Batch::new().delete_prefix(prefix)).await
    }

    /// Sets the value of a key if it was last written at `expected` or, with `None`, if it does not exist.
    ///
    /// # Errors
    /// `Conflict` if that is not the case, and otherwise as for [`commit`](Self::commit).
    pub async fn compare_and_swap(
        &self,
        key: impl AsRef<str>,
        expected: Option<Revision>,
        value: impl AsRef<[u8]>,
    ) -> Result<Revision, Error> {
        let batch = Batch::new().if_revision(&key, expected).put(key, value);
        self.commit(batch).await
    }

    /// Applies a batch atomically, and returns the store's revision afterwards.
    ///
    /// The writes of a running node take effect in the order in which they were first polled. If you drop the
    /// future, or if it fails with `OutcomeUnknown`, the batch may or may not be applied, but at most once and
    /// never after a later write. So once a later write has succeeded, a read tells you which it was.
    ///
    /// # Errors
    /// After any error other than `OutcomeUnknown`, nothing has changed.
    ///
    /// | kind | cause |
    /// |---|---|
    /// | `Conflict` | a key does not have the [required revision](Batch::if_revision) |
    /// | `NotLeader` | the [required leadership](Batch::if_leading) has ended |
    /// | `InvalidArgument` | a malformed key; a key, value or batch over [its limit](super) |
    /// | `ResourceExhausted` | an area is full |
    /// | `PermissionDenied` | a worker writes outside its outbox |
    /// | `NotFound` | an inbox or outbox belongs to no node of the cluster |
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

fn snapshot(store: &store::Store, prefix: &str, is_stale: bool) -> Snapshot {
    Snapshot {
        entries: store
            .list(prefix)
            .map(|(key, entry)| KeyValue::of(key, entry))
            .collect(),
        revision: Revision(store.revision()),
        is_stale,
    }
}
