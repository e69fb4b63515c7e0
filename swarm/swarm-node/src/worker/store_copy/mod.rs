//! A worker's copy of the embedding program's store, and its requests to the leader.
//!
//! ```text
//!   leader ── StorePage ──▶ follow ──▶ journal on disk ──▶ content ──▶ reads and watches
//! ```
//!
//! A manager reads its own Raft state instead, so its copy stays empty.

mod journal;

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use swarm_io::{Lock, Publisher};
use swarm_state::{
    NodeId, RequestError,
    election::LEADER_TIMEOUT,
    store::{Batch, Changes, STALE_AFTER, Sequence, Store},
};
use tokio::{
    sync::{Mutex, MutexGuard, mpsc},
    time::{sleep, timeout, timeout_at},
};

use self::journal::Journal;
pub(super) use self::journal::delete;
use super::leader_requests::{LeaderRequests, LeaderSession};
use crate::{
    clock,
    errors::{internal, outcome_unknown, unavailable},
    lock_order,
    model::Role,
    rpc::session::{Request, Response, StorePage, WorkerMessage},
};

pub(crate) struct StoreCopy {
    content: Lock<Content>,
    changes: Publisher<()>,
    /// Locked while the content or the file changes. `None` on a manager.
    journal: Option<Mutex<Journal>>,
    /// Held by the session that updates the content, whose task can briefly overlap with the next one.
    follower: Mutex<()>,
    leader: LeaderRequests,
}

struct Content {
    /// `None` until it is first received.
    store: Option<Store>,
    /// When the content was last known to be current. `None` until the first update of each session.
    confirmed_at: Option<Instant>,
}

/// Marks the content as stale when it is dropped.
struct Following<'a> {
    copy: &'a StoreCopy,
    _turn: MutexGuard<'a, ()>,
}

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

        let mut journal = Journal::new(data_dir, node);
        Self {
            content: Lock::with_rank(
                lock_order::STORE_COPY,
                Content {
                    store: journal.load().await,
                    confirmed_at: None,
                },
            ),
            changes: Publisher::default(),
            journal: (role == Role::Worker).then(|| Mutex::new(journal)),
            follower: Mutex::default(),
            leader,
        }
    }

    /// Passes the store to `read`, and whether it is stale. Returns `None` if there is no content yet.
    pub(crate) fn read<R>(&self, read: impl FnOnce(&Store, bool) -> R) -> Option<R> {
        let content = self.content.lock();
        Some(read(content.store.as_ref()?, content.is_stale()))
    }

    /// Waits until the content or its staleness may have changed after this call.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let changes = self.changes.subscribe();
        let confirmed_at = self.content.lock().confirmed_at;
        changes.changed_or_expired(confirmed_at.map(|time| time + STALE_AFTER))
    }

    /// Catches up with all acknowledged writes, and returns the revision.
    pub(crate) async fn sync(&self) -> Result<u64, RequestError> {
        let progress = &self.leader.progress;
        let answer = progress
            .timeout(LEADER_TIMEOUT, self.leader.read(Request::SyncStore))
            .await;
        let latest = revision_in(answer.map_err(|_| no_leader())??)?;

        // Before the first update of a session, the revision may be that of another epoch.
        let arrived = self.changes.wait_until(|()| {
            let content = self.content.lock();
            content.confirmed_at.is_some() && content.revision() >= Some(latest)
        });
        match progress.timeout(LEADER_TIMEOUT, arrived).await {
            Ok(()) => Ok(latest),
            Err(_) => Err(unavailable(
                "this node is still receiving the store; try again",
            )),
        }
    }

    /// Commits a batch, and returns the new revision.
    pub(crate) async fn write(
        &self,
        sequence: Sequence,
        batch: Batch,
    ) -> Result<u64, RequestError> {
        let request = Request::WriteStore { sequence, batch };
        match self.session().await?.ask(request).await {
            Some(response) => revision_in(response?),
            None => Err(outcome_unknown("the connection to the leader was lost")),
        }
    }

    /// Keeps the content up to date during one session.
    pub(super) async fn follow(
        self: Arc<Self>,
        messages: mpsc::Sender<WorkerMessage>,
        mut pages: mpsc::Receiver<StorePage>,
    ) -> Option<!> {
        let journal = self.journal.as_ref()?;
        let _following = Following {
            copy: &self,
            _turn: self.follower.lock().await,
        };

        loop {
            let asked_at = clock::instant();
            let known = self.content.lock().revision();
            messages
                .send(WorkerMessage::FollowStore { known })
                .await
                .ok()?;
            let changes = receive(&mut pages).await?;

            // Save first, so that the program never finds older content after a crash than it has seen.
            let mut journal = journal.lock().await;
            if known != Some(changes.revision) || changes.is_complete {
                self.read(|store, _| journal.plan_purge(store, &changes));
                while journal
                    .record(&changes, || self.everything())
                    .await
                    .is_err()
                {
                    sleep(SAVE_RETRY_INTERVAL).await;
                }
            }

            tracing::debug!(
                revision = changes.revision,
                "updating the copy of the store"
            );
            self.change(|content| {
                content.store.get_or_insert_default().update(changes);

                // On a slow link or disk, an update can be out of date by the time that it gets here.
                content.confirmed_at = content.confirmed_at.max(Some(asked_at));
            });
        }
    }

    /// Notes that the leader has no update for this copy.
    pub(super) fn confirm(&self) {
        self.change(|content| {
            content.confirmed_at = content.confirmed_at.map(|_| clock::instant());
        });
    }

    /// Removes deleted and replaced values from the disk, with or without a leader.
    pub(super) async fn purge_when_due(self: Arc<Self>) {
        let Some(journal) = &self.journal else {
            return std::future::pending().await;
        };

        let mut changes = self.changes.subscribe();
        loop {
            let due = journal.lock().await.purge_due();
            match due {
                Some(due) if due <= clock::instant() => self.purge().await,
                Some(due) => drop(timeout_at(due.into(), changes.changed()).await),
                None => changes.changed().await,
            }
        }
    }

    /// Rewrites the file if it has values that are no longer in the store.
    pub(super) async fn purge(&self) {
        if let Some(journal) = &self.journal {
            journal.lock().await.purge(|| self.everything()).await;
        }
    }

    fn change(&self, change: impl FnOnce(&mut Content)) {
        change(&mut self.content.lock());
        self.changes.notify();
    }

    fn everything(&self) -> Option<Changes> {
        self.read(|store, _| store.changes_since(None, |_| true))
    }

    /// Waits for a session with the leader.
    pub(crate) async fn session(&self) -> Result<LeaderSession, RequestError> {
        timeout(LEADER_TIMEOUT, self.leader.session())
            .await
            .map_err(|_| no_leader())
    }
}

impl Content {
    fn is_stale(&self) -> bool {
        self.confirmed_at
            .is_none_or(|time| time.elapsed() >= STALE_AFTER)
    }

    fn revision(&self) -> Option<u64> {
        self.store.as_ref().map(Store::revision)
    }
}

impl Drop for Following<'_> {
    fn drop(&mut self) {
        self.copy.change(|content| content.confirmed_at = None);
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

fn revision_in(response: Response) -> Result<u64, RequestError> {
    let Response::Revision(revision) = response else {
        return Err(internal("the leader did not return a revision"));
    };
    Ok(revision)
}

fn no_leader() -> RequestError {
    unavailable("this node cannot reach a leader; more than half of the managers must be online")
}

const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(2);
