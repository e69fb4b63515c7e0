//! Follows a prefix by comparing it with this node's copy of the store. Nothing is queued for a watcher, so
//! a slow one neither misses a change nor holds up the node.

use std::{collections::BTreeMap, time::Duration};

use swarm_state::{RequestError, RequestErrorKind, store::Changes};
use tokio::time::timeout;

use super::entry::{KeyValue, Revision};
use crate::{
    Error,
    node::{RawNode, StoreReader, StoreView},
};

/// Follows the keys with a prefix, from [`Store::watch`](super::Store::watch). It continues across elections,
/// partitions, role changes and restores, and does not keep the node running.
#[derive(Debug)]
pub struct Watch {
    node: RawNode,
    prefix: String,
    entries: BTreeMap<String, KeyValue>,
    /// Where `entries` comes from. `None` before the first update.
    position: Option<Position>,
}

/// What has changed since the previous update of a [`Watch`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Update {
    /// At most one change for each key. The first update has a `Put` for every key that exists.
    pub changes: Vec<Change>,
    /// The revision of the content after these changes.
    pub revision: Revision,
    /// See [`Snapshot::is_stale`](super::Snapshot::is_stale).
    pub is_stale: bool,
}

/// A change of one key.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Change {
    /// The key was created or written.
    Put(KeyValue),
    /// The key was deleted, or this node was demoted and may no longer read it. Holds the last known value.
    Delete(KeyValue),
}

#[derive(Clone, Copy, Debug)]
struct Position {
    reader: StoreReader,
    revision: u64,
    is_stale: bool,
}

impl Watch {
    /// Returns the current content at the first call. Later calls wait until a key has changed, or until the
    /// content becomes stale or current again. Cancel-safe.
    ///
    /// Writes that happen between two calls are merged, so you may not see every value of a key, but you
    /// always get its last one, and never a part of a batch. The first update that is not stale includes
    /// everything that was acknowledged before the call, and so does the first one after each outage.
    ///
    /// # Errors
    /// `NotInCluster` if the node has left or was removed, and `Closed` if it has stopped. `PermissionDenied`
    /// and `FailedPrecondition` as for [`Store::get`](super::Store::get). A missing leader is not an error.
    pub async fn next(&mut self) -> Result<Update, Error> {
        loop {
            let changed = self.node.store_changed();
            match self.look().await {
                Ok(Some(update)) => return Ok(update),
                Err(error) if !is_passing(&error) => return Err(Error::from_request(error)),
                Ok(None) | Err(_) => changed.await,
            }
        }
    }

    /// Returns the content as of the last update, ordered by key.
    pub fn entries(&self) -> impl Iterator<Item = &KeyValue> {
        self.entries.values()
    }

    /// Returns one key as of the last update.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&KeyValue> {
        self.entries.get(key)
    }

    pub(super) fn new(node: RawNode, prefix: &str) -> Self {
        Self {
            node,
            prefix: prefix.to_owned(),
            entries: BTreeMap::new(),
            position: None,
        }
    }

    async fn look(&mut self) -> Result<Option<Update>, RequestError> {
        let was_stale = self.position.map(|position| position.is_stale);
        let has_caught_up = was_stale == Some(false) || self.catch_up().await?;

        let (mut position, changes) = match self
            .node
            .read_store(&self.prefix, |view| self.compare(&view))
        {
            Ok(Some(found)) => found,
            Err(error) if !is_passing(&error) => return Err(error),
            Ok(None) | Err(_) => return Ok(self.become_stale()),
        };
        position.is_stale |= !has_caught_up;
        self.position = Some(position);

        let changes = self.apply(changes);
        let has_news = !changes.is_empty() || was_stale != Some(position.is_stale);
        Ok(has_news.then(|| position.update(changes)))
    }

    /// Returns whether this node has all acknowledged writes. Having a leader is not enough, because a node
    /// that has just found one is still behind.
    async fn catch_up(&self) -> Result<bool, RequestError> {
        if self.node.read_store(&self.prefix, |view| view.is_stale) == Ok(true) {
            return Ok(false);
        }

        let synced = self.node.call("store.watch", self.node.sync_store());
        match timeout(CATCH_UP_TIMEOUT, synced).await {
            Ok(Ok(_)) => Ok(true),
            Ok(Err(error)) if !is_passing(&error) => Err(error),
            Ok(Err(_)) | Err(_) => Ok(false),
        }
    }

    /// Returns `None` if the node's copy is older than ours, as it is while a new manager replays the log.
    fn compare(&self, view: &StoreView<'_>) -> Option<(Position, Changes)> {
        let revision = view.store.revision();
        if let Some(known) = self.position
            && known.reader.node == view.reader.node
            && known.revision > revision
        {
            return None;
        }

        // In another role or cluster, the node sees other keys even if none was written.
        let known = self
            .position
            .filter(|known| known.reader == view.reader)
            .map(|known| known.revision);
        let changes = view
            .store
            .changes_since(known, |key| key.starts_with(&self.prefix));

        let position = Position {
            reader: view.reader,
            revision,
            is_stale: view.is_stale,
        };
        Some((position, changes))
    }

    fn become_stale(&mut self) -> Option<Update> {
        let position = self
            .position
            .as_mut()
            .filter(|position| !position.is_stale)?;
        position.is_stale = true;
        Some(position.update(Vec::new()))
    }

    /// Updates `entries`, and returns the changes that made a difference.
    fn apply(&mut self, changes: Changes) -> Vec<Change> {
        let mut applied = Vec::new();
        let mut unconfirmed = BTreeMap::new();
        if changes.is_complete {
            unconfirmed = std::mem::take(&mut self.entries);
        }

        for (key, entry) in changes.keys {
            let old = self
                .entries
                .remove(&*key)
                .or_else(|| unconfirmed.remove(&*key));
            let Some(entry) = entry else {
                applied.extend(old.map(Change::Delete));
                continue;
            };

            let new = KeyValue::new(&key, &entry);
            if old.as_ref() != Some(&new) {
                applied.push(Change::Put(new.clone()));
            }
            self.entries.insert(new.key.clone(), new);
        }

        applied.extend(unconfirmed.into_values().map(Change::Delete));
        applied
    }
}

impl Position {
    const fn update(self, changes: Vec<Change>) -> Update {
        Update {
            changes,
            revision: Revision(self.revision),
            is_stale: self.is_stale,
        }
    }
}

/// Whether the node keeps trying to overcome this error, so that a call without a deadline can wait.
pub(super) const fn is_passing(error: &RequestError) -> bool {
    matches!(
        error.kind,
        RequestErrorKind::Unavailable | RequestErrorKind::NodeFailed
    )
}

/// After this long, the caller gets the stale content rather than nothing.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
