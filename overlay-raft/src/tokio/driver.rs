use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ::tokio::sync::{mpsc, oneshot};
use ::tokio::time::timeout;
use bytes::Bytes;

use super::applier::{Applier, Job};
use super::disk_writer::DiskWriter;
use super::request::{Applied, FatalError, Reply, Request, Shared, lock};
use crate::output::{Action, Event, Input, Output, ProposalId, Status, Transmit};
use crate::{Consensus, Health, MemberId, ProposeError, Role, Snapshot, StateMachine, StoreError};

/// The task that connects the [`Consensus`] to the handles, the disk and the clock.
pub(super) struct Driver<S> {
    pub(super) consensus: Consensus,
    pub(super) shared: Arc<Shared<S>>,
    pub(super) requests: mpsc::UnboundedReceiver<Request>,
    pub(super) outgoing: mpsc::UnboundedSender<Transmit>,
    /// The most recently published status.
    pub(super) status: Status,
    pub(super) disk: DiskWriter,
    pub(super) applier: Applier,
    pub(super) waiting: WaitingCallers,
    pub(super) is_disk_full: bool,
}

/// Callers that wait for a result.
#[derive(Default)]
pub(super) struct WaitingCallers {
    last_id: u64,
    proposals: BTreeMap<ProposalId, Reply<Applied>>,
    reads: BTreeMap<ProposalId, Reply<u64>>,
    /// Confirmed reads, by the index that must be applied first.
    confirmed_reads: BTreeMap<u64, Vec<Reply<u64>>>,
    snapshots: Vec<Reply<Snapshot>>,
}

#[expect(clippy::disallowed_methods, reason = "the driver provides the time")]
impl<S: StateMachine> Driver<S> {
    pub(super) async fn run(mut self) {
        let stop_reply = match self.run_until_stopped().await {
            Ok(reply) => {
                // On a clean stop, flush pending writes. After a fatal error the log is left as it is.
                let _ = timeout(STOP_TIMEOUT, self.finish_writes()).await;
                reply
            }
            Err(error) => {
                let _ = self.shared.fatal_error.set(error);
                None
            }
        };

        self.publish_status();

        // Let the applier finish before checking for failure, because a queued job may still fail, and a queued status
        // would overwrite the final one.
        let _ = timeout(STOP_TIMEOUT, self.applier.close()).await;
        if self.shared.fatal_error.get().is_some() {
            self.publish_failure();
        }
        let _ = timeout(STOP_TIMEOUT, self.disk.close()).await;

        // Dropping the reply channels makes waiting callers fail with `ProposeError::Stopped`.
        drop(self.waiting);
        drop(self.requests);
        if let Some(reply) = stop_reply {
            let _ = reply.send(());
        }
    }

    /// Returns the reply channel of [`Request::Stop`], or `None` after the last handle was dropped.
    async fn run_until_stopped(&mut self) -> Result<Option<oneshot::Sender<()>>, FatalError> {
        loop {
            self.handle_outputs()?;

            ::tokio::select! {
                request = self.requests.recv() => {
                    let Some(first) = request else {
                        return Ok(None);
                    };
                    if let Some(reply) = self.handle_requests(first) {
                        return Ok(Some(reply));
                    }
                }
                Some(result) = self.disk.results.recv() => {
                    // A full disk is not fatal. The writer retries and reports again.
                    let is_full = matches!(result, Err(FatalError::Store(StoreError::Full)));
                    self.set_disk_full(is_full);
                    if !is_full {
                        self.input(Input::Persisted { id: result? });
                    }
                }
                result = self.applier.results.recv() => match result {
                    Some(result) => self.input(result?),
                    None => return Ok(None),
                },
                () = sleep_until(self.consensus.poll_timeout()) => {
                    let is_stuck = self.applier.check_is_stuck();
                    self.input(Input::StateMachineChecked { is_stuck });
                    self.consensus.handle_timeout(Instant::now());
                }
            }
        }
    }

