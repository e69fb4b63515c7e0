//! A manager's reads and writes of the embedding program's store.

use overlay_raft::{ProposeError, Role, Status};
use swarm_state::{
    NodeId, Operation, Reply, ReplyValue, RequestError, State,
    store::{Batch, Store},
};
use tokio::sync::watch;

use super::raft_member::{ManagerCore, propose_error};
use crate::{clock, errors::internal, model::Term};

impl ManagerCore {
    /// Passes the store to `read`, and whether it is stale. Returns `None` while a new manager is replaying
    /// the log.
    pub(crate) fn read_store<R>(&self, read: impl FnOnce(&Store, bool) -> R) -> Option<R> {
        if !self.has_vote() {
            return None;
        }

        let has_leader = self.raft.status().borrow().leader.is_some();
        let is_stale = !has_leader || self.failure().is_some();
        Some(self.read(|state| read(state.store(), is_stale)))
    }

    /// Catches up with all acknowledged writes, and returns the revision.
    pub(crate) async fn sync_store(&self) -> Result<u64, RequestError> {
        self.read_barrier().await?;
        self.read(State::check_store_support)?;
        Ok(self.read(|state| state.store().revision()))
    }

    /// Commits a batch, and returns the new revision.
    pub(crate) async fn write_store(
        &self,
        batch: Batch,
        leader: Option<Term>,
    ) -> Result<u64, RequestError> {
        batch.check()?;

        // The first write would stop a manager that is too old, so don't judge that from stale state.
        if !self.read(State::uses_store) {
            self.sync_store().await?;
        }

        let _permit = self.store_throttle.admit(&batch).await?;
        let reply = match leader {
            Some(term) => self.write_as_leader(batch, term).await?,
            None => self.propose(Operation::WriteStore { batch }).await?,
        };
        let ReplyValue::Revision(revision) = reply.value else {
            return Err(internal("the write did not return a revision"));
        };
        Ok(revision)
    }

    /// Like [`write_store`](Self::write_store), for a batch from a worker, which we do not trust.
    pub(super) async fn write_store_for(
        &self,
        worker: NodeId,
        batch: Batch,
    ) -> Result<u64, RequestError> {
        batch.check_for_worker(worker)?;
        self.store_throttle.pace(worker, &batch).await;
        self.write_store(batch, None).await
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

    async fn write_as_leader(&self, mut batch: Batch, term: Term) -> Result<Reply, RequestError> {
        if self.leading_term() != Some(term) {
            return Err(Term::ended());
        }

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
