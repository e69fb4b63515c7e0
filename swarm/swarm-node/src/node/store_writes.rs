//! Sends a node's writes to the store in the order in which they were made.
//!
//! One task sends them, and waits for each result before it goes on. On a manager, all writes that have queued up
//! meanwhile share the next log entry. The queue belongs to the node, so it outlasts sessions and roles.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

use swarm_io::Lock;
use swarm_state::{
    RequestError, RequestErrorKind,
    election::LEADER_TIMEOUT,
    spec::NodeRole,
    store::{Batch, MAX_BATCH_SIZE, Sequence},
};
use tokio::sync::{Notify, oneshot};
use tracing::{Instrument, Span};

use super::{ActiveNode, RawNode, lifecycle::Stage};
use crate::{
    clock,
    errors::{closed, outcome_unknown, unavailable},
    model::Term,
};

/// The writes that have not been sent. Each has a caller that waits for it, which bounds their number.
#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    writes: Lock<BTreeMap<u64, Write>>,
    next_ticket: AtomicU64,
    added: Notify,
}

#[derive(Debug)]
struct Write {
    batch: Batch,
    leader: Option<Term>,
    span: Span,
    reply: oneshot::Sender<Result<u64, RequestError>>,
}

/// A place in the queue. Dropping it withdraws the write, unless that has been sent.
struct Place<'a> {
    queue: &'a WriteQueue,
    ticket: u64,
}

impl RawNode {
    /// Commits a batch, if this node is still the `leader` that it requires. Returns the new revision.
    pub(crate) async fn write_store(
        &self,
        mut batch: Batch,
        leader: Option<Term>,
    ) -> Result<u64, RequestError> {
        batch.check()?;
        batch.term = leader.map(|term| term.number);
        let (reply, result) = oneshot::channel();
        let write = Write {
            batch,
            leader,
            span: Span::current(),
            reply,
        };

        // A write that can never succeed must not wait for a leader, and then advise the caller to try again.
        if let Err(error) = self.check_write(&*self.require_active()?, &write)
            && error.kind != RequestErrorKind::Unavailable
        {
            return Err(error);
        }

        let place = self.inner.store_writes.push(write);
        tokio::select! {
            biased;
            Ok(result) = result => return result,
            () = self.inner.lifecycle.reached(Stage::Stopped) => {}
        }

        match place.withdraw() {
            Some(_) => Err(closed()),
            None => Err(outcome_unknown("the node has stopped")),
        }
    }

    /// Sends the queued writes for as long as the node runs.
    pub(super) async fn send_writes(self) {
        let queue = &self.inner.store_writes;
        let mut sequence = Sequence {
            run: u64::from_be_bytes(clock::random()),
            number: 0,
        };

        loop {
            while queue.writes.lock().is_empty() {
                queue.added.notified().await;
            }

            // Without a leader all writes fail together, or each would wait for the timeouts of those before it.
            sequence.number += 1;
            if let Err(error) = self.send_next_writes(sequence).await {
                let writes = std::mem::take(&mut *queue.writes.lock());
                fail(writes.into_values(), &error);
            }
        }
    }

    /// Sends the writes at the front of the queue. An error is meant for those that are still queued.
    async fn send_next_writes(&self, sequence: Sequence) -> Result<(), RequestError> {
        // Writes that need a manager wait for a promotion, but only while they hold up no other write.
        let permitted_write = async {
            while !self.has_permitted_write() {
                self.inner.store_writes.added.notified().await;
            }
        };
        tokio::select! {
            biased;
            () = self.wait_for_role(NodeRole::Manager) => {}
            () = permitted_write => {}
        }

        let connected = self.in_current_role(|node| async move {
            if node.manager.is_none() {
                node.worker.store().session().await?;
            }
            Ok(node)
        });
        let node = connected.await?;

        let started = clock::instant();
        let mut writes = self.take_writes(&node);
        let mut sent = send(&node, sequence, &writes).await;

        // The end of a leadership concerns only the writes that require it.
        if let Err(error) = &sent
            && error.kind == RequestErrorKind::NotManager
        {
            fail(writes.extract_if(.., |write| write.leader.is_some()), error);
            sent = send(&node, sequence, &writes).await;
        }

        match sent {
            Ok(results) => {
                for (write, result) in writes.into_iter().zip(results) {
                    let _ = write.reply.send(result); // the caller may have given up
                }
            }
            Err(error) => {
                fail(writes, &error);
                if started.elapsed() >= LEADER_TIMEOUT {
                    return Err(unavailable(
                        "no leader has answered an earlier write; try again",
                    ));
                }
            }
        }
        Ok(())
    }