    /// Publishes a final status without a leader, so that a failed member never appears to be
    /// leading.
    fn publish_failure(&self) {
        let mut status = self.consensus.status();
        status.leader = None;
        if matches!(status.role, Role::Leader | Role::Candidate) {
            status.role = Role::Follower;
        }
        self.applier.publish_directly(status);
    }

    fn set_disk_full(&mut self, is_full: bool) {
        if self.is_disk_full == is_full {
            return;
        }

        self.is_disk_full = is_full;
        #[cfg(feature = "tracing")]
        crate::trace::disk_full(self.consensus.status().id, is_full);
    }

    async fn finish_writes(&mut self) {
        self.consensus.persist_commit();
        while self.handle_outputs().is_ok() && self.consensus.is_persisting() {
            match self.disk.results.recv().await {
                Some(Ok(id)) => self.input(Input::Persisted { id }),
                Some(Err(_)) | None => return,
            }
        }
    }

    /// Handles a batch of queued requests. Returns the reply channel if it includes
    /// [`Request::Stop`].
    fn handle_requests(&mut self, first: Request) -> Option<oneshot::Sender<()>> {
        let mut request = first;
        for handled in 1.. {
            if let Request::Stop { reply } = request {
                return Some(reply);
            }
            self.handle_request(request);

            // Stop before dequeuing another request, which we would otherwise lose.
            if handled == MAX_REQUEST_BATCH {
                break;
            }
            request = self.requests.try_recv().ok()?;
        }
        None
    }

    fn handle_request(&mut self, request: Request) {
        match request {
            Request::Propose { command, reply } => {
                let id = self.waiting.next_id();
                self.waiting.proposals.insert(id, reply);
                self.input(Input::Forward { id, command });
            }
            Request::ProposeAsLeader { command, reply } => {
                let id = self.waiting.next_id();
                self.waiting.proposals.insert(id, reply);
                self.input(Input::Proposal { id, command });
            }
            Request::ChangeMembers { change, reply } => {
                let id = self.waiting.next_id();
                self.waiting.proposals.insert(id, reply);
                self.input(Input::ForwardChange { id, change });
            }
            Request::Read { reply } => {
                let id = self.waiting.next_id();
                self.waiting.reads.insert(id, reply);
                self.input(Input::Read { id });
            }
            Request::Snapshot { reply } => self.waiting.snapshots.push(reply),
            Request::TransferLeadership { to, reply } => {
                let _ = reply.send(self.transfer_leadership(to));
            }
            Request::Receive {
                message,
                is_from_former_member,
            } => {
                self.shared
                    .queued_bytes
                    .fetch_sub(message.len(), Ordering::Relaxed);
                if is_from_former_member {
                    self.input(Input::FormerMemberMessage(message));
                } else {
                    self.input(Input::Message(message));
                }
            }
            Request::Input(input) => self.input(input),
            Request::Stop { .. } => {} // handled by the caller
        }
    }

    /// Starts a transfer, and returns how long the caller should wait for it.
    fn transfer_leadership(&mut self, to: MemberId) -> Result<Duration, ProposeError> {
        let Status {
            leader,
            role,
            members,
            ..
        } = self.consensus.status();
        if role != Role::Leader && leader != Some(to) {
            return Err(ProposeError::NotLeader { leader });
        }
        if !members.contains_key(&to) {
            return Err(ProposeError::MemberNotFound { id: to });
        }

        self.input(Input::TransferLeadership { to });

        // Allow for a slow disk.
        let writes = self.consensus.health().write_time * 4;
        Ok(self.consensus.election_timeout() * 2 + writes)
    }

