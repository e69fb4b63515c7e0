//! A manager's reads and writes of the embedding program's store.

use std::{sync::Arc, time::Duration};

use overlay_raft::{ProposeError, Role, Status};
use swarm_state::{
    NodeId, Operation, Reply, ReplyValue, RequestError,
    store::{Batch, Store},
};
use tokio::{sync::watch, time::timeout};
use tracing::Instrument;

use super::raft_member::{ManagerCore, propose_error};
use crate::{
    clock,
    errors::{internal, unavailable},
    model::Term,
};

impl ManagerCore {
    /// Passes the store to `read`, and whether it is stale. Returns `None` while the manager is replaying
    /// the log, because keys would seem to have been deleted.
    pub(crate) fn read_store<R>(&self, read: impl FnOnce(&Store, bool) -> R) -> Option<R> {
        if !self.has_vote() || self.raft.status().borrow().applied < self.saved_commit {
            return None;
        }

        let has_leader = self.raft.status().borrow().leader.is_some();
        let is_stale = !has_leader || self.failure().is_some();
        Some(self.read(|state| read(state.store(), is_stale)))
    }

    /// Waits until a restarted manager has applied what it had saved.
    pub(crate) async fn replay_log(&self) {
        let mut status = self.raft.status();
        let replayed = status.wait_for(|status| status.applied >= self.saved_commit);
        let _ = timeout(START_TIMEOUT, replayed).await;
    }

    /// Catches up with all acknowledged writes, and returns the revision.
    pub(crate) async fn sync_store(&self) -> Result<u64, RequestError> {
        self.read_barrier().await?;
        Ok(self.read(|state| state.store().revision()))
    }

    /// Commits a batch, and returns the new revision.
    pub(crate) async fn write_store(
        self: &Arc<Self>,
        batch: Batch,
        leader: Option<Term>,
    ) -> Result<u64, RequestError> {
        batch.check()?;
        self.check_leading(leader)?;
        let permit = self.store_throttle.admit(&batch).await?;

        // A proposal cannot be withdrawn, so it keeps its permit even if the caller gives up. Otherwise
        // callers with short timeouts could fill Raft's queue.
        let manager = Arc::clone(self);
        let write = async move {
            let _permit = permit;
            manager.commit_batch(batch, leader).await
        };
        let write = self.tasks.spawn("store write", write.in_current_span());
        write.await.unwrap_or_else(|| {
            Err(unavailable(
                "this manager has stopped; check whether the write was made",
            ))
        })
    }

    /// Like [`write_store`](Self::write_store), for a batch from a worker, which we do not trust.
    pub(super) async fn write_store_for(
        &self,
        worker: NodeId,
        batch: Batch,
    ) -> Result<u64, RequestError> {
        batch.check_for_worker(worker)?;
        self.store_throttle.pace(worker, &batch).await;

        let _permit = self.store_throttle.admit(&batch).await?;
        self.commit_batch(batch, None).await
    }

    /// Returns the current term if this manager is the leader.
    pub(crate) fn leading_term(&self) -> Option<Term> {
        if !self.is_leader() {
            return None;
        }

        // Look at the role again, so that it belongs to the same term.
        let receiver = self.raft.status();
        let status = receiver.borrow();
        (status.role == Role::Leader).then_some(Term {
            leader: self.node,
            epoch: self.epoch,
            number: status.term,
        })
    }

    /// Changes with every applied entry and every election.
    pub(crate) fn watch_raft(&self) -> watch::Receiver<Status> {
        self.raft.status()
    }

    fn check_leading(&self, required: Option<Term>) -> Result<(), RequestError> {
        if required.is_some() && self.leading_term() != required {
            return Err(Term::ended());
        }
        Ok(())
    }

    async fn commit_batch(&self, batch: Batch, leader: Option<Term>) -> Result<u64, RequestError> {
        let reply = match leader {
            Some(term) => self.write_as_leader(batch, term).await?,
            None => self.propose(Operation::WriteStore { batch }).await?,
        };
        let ReplyValue::Revision(revision) = reply.value else {
            return Err(internal("the write did not return a revision"));
        };
        Ok(revision)
    }

    async fn write_as_leader(&self, mut batch: Batch, term: Term) -> Result<Reply, RequestError> {
        self.check_leading(Some(term))?;

        // We may have been replaced without knowing it. The batch is never forwarded, so it cannot commit
        // in that case. Its term covers a pause right here, during which we are replaced and elected again.
        batch.term = Some(term.number);
        let command = Operation::WriteStore { batch }.at(clock::now());
        match self.propose_as_leader(&command).await {
            Ok(result) => result,
            Err(ProposeError::NotLeader { .. }) => Err(Term::ended()),
            Err(error) => Err(propose_error(&error)),
        }
    }
}

/// How long to wait for a manager that is starting.
const START_TIMEOUT: Duration = Duration::from_secs(10);
