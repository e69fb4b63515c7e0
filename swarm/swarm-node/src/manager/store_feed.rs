//! Sends a worker the changes of the store that it may read.
//!
//! The worker asks for each update once it has saved the previous one. A slow worker therefore gets fewer
//! and larger updates, and nothing is sent while nothing changes.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use swarm_io::Publisher;
use swarm_state::{
    NodeId,
    store::{Area, Changes},
};
use tokio::{
    sync::{Notify, mpsc},
    time::sleep,
};

use super::raft_member::ManagerCore;
use crate::rpc::session::{LeaderMessage, StorePage};

/// The feed of one session.
#[derive(Default)]
pub(super) struct StoreFeed {
    /// The revision in the worker's last request.
    requests: Publisher<Option<u64>>,
    flush: Notify,
    /// Set from the start of an update until the worker has saved it and there is no further one.
    is_behind: AtomicBool,
}

impl StoreFeed {
    /// Handles the worker's request for the changes since the revision `known`.
    pub(super) fn request(&self, known: Option<u64>) {
        self.requests.set(known);
    }

    /// Tells the worker the current revision, even if none of its keys has changed.
    pub(super) fn flush(&self) {
        self.flush.notify_one();
    }

    /// Returns the session's next heartbeat, from which the worker learns whether it keeps up.
    pub(super) fn heartbeat(&self) -> LeaderMessage {
        if self.is_behind.load(Ordering::Relaxed) {
            LeaderMessage::StoreBehind
        } else {
            LeaderMessage::Heartbeat
        }
    }

    /// Answers the requests that are made after this call. Ends when the session is about to end.
    pub(super) fn serve(
        &self,
        manager: &ManagerCore,
        node: NodeId,
        messages: mpsc::Sender<LeaderMessage>,
    ) -> impl Future<Output = Option<!>> {
        let mut requests = self.requests.subscribe();
        async move {
            // The first answer tells the worker that it is up to date, so it is sent even if it is empty.
            requests.changed().await;
            let known = requests.latest();
            let mut changes = changes_for(manager, node, known)?;

            // From here on we know the worker's revision, so it cannot make us send everything again.
            loop {
                let sent = changes.revision;
                self.is_behind.store(true, Ordering::Relaxed);
                send(&messages, changes).await?;
                requests.changed().await;
                changes = self.next_changes(manager, node, sent).await?;
            }
        }
    }

    async fn next_changes(
        &self,
        manager: &ManagerCore,
        node: NodeId,
        sent: u64,
    ) -> Option<Changes> {
        let mut status = manager.watch_raft();
        status.mark_changed();
        let mut examined = sent;

        loop {
            // Every session looks at every change, so each of them looks less often in a large cluster.
            let nodes = manager.read(|state| state.nodes().len());
            sleep(PAUSE_PER_NODE * u32::try_from(nodes).unwrap_or(u32::MAX)).await;

            let is_flushed = tokio::select! {
                biased;
                () = self.flush.notified() => true,
                changed = status.try_changed() => changed.map(|()| false).ok()?,
            };

            let changes = changes_for(manager, node, Some(examined))?;
            let has_news = changes.is_complete || !changes.keys.is_empty();
            if has_news || is_flushed || changes.revision > sent + MAX_LAG {
                return Some(changes);
            }
            examined = changes.revision;
            self.is_behind.store(false, Ordering::Relaxed);
        }
    }
}

/// Returns `None` for a removed node, which must not see what is written before its session ends.
fn changes_for(manager: &ManagerCore, node: NodeId, known: Option<u64>) -> Option<Changes> {
    manager.read(|state| {
        state.node(node)?;
        Some(
            state
                .store()
                .changes_since(known, |key| Area::is_visible(key, node)),
        )
    })
}

/// Sends the changes in pages, so that heartbeats and assignments can pass in between.
async fn send(messages: &mpsc::Sender<LeaderMessage>, changes: Changes) -> Option<()> {
    let mut pages = changes.into_pages().into_iter().peekable();
    while let Some(changes) = pages.next() {
        let is_last = pages.peek().is_none();
        let page = LeaderMessage::Store(StorePage { changes, is_last });
        messages.send(page).await.ok()?;
    }
    Some(())
}

const PAUSE_PER_NODE: Duration = Duration::from_micros(300);
/// After this many writes that a worker may not see, it is told the revision anyway. Otherwise it would fall
/// behind the store's history, and need the whole content after the next election.
const MAX_LAG: u64 = 1000;
