//! Directs reads of the store to the node's manager or, on a worker, to its copy and its session.

use std::{sync::Arc, time::Duration};

use futures_util::future::{Either, OptionFuture};
use swarm_io::{Task, files};
use swarm_state::{
    NodeId, RequestError, RequestErrorKind,
    object::Epoch,
    store::{Area, Store},
};
use tokio::time::{sleep, timeout};

use super::{ActiveNode, Membership, RawNode};
use crate::{
    errors::{changing_role, unavailable},
    model::Term,
    state_file::{Shown, shown_revision_file},
};

/// The store as this node has it.
pub(crate) struct StoreView<'a> {
    pub(crate) store: &'a Store,
    pub(crate) reader: StoreReader,
    pub(crate) is_stale: bool,
}

/// Determines which keys a [`StoreView`] has.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct StoreReader {
    pub(crate) node: NodeId,
    pub(crate) is_manager: bool,
}

impl RawNode {
    /// Waits until a restarted node can read the content that it had saved.
    pub(crate) async fn load_store(&self) {
        // The file is out of date as soon as we show more, so it must not be there after a crash.
        let file = shown_revision_file(&self.config().data_dir);
        let shown = files::with(&file, |file| {
            let shown = files::sync::load(file);
            files::sync::erase(file).ok()?;
            shown.ok()?
        })
        .await;

        // Only a manager that has started has checked a note against its log.
        *self.inner.store_shown.lock() =
            shown.filter(|shown: &Shown| shown.is_final || self.active().is_some());

        if let Some(manager) = self.active().and_then(|node| node.manager.clone()) {
            manager.replay_log().await;
        }
        self.inner
            .tasks
            .spawn_loop("store revision", self.unowned().note_quiet_revisions());
    }

    /// Lets a manager show its content at the next start, without waiting for a leader.
    pub(super) async fn save_final_revision(&self) {
        let shown = if matches!(
            self.membership(),
            Membership::Failed(_) | Membership::Locked
        ) {
            *self.inner.store_shown.lock()
        } else {
            self.shown_by_manager()
        };
        self.save_shown(shown.map(|shown| Shown {
            is_final: true,
            ..shown
        }))
        .await;
    }

    async fn save_shown(&self, shown: Option<Shown>) {
        if let Some(shown) = shown
            && let Err(error) =
                files::save(&shown_revision_file(&self.config().data_dir), &shown).await
        {
            tracing::debug!(%error, "the next start will need a leader to read the store");
        }
    }

    /// Keeps that file for as long as nothing is written, so that it is there after a power cut too.
    async fn note_quiet_revisions(self) {
        let file = shown_revision_file(&self.config().data_dir);
        loop {
            let shown = self.shown_by_manager();
            sleep(QUIET_TIME).await;
            if shown.is_none() || self.shown_by_manager() != shown {
                continue;
            }

            self.save_shown(shown).await;
            let mut changed = self.store_changed();
            while self.shown_by_manager() == shown {
                changed.await;
                changed = self.store_changed();
            }
            if let Err(error) = files::with(&file, files::sync::erase).await {
                tracing::warn!(%error, "cannot delete the store's outdated revision");
            }
        }
    }

    fn shown_by_manager(&self) -> Option<Shown> {
        self.active()?.manager.as_ref()?;
        let shown = self.view_store("", |view| Shown {
            node: view.reader.node,
            revision: view.store.revision(),
            is_final: false,
            current_in: None,
        });
        shown.ok()
    }

