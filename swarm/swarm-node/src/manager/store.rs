//! A manager's reads and writes of the embedding program's store.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use overlay_raft::{ProposeError, Role};
use swarm_state::{
    NodeId, Operation, Reply, ReplyValue, RequestError,
    store::{Batch, Sequence, Store},
};
use tokio::time::{sleep, timeout};

use super::{
    raft_member::{ManagerCore, propose_error},
    store_freshness::Barrier,
};
use crate::{
    clock,
    errors::{internal, unavailable},
    model::Term,
};

impl ManagerCore {
    /// Passes the store to `read`, and whether it is stale.
    pub(crate) fn read_store<R>(&self, read: impl FnOnce(&Store, bool) -> R) -> R {
        let freshness = &self.store_freshness;
        let is_current = self
            .term_with_leader()
            .is_some_and(|term| freshness.is_current_in(term));
        let is_stale = !is_current || self.failure().is_some();
        self.read(|state| read(state.store(), is_stale))
    }

    /// Has the replica checked from now on, even while it is empty.
    pub(crate) fn note_store_reader(&self) {
        self.store_freshness
            .has_reader
            .store(true, Ordering::Relaxed);
    }

    /// Whether this manager has everything that was committed before it started.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.store_freshness.term().is_some()
    }

    /// Waits until a restarted manager has applied what it can without the others.
    pub(crate) async fn replay_log(&self) {
        let mut status = self.watch_raft();
        let replayed = status.try_wait_until(|status| status.applied >= self.saved_commit);
        let _ = timeout(START_TIMEOUT, replayed).await;

        if status.get().voters.len() == 1 {
            let _ = timeout(OWN_ELECTION_TIMEOUT, self.sync_store()).await;
        }
    }

    /// Catches up with all acknowledged writes, and returns the revision.
    pub(crate) async fn sync_store(&self) -> Result<u64, RequestError> {
        let barrier = Barrier::begin(self.status().term);
        self.read_barrier().await?;
        self.store_freshness.record(barrier);
        Ok(self.read(|state| state.store().revision()))
    }

    /// Confirms after each election, and then regularly while the store is in use, that the replica keeps up.
    /// Returns when Raft stops.
    pub(super) async fn check_store(self: Arc<Self>) {
        let mut status = self.watch_raft();

        while !status.is_closed() {
            let Some(term) = self.term_with_leader() else {
                let _ = status.try_changed().await;
                continue;
            };

            if self.store_freshness.term() == Some(term) && !self.is_store_in_use() {
                // Otherwise the first reader would find the empty store stale until the next check.
                self.store_freshness.record(Barrier::begin(term));
            } else if self.sync_store().await.is_err() {
                sleep(RETRY_INTERVAL).await;
                continue;
            }

            let _ = timeout(
                CHECK_INTERVAL,
                status.try_wait_until(|status| status.term != term),
            )
            .await;
        }
    }

    /// Commits this node's batches as one entry, and returns the result of each. Fails with [`Term::ended`] if
    /// one of them has a term and this manager does not lead.
    pub(crate) async fn write_store(
        &self,
        sequence: Sequence,
        batches: Vec<Batch>,
    ) -> Result<Vec<Result<u64, RequestError>>, RequestError> {
        let is_fenced = batches.iter().any(|batch| batch.term.is_some());
        let write = Operation::WriteStore {
            node: self.node,
            sequence,
            batches,
        };
        if !is_fenced {
            return revisions_in(self.propose(write).await?);
        }

        // We may have been replaced without knowing it. The entry is never forwarded, so it cannot commit
        // in that case. A batch's term covers a pause right here, during which we are replaced and elected again.
        revisions_in(self.write_as_leader(write, Term::ended).await?)
    }

    /// Commits a batch from a worker, which we do not trust, and returns the new revision.
    pub(super) async fn write_store_for(
        &self,
        node: NodeId,
        sequence: Sequence,
        batch: Batch,
    ) -> Result<u64, RequestError> {
        batch.check_for_worker(node)?;
        self.store_throttle.pace(node, &batch).await;
        let _permit = self.store_throttle.admit(&batch).await?;

        // If we forwarded the write to our successor, it could arrive long after the worker has given up.
        let write = Operation::WriteStore {
            node,
            sequence,
            batches: vec![batch],
        };
        let reply = self
            .write_as_leader(write, || unavailable("the leader has changed; try again"))
            .await?;
        revisions_in(reply)?.pop().expect("each batch has a result")
    }

    /// Returns the current term if this manager is the leader, and has applied the writes of all earlier terms.
    pub(crate) fn leading_term(&self) -> Option<Term> {
        let number = self.store_freshness.term()?;
        if !self.is_leader() {
            return None;
        }

        // Look at the role again, so that it belongs to the same term.
        let status = self.status();
        (status.role == Role::Leader && status.term == number).then_some(Term {
            leader: self.node,
            epoch: self.epoch,
            number,
        })
    }

    /// Waits until the replica, its staleness or the leadership may have changed after this call.
    pub(crate) fn store_changed(&self) -> impl Future<Output = ()> + use<> {
        let applied = self.raft_changed();
        let confirmed_or_stale = self.store_freshness.changed();
        async move {
            tokio::select! {
                () = applied => {}
                () = confirmed_or_stale => {}
            }
        }
    }

    fn is_store_in_use(&self) -> bool {
        self.store_freshness.has_reader.load(Ordering::Relaxed)
            || self.read(|state| state.store().list("").next().is_some())
    }

    fn term_with_leader(&self) -> Option<u64> {
        let status = self.status();
        status.leader.map(|_| status.term)
    }

    async fn write_as_leader(
        &self,
        write: Operation,
        not_leader: fn() -> RequestError,
    ) -> Result<Reply, RequestError> {
        match self.propose_as_leader(&write.at(clock::now())).await {
            Ok(result) => result,
            Err(ProposeError::NotLeader { .. }) => Err(not_leader()),
            Err(error) => Err(propose_error(&error)),
        }
    }
}

fn revisions_in(reply: Reply) -> Result<Vec<Result<u64, RequestError>>, RequestError> {
    let ReplyValue::Revisions(revisions) = reply.value else {
        return Err(internal("the write did not return a revision"));
    };
    Ok(revisions)
}

/// How long to wait for a manager that is starting.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a cluster's only manager to elect itself, which takes two writes to its disk.
const OWN_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Leaves each barrier 1.5 s before the replica counts as stale.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