    fn handle_outputs(&mut self) -> Result<(), FatalError> {
        while let Some(output) = self.consensus.poll_output() {
            match output {
                Output::Transmit(transmit) => {
                    let _ = self.outgoing.send(transmit);
                }
                Output::Event(Event::LogLost) => return Err(FatalError::LogLost),
                Output::Event(event) => self.handle_event(event),
                Output::Action(action) => self.handle_action(action),
            }
        }

        // Every entry up to the applied index is now in the applier's queue, so a job queued behind
        // them serialises exactly the state that this metadata describes.
        for reply in std::mem::take(&mut self.waiting.snapshots) {
            let snapshot = self.consensus.snapshot(Bytes::new());
            self.applier.push(Job::CompleteSnapshot { snapshot, reply });
        }

        let is_full = self.applier.is_backlog_full();
        self.input(Input::StateMachineBacklog { is_full });

        self.publish_status();
        Ok(())
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::ProposalFailed { id, error } => self.waiting.fail(id, error),
            Event::ReadConfirmed { id, index } => {
                if let Some(reply) = self.waiting.reads.remove(&id) {
                    self.waiting
                        .confirmed_reads
                        .entry(index)
                        .or_default()
                        .push(reply);
                }
            }
            // Callers see these in the status and in the statistics.
            Event::LeaderChanged { .. }
            | Event::HandingOver { .. }
            | Event::Removed
            | Event::LogLost
            | Event::MemberStalled { .. }
            | Event::MemberRecovered { .. }
            | Event::SnapshotTooLarge { .. } => {}
        }
    }

    fn handle_action(&mut self, action: Action) {
        let job = match action {
            Action::Persist(persist) => return self.disk.write(persist),
            Action::Apply {
                index,
                command,
                proposal,
            } => Job::Apply {
                index,
                command,
                reply: self.waiting.take(proposal),
            },
            Action::UpdateMembers {
                index,
                members,
                proposal,
            } => Job::UpdateMembers {
                index,
                members,
                reply: self.waiting.take(proposal),
            },
            Action::Restore(snapshot) => Job::Restore(snapshot),
            Action::TakeSnapshot { index } => Job::TakeSnapshot { index },
        };
        self.applier.push(job);
    }

    /// Feeds an input to the state machine, ignoring errors because it already counts them.
    fn input(&mut self, input: Input) {
        let _ = self.consensus.handle_input(Instant::now(), input);
    }

    /// Publishes counters, status and read results in that order, so that a caller woken by one of
    /// them finds the earlier ones up to date.
    fn publish_status(&mut self) {
        let health = Health {
            is_disk_full: self.is_disk_full,
            ..self.consensus.health()
        };
        *lock(&self.shared.stats) = self.consensus.stats();
        *lock(&self.shared.health) = health;

        let status = self.consensus.status();
        if status != self.status {
            self.status = status.clone();

            // A stuck applier would never get to the job below, which would hide leader changes.
            if health.apply_wait >= self.consensus.election_timeout() {
                self.applier.publish_directly(status.clone());
            }
            self.applier.push(Job::Publish(status));
        }

        // Reads go through the applier's queue too, so that they return only after the state
        // machine has actually applied their index.
        for (index, reply) in self.waiting.take_reads(self.status.applied) {
            self.applier.push(Job::ConfirmRead { index, reply });
        }
    }
}

impl WaitingCallers {
    fn next_id(&mut self) -> ProposalId {
        self.last_id += 1;
        ProposalId(self.last_id)
    }

    fn take(&mut self, proposal: Option<ProposalId>) -> Option<Reply<Applied>> {
        proposal.and_then(|id| self.proposals.remove(&id))
    }

    /// Removes the confirmed reads whose index has been applied.
    fn take_reads(&mut self, applied: u64) -> impl Iterator<Item = (u64, Reply<u64>)> + use<> {
        // `split_off` returns the keys from its argument onwards, which are the reads that must keep waiting.
        let later = self.confirmed_reads.split_off(&(applied + 1));
        let ready = std::mem::replace(&mut self.confirmed_reads, later);
        ready
            .into_iter()
            .flat_map(|(index, replies)| replies.into_iter().map(move |reply| (index, reply)))
    }

    fn fail(&mut self, id: ProposalId, error: ProposeError) {
        if let Some(reply) = self.proposals.remove(&id) {
            let _ = reply.send(Err(error));
        } else if let Some(reply) = self.reads.remove(&id) {
            let _ = reply.send(Err(error));
        }
    }
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => ::tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}

/// The most requests handled before flushing outputs. A batch shares its messages and disk writes.
const MAX_REQUEST_BATCH: usize = 1024;
/// How long each shutdown step waits for a hung disk or state machine.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
