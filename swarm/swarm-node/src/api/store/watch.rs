//! Follows a prefix by comparing it with this node's copy of the store. Nothing is queued for a watcher, so
//! a slow one neither misses a change nor holds up the node.

use std::{
    collections::BTreeMap,
    fmt,
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::{FutureExt, Stream};
use swarm_state::{RequestError, RequestErrorKind, store::Changes};

use super::entry::{KeyValue, Revision};
use crate::{
    Error,
    errors::not_in_swarm,
    node::{RawNode, StoreReader, StoreView},
};

/// Follows the keys with a prefix, from [`Store::watch`](super::Store::watch). It continues across elections,
/// partitions, role changes and restores, and does not keep the node running.
///
/// It is also a [`Stream`] of the results of [`next`](Self::next), which ends after the first error.
pub struct Watch {
    node: RawNode,
    prefix: String,
    entries: BTreeMap<String, KeyValue>,
    /// Where `entries` comes from. `None` before the first update.
    position: Option<Position>,
    /// Kept here, so that a caller with short timeouts does not start the wait anew each time.
    wait: Option<Pin<Box<dyn Future<Output = Wakeup> + Send + Sync>>>,
    has_ended: bool,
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

#[derive(Clone, Copy, Eq, PartialEq)]
enum Wakeup {
    Changed,
    CaughtUp,
    CannotCatchUp,
}

impl Watch {
    /// Returns the current content at the first call. Later calls wait until a key has changed, or until the
    /// content becomes stale or current again. Cancel-safe.
    ///
    /// Writes that happen between two calls are merged, so you may not see every value of a key, but you
    /// always get its last one, and never a part of a batch. The first update that is not stale includes
    /// everything that was acknowledged before the first call, and the watch catches up likewise after each outage.
    ///
    /// # Errors
    /// `NotInCluster` if the node has left or was removed, and `Closed` if it has stopped. `PermissionDenied`
    /// and `FailedPrecondition` as for [`Store::get`](super::Store::get). A missing leader is not an error.
    pub async fn next(&mut self) -> Result<Update, Error> {
        poll_fn(|cx| self.poll_update(cx)).await
    }

    /// Returns whether the last update was [stale](super::Snapshot::is_stale). That also holds before the first
    /// update, and after an error.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.position.is_none_or(|position| position.is_stale)
    }

    /// Returns the content as of the last update, ordered by key.
    pub fn entries(&self) -> impl Iterator<Item = &KeyValue> {
        self.entries.values()
    }

    /// Returns one key as of the last update.
    #[must_use]
    pub fn get(&self, key: impl AsRef<str>) -> Option<&KeyValue> {
        self.entries.get(key.as_ref())
    }

    pub(super) fn new(node: RawNode, prefix: &str) -> Self {
        Self {
            node,
            prefix: prefix.to_owned(),
            entries: BTreeMap::new(),
            position: None,
            wait: None,
            has_ended: false,
        }
    }

    fn poll_update(&mut self, cx: &mut Context<'_>) -> Poll<Result<Update, Error>> {
        loop {
            let wakeup = match &mut self.wait {
                Some(wait) => ready!(wait.poll_unpin(cx)),
                None => Wakeup::Changed,
            };
            self.wait = None;
            let changed = self.node.store_changed();

            // Even a copy that is not stale can lack the last few writes.
            if wakeup == Wakeup::Changed
                && self.is_stale()
                && self.node.read_store(&self.prefix, |view| view.is_stale) == Ok(false)
            {
                let synced = self.node.sync_store_for_watch(CATCH_UP_TIMEOUT);
                self.wait = Some(Box::pin(synced.map(|is_synced| match is_synced {
                    Some(true) => Wakeup::CaughtUp,
                    Some(false) | None => Wakeup::CannotCatchUp,
                })));
                continue;
            }

            if let Some(update) = self.look(wakeup == Wakeup::CaughtUp || !self.is_stale())? {
                return Poll::Ready(Ok(update));
            }
            self.wait = Some(Box::pin(changed.map(|()| Wakeup::Changed)));
        }
    }

    fn look(&mut self, has_caught_up: bool) -> Result<Option<Update>, Error> {
        let found = self
            .node
            .read_store(&self.prefix, |view| self.compare(&view))
            .flatten();
        let (mut position, changes) = match found {
            Ok(found) => found,
            Err(error) if is_passing(&error) => return Ok(self.become_stale()),
            Err(error)
                if error.kind == RequestErrorKind::PermissionDenied && !self.entries.is_empty() =>
            {
                return Ok(self.forget());
            }
            Err(error) => {
                self.become_stale();
                return Err(Error::from_request(error));
            }
        };
        position.is_stale |= !has_caught_up;
        let former = self.position.replace(position);

        let changes = self.apply(changes);
        let has_news =
            !changes.is_empty() || former.is_none_or(|former| former.is_stale != position.is_stale);
        Ok(has_news.then(|| position.update(changes)))
    }

    fn compare(&self, view: &StoreView<'_>) -> Result<(Position, Changes), RequestError> {
        // The node has left and entered another cluster since the last poll.
        if self
            .position
            .is_some_and(|known| known.reader.node != view.reader.node)
        {
            return Err(not_in_swarm());
        }

        // In another role, the node sees other keys even if none was written.
        let known = self
            .position
            .filter(|known| known.reader == view.reader)
            .map(|known| known.revision);
        let changes = view
            .store
            .changes_since(known, |key| key.starts_with(&self.prefix));

        let position = Position {
            reader: view.reader,
            revision: view.store.revision(),
            is_stale: view.is_stale,
        };
        Ok((position, changes))
    }

    /// Deletes all keys, because this node may no longer read them.
    fn forget(&mut self) -> Option<Update> {
        let position = self.position.as_mut()?;
        position.is_stale = true;
        position.reader.is_manager = false;

        let deleted = std::mem::take(&mut self.entries)
            .into_values()
            .map(Change::Delete);
        Some(position.update(deleted.collect()))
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

            let new = KeyValue::of(&key, &entry);
            if old.as_ref() != Some(&new) {
                applied.push(Change::Put(new.clone()));
            }
            self.entries.insert(new.key.clone(), new);
        }

        applied.extend(unconfirmed.into_values().map(Change::Delete));
        applied
    }
}

impl Stream for Watch {
    type Item = Result<Update, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.has_ended {
            return Poll::Ready(None);
        }

        let result = ready!(self.poll_update(cx));
        self.has_ended = result.is_err();
        Poll::Ready(Some(result))
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("prefix", &self.prefix)
            .field("position", &self.position)
            .finish_non_exhaustive()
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