    /// Reads the local content, for a program that is interested in the keys with this prefix.
    pub(crate) fn read_store<R>(
        &self,
        prefix: &str,
        read: impl FnOnce(StoreView<'_>) -> R,
    ) -> Result<R, RequestError> {
        if let Some(manager) = &self.require_active()?.manager {
            manager.note_store_reader();
        }
        self.view_store(prefix, read)
    }

    fn view_store<R>(
        &self,
        prefix: &str,
        read: impl FnOnce(StoreView<'_>) -> R,
    ) -> Result<R, RequestError> {
        let node = self.require_active()?;
        let reader = StoreReader {
            node: node.node_id,
            is_manager: node.manager.is_some(),
        };

        // A worker never receives these keys, and must not conclude that they don't exist.
        if !reader.is_manager
            && Area::of(prefix).is_some()
            && !Area::is_visible(prefix, reader.node)
        {
            let text = format!("this worker may not read {prefix:?}");
            let denied = RequestError::new(RequestErrorKind::PermissionDenied, text);
            return Err(self.unless_being_promoted(denied));
        }

        // A worker saves each update before it shows it, but a manager applies entries before it has saved them
        // as committed.
        let may_have_forgotten = node
            .manager
            .as_ref()
            .is_some_and(|manager| !manager.has_caught_up());
        let view = |store: &Store, is_stale| {
            let is_stale = is_stale || node.has_stopped();
            let current_in = (!is_stale).then_some(node.state.epoch.chain.epoch);
            self.advance_shown(
                reader.node,
                store.revision(),
                current_in,
                may_have_forgotten,
            )
            .then(|| {
                read(StoreView {
                    store,
                    reader,
                    is_stale,
                })
            })
        };
        let result = match &node.manager {
            Some(manager) => manager.read_store(view),
            None => node.worker.store().read(view).flatten(),
        };
        result.ok_or_else(|| unavailable("this node has not received the store yet; try again"))
    }

    /// Records that the program sees this revision, unless it may have seen a later one.
    fn advance_shown(
        &self,
        node: NodeId,
        revision: u64,
        current_in: Option<Epoch>,
        may_have_forgotten: bool,
    ) -> bool {
        let mut shown = self.inner.store_shown.lock();
        let is_behind = match *shown {
            // A node that gives up a mistaken recovery returns to the lower revisions of the other side.
            Some(shown) if current_in.is_some() && current_in != shown.current_in => false,
            Some(shown) if shown.node == node => revision < shown.revision,
            Some(_) | None => may_have_forgotten,
        };

        if !is_behind {
            *shown = Some(Shown {
                node,
                revision,
                is_final: false,
                current_in: current_in.or(shown.and_then(|shown| shown.current_in)),
            });
        }
        !is_behind
    }

    /// Makes a worker's lack of permission retryable if it is about to become a manager.
    pub(super) fn unless_being_promoted(&self, denied: RequestError) -> RequestError {
        if self.is_being_promoted() {
            changing_role()
        } else {
            denied
        }
    }

    /// A linearizable [`read_store`](Self::read_store).
    pub(crate) async fn read_latest_store<R>(
        &self,
        prefix: &str,
        read: impl FnOnce(StoreView<'_>) -> R,
    ) -> Result<R, RequestError> {
        let latest = self.sync_store().await?;

        // A change of role since then would have replaced the content that has caught up.
        self.read_store(prefix, |view| {
            (view.store.revision() >= latest).then(|| read(view))
        })?
        .ok_or_else(changing_role)
    }

    /// Waits until this node has every write that was acknowledged before the call, and returns a revision
    /// that includes them.
    async fn sync_store(&self) -> Result<u64, RequestError> {
        self.in_current_role(|node| async move {
            match &node.manager {
                Some(manager) => manager.sync_store().await,
                None => node.worker.store().sync().await,
            }
        })
        .await
    }

    /// Runs [`sync_store`](Self::sync_store) in a task, which returns whether it has succeeded in time.
    pub(crate) fn sync_store_for_watch(&self, limit: Duration) -> Task<bool> {
        let node = self.unowned();
        self.inner.tasks.spawn("store watch", async move {
            let synced = timeout(limit, node.call("store.watch", node.sync_store()));
            matches!(synced.await, Ok(Ok(_)))
        })
    }

    /// Returns the current term if this node is the leader.
    pub(crate) fn leading_term(&self) -> Result<Option<Term>, RequestError> {
        let node = self.require_active()?;
        let term = node
            .manager
            .as_ref()
            .and_then(|manager| manager.leading_term());
        Ok(if node.has_stopped() { None } else { term })
    }

    /// Waits until the replicated state, the store or the leadership may have changed after this call.
    pub(crate) fn store_changed(&self) -> impl Future<Output = ()> + use<> {
        let standing = self.standing_changed();
        let content = self.active().map(|node| match &node.manager {
            Some(manager) => Either::Left(manager.store_changed()),
            None => Either::Right(node.worker.store().changed()),
        });

        async move {
            tokio::select! {
                () = standing => {}
                Some(()) = OptionFuture::from(content) => {}
            }
        }
    }

    /// Runs a request that changes nothing, and starts it again if the node restarts in another role. If the
    /// node stops or leaves instead, this fails rather than waiting for a leader.
    pub(super) async fn in_current_role<T, F>(
        &self,
        request: impl Fn(Arc<ActiveNode>) -> F,
    ) -> Result<T, RequestError>
    where
        F: Future<Output = Result<T, RequestError>>,
    {
        loop {
            let node = timeout(RESTART_TIMEOUT, self.running_node())
                .await
                .map_err(|_| changing_role())??;
            tokio::select! {
                biased;
                () = node.stopped() => {}
                result = request(Arc::clone(&node)) => {
                    return result.map_err(|error| self.require_active().err().unwrap_or(error));
                }
            }
        }
    }

    async fn running_node(&self) -> Result<Arc<ActiveNode>, RequestError> {
        let mut membership = self.watch_membership();
        loop {
            let node = self.require_active()?;
            if !node.has_stopped() {
                return Ok(node);
            }
            drop(node);
            membership.changed().await;
        }
    }
}

const RESTART_TIMEOUT: Duration = Duration::from_secs(10);
/// Raft saves its commit index within this time.
const QUIET_TIME: Duration = Duration::from_secs(1);