    fn has_permitted_write(&self) -> bool {
        self.active().is_some_and(|node| {
            let writes = self.inner.store_writes.writes.lock();
            writes
                .values()
                .any(|write| self.check_write(&node, write).is_ok())
        })
    }

    /// Takes the writes for one request, and fails those among them that the node may not make.
    fn take_writes(&self, node: &ActiveNode) -> Vec<Write> {
        // The leader paces a worker's writes, and answers none of its other requests meanwhile.
        let limit = if node.manager.is_some() {
            MAX_WRITES_PER_ENTRY
        } else {
            1
        };
        let mut queue = self.inner.store_writes.writes.lock();
        let mut taken = Vec::new();
        let mut room = MAX_BATCH_SIZE;

        while taken.len() < limit
            && let Some(next) = queue.first_entry()
            && let Some(room_left) = room.checked_sub(next.get().batch.size())
        {
            let write = next.remove();
            if let Err(error) = self.check_write(node, &write) {
                fail([write], &error);
                continue;
            }

            room = room_left;
            taken.push(write);
        }
        taken
    }

    fn check_write(&self, node: &ActiveNode, write: &Write) -> Result<(), RequestError> {
        let manager = node.manager.as_ref();
        if write.leader.is_some()
            && write.leader != manager.and_then(|manager| manager.leading_term())
        {
            return Err(Term::ended());
        }
        if manager.is_some() {
            return Ok(());
        }

        write
            .batch
            .check_for_worker(node.node_id)
            .map_err(|denied| self.unless_being_promoted(denied))
    }
}

impl WriteQueue {
    fn push(&self, write: Write) -> Place<'_> {
        let ticket = self.next_ticket.fetch_add(1, Ordering::Relaxed);
        self.writes.lock().insert(ticket, write);
        self.added.notify_one();
        Place {
            queue: self,
            ticket,
        }
    }
}

impl Place<'_> {
    fn withdraw(&self) -> Option<Write> {
        self.queue.writes.lock().remove(&self.ticket)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.withdraw();
    }
}

/// Returns the result of each write. It logs in the span of the first one.
async fn send(
    node: &ActiveNode,
    sequence: Sequence,
    writes: &[Write],
) -> Result<Vec<Result<u64, RequestError>>, RequestError> {
    let Some(first) = writes.first() else {
        return Ok(Vec::new());
    };
    let span = first.span.clone();

    if let Some(manager) = &node.manager {
        let batches = writes.iter().map(|write| write.batch.clone()).collect();
        return manager
            .write_store(sequence, batches)
            .instrument(span)
            .await;
    }

    debug_assert_eq!(writes.len(), 1, "a worker sends one write at a time");
    let written = node.worker.store().write(sequence, first.batch.clone());
    let revision = written.instrument(span).await?;
    Ok(vec![Ok(revision)])
}

fn fail(writes: impl IntoIterator<Item = Write>, error: &RequestError) {
    for write in writes {
        let _ = write.reply.send(Err(error.clone())); // the caller may have given up
    }
}

/// Keeps the time to apply one entry short.
const MAX_WRITES_PER_ENTRY: usize = 256;
