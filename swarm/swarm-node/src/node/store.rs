//! Directs calls on the store to the node's manager or, on a worker, to its copy and its session.

use std::{future::pending, time::Duration};

use futures_util::future::Either;
use swarm_state::{
    NodeId, RequestError, RequestErrorKind,
    spec::NodeRole,
    store::{Area, Batch, Store},
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::RawNode;
use crate::{errors::unavailable, model::Term};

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
    is_manager: bool,
}

impl RawNode {
    /// Waits until a restarted node can read the content that it had saved.
    pub(crate) async fn load_store(&self) {
        if let Some(manager) = self.active().and_then(|node| node.manager.clone()) {
            manager.replay_log().await;
        }
    }

    /// Reads the local content, for a caller that is interested in the keys with this prefix.
    pub(crate) fn read_store<R>(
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
        if let Some(Area::Private(owner)) = Area::of(prefix)
            && owner != reader.node
            && !reader.is_manager
        {
            let text = format!("only node {owner} and the managers can read {prefix:?}");
            return Err(RequestError::new(RequestErrorKind::PermissionDenied, text));
        }

        let view = |store: &Store, is_stale| {
            read(StoreView {
                store,
                reader,
                is_stale,
            })
        };
        let result = match &node.manager {
            Some(manager) => manager.read_store(view),
            None => node.worker.store().read(view),
        };
        result.ok_or_else(|| unavailable("this node has not received the store yet; try again"))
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
        .ok_or_else(|| unavailable("this node is changing its role; try again"))
    }

    /// Waits until this node has every write that was acknowledged before the call, and returns a revision
    /// that includes them.
    pub(crate) async fn sync_store(&self) -> Result<u64, RequestError> {
        self.wait_for_role(NodeRole::Manager).await;
        let node = self.require_active()?;
        match &node.manager {
            Some(manager) => self.while_active(manager.sync_store()).await,
            None => self.while_active(node.worker.store().sync()).await,
        }
    }

    /// Commits a batch, if this node is still the `leader` that it requires. Returns the new revision.
    pub(crate) async fn write_store(
        &self,
        batch: Batch,
        leader: Option<Term>,
    ) -> Result<u64, RequestError> {
        self.wait_for_role(NodeRole::Manager).await;
        let node = self.require_active()?;
        if let Some(manager) = &node.manager {
            return self.while_active(manager.write_store(batch, leader)).await;
        }

        if leader.is_some() {
            return Err(Term::ended());
        }

        // The leader checks this too, but would close the session if the batch were huge.
        batch.check_for_worker(node.node_id)?;
        self.while_active(node.worker.store().write(batch)).await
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

    /// Waits until the store or the leadership may have changed after this call.
    pub(crate) fn store_changed(&self) -> impl Future<Output = ()> + use<> {
        let changed = self.active().map(|node| match &node.manager {
            Some(manager) => Either::Left(next_change(manager.watch_raft())),
            None => Either::Right(next_change(node.worker.store().subscribe())),
        });

        let changed = changed.map_or(Either::Right(pending()), Either::Left);
        async move {
            let _ = timeout(POLL_INTERVAL, changed).await;
        }
    }

    /// Ends a request when the node stops or leaves. It would otherwise wait for a leader, and then advise
    /// the caller to try again.
    async fn while_active(
        &self,
        request: impl Future<Output = Result<u64, RequestError>>,
    ) -> Result<u64, RequestError> {
        let ended = async {
            loop {
                sleep(POLL_INTERVAL).await;
                if let Err(error) = self.require_active() {
                    return error;
                }
            }
        };

        tokio::select! {
            biased;
            result = request => result.map_err(|error| self.require_active().err().unwrap_or(error)),
            error = ended => Err(error),
        }
    }
}

/// Never returns once the sender is gone, so that a stopped manager or worker causes no busy loop.
fn next_change<T>(mut receiver: watch::Receiver<T>) -> impl Future<Output = ()> {
    receiver.mark_unchanged();
    async move {
        if receiver.changed().await.is_err() {
            pending().await
        }
    }
}

/// The membership has no change notification.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
