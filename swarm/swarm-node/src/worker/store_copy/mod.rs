//! A worker's copy of the embedding program's store, and its requests to the leader.
//!
//! ```text
//!   leader ── StorePage ──▶ follow ──▶ journal on disk ──▶ content ──▶ reads and watches
//! ```
//!
//! A manager reads its own Raft state instead, so its copy stays empty.

mod journal;

use std::{convert::Infallible, path::Path, pin::pin, sync::Arc, time::Duration};

use swarm_state::{
    NodeId, RequestError,
    store::{Batch, Changes, Store},
};
use tokio::{
    sync::{Mutex, mpsc, watch},
    time::timeout,
};

use self::journal::Journal;
pub(super) use self::journal::delete;
use super::leader_requests::{LeaderRequests, LeaderSession};
use crate::{
    errors::{internal, unavailable},
    model::Role,
    rpc::session::{Request, Response, StorePage, WorkerMessage},
};

pub(crate) struct StoreCopy {
    content: watch::Sender<Content>,
    /// Locked by the session that updates the content. `None` on a manager.
    journal: Option<Mutex<Journal>>,
    leader: LeaderRequests,
    /// Held during a request, so that the node's own requests never queue behind more than one of ours.
    turn: Mutex<()>,
}

pub(crate) struct Content {
    /// `None` until it is first received.
    store: Option<Store>,
    is_stale: bool,
}

/// Marks the content as stale when it is dropped.
struct Following<'a>(&'a StoreCopy);

impl StoreCopy {
    /// Starts with the content that the node had before its restart.
    pub(super) async fn open(
        data_dir: &Path,
        node: NodeId,
        role: Role,
        leader: LeaderRequests,
    ) -> Self {
        // A manager keeps the store only in its encrypted log.
        if role == Role::Manager {
            delete(data_dir).await;
        }

        let journal = Journal::new(data_dir, node);
        Self {
            content: watch::Sender::new(Content {
                store: journal.load().await,
                is_stale: true,
            }),
            journal: (role == Role::Worker).then(|| Mutex::new(journal)),
            leader,
            turn: Mutex::default(),
        }
    }

    /// Passes the store to `read`, and whether it is stale. Returns `None` if there is no content yet.
    pub(crate) fn read<R>(&self, read: impl FnOnce(&Store, bool) -> R) -> Option<R> {
        let content = self.content.borrow();
        Some(read(content.store.as_ref()?, content.is_stale))
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Content> {
        self.content.subscribe()
    }

    /// Catches up with all acknowledged writes, and returns the revision.
    pub(crate) async fn sync(&self) -> Result<u64, RequestError> {
        // Unlike a write, this request can be repeated if an election interrupts it.
        let mut latest = self.ask(Request::SyncStore).await?;
        if latest.is_none() {
            latest = self.ask(Request::SyncStore).await?;
        }
        let latest = latest.ok_or_else(no_leader)?;

        let mut content = self.subscribe();
        let arrived = content.wait_for(|content| content.revision() >= Some(latest));
        match timeout(LEADER_TIMEOUT, arrived).await {
            Ok(_) => Ok(latest),
            Err(_) => Err(unavailable(
                "this node is still receiving the store; try again",
            )),
        }
    }

    /// Commits a batch, and returns the new revision.
    pub(crate) async fn write(&self, batch: Batch) -> Result<u64, RequestError> {
        self.ask(Request::WriteStore(batch)).await?.ok_or_else(|| {
            unavailable("the connection to the leader was lost; check whether the write was made")
        })
    }

    /// Keeps the content up to date during one session.
    pub(super) async fn follow(
        self: Arc<Self>,
        messages: mpsc::Sender<WorkerMessage>,
        mut pages: mpsc::Receiver<StorePage>,
    ) -> Option<Infallible> {
        let mut journal = self.journal.as_ref()?.lock().await;
        let _following = Following(&self);

        loop {
            let known = self.content.borrow().revision();
            messages
                .send(WorkerMessage::FollowStore { known })
                .await
                .ok()?;
            let changes = receive(&mut pages).await?;

            // Save first, so that the program never finds older content after a crash than it has seen.
            self.save(&mut journal, &changes).await;
            tracing::debug!(
                revision = changes.revision,
                "updating the copy of the store"
            );
            self.content.send_modify(|content| {
                content.store.get_or_insert_default().update(changes);
                content.is_stale = false;
            });
        }
    }

    async fn save(&self, journal: &mut Journal, changes: &Changes) {
        let mut saved = pin!(journal.record(changes, || {
            self.read(|store, _| store.changes_since(None, |_| true))
        }));

        // A hanging disk holds up the updates, which readers need to know.
        if timeout(SLOW_DISK, &mut saved).await.is_err() {
            self.mark_stale();
            saved.await;
        }
    }

    fn mark_stale(&self) {
        self.content.send_modify(|content| content.is_stale = true);
    }

    /// Returns the revision in the leader's response, or `None` if the session ended before it.
    async fn ask(&self, request: Request) -> Result<Option<u64>, RequestError> {
        // Wait for a session without holding the turn, so that all callers time out together.
        let (session, _turn) = loop {
            let session = self.session().await?;
            let turn = self.turn.lock().await;
            if session.is_open() {
                break (session, turn);
            }
        };

        match session.ask(request).await.transpose()? {
            Some(Response::Revision(revision)) => Ok(Some(revision)),
            Some(_) => Err(internal("the leader did not return a revision")),
            None => Ok(None),
        }
    }

    async fn session(&self) -> Result<LeaderSession, RequestError> {
        timeout(LEADER_TIMEOUT, self.leader.session())
            .await
            .map_err(|_| no_leader())
    }
}

impl Content {
    fn revision(&self) -> Option<u64> {
        self.store.as_ref().map(Store::revision)
    }
}

impl Drop for Following<'_> {
    fn drop(&mut self) {
        self.0.mark_stale();
    }
}

/// Joins the pages of one update.
async fn receive(pages: &mut mpsc::Receiver<StorePage>) -> Option<Changes> {
    let mut keys = Vec::new();
    loop {
        let mut page = pages.recv().await?;
        keys.append(&mut page.changes.keys);
        if page.is_last {
            return Some(Changes {
                keys,
                ..page.changes
            });
        }
    }
}

fn no_leader() -> RequestError {
    unavailable("this node cannot reach a leader; more than half of the managers must be online")
}

const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const SLOW_DISK: Duration = Duration::from_secs(5);
