use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ::tokio::sync::{mpsc, oneshot, watch};
use ::tokio::time::{Instant, timeout};
use bytes::Bytes;

use super::request::{Applied, FatalError, Reply, Request, Shared, lock};
use crate::output::{Input, Role, Stats, Status};
use crate::wire::MessageStart;
use crate::{
    Health, MAX_COMMAND_LEN, MAX_CONTEXT_LEN, MemberChange, MemberId, ProposeError, Snapshot,
    StateMachine,
};

/// A cloneable handle to a running member.
///
/// Call [`shutdown`](Self::shutdown) to stop the member. It also stops when the last handle is
/// dropped, but a running transport holds one.
///
/// ```
/// use overlay_raft::{MemberId, ProposeError, StateMachine, tokio::Raft};
///
/// /// Adds a member, and waits until it has a vote.
/// async fn add<S: StateMachine>(raft: &Raft<S>, id: MemberId, addr: &str) -> Result<(), ProposeError> {
///     raft.add_member(id, addr.into()).await?;
///     let _ = raft.status().wait_for(|status| status.voters.contains(&id)).await;
///     Ok(())
/// }
/// ```
pub struct Raft<S> {
    pub(super) requests: mpsc::UnboundedSender<Request>,
    pub(super) shared: Arc<Shared<S>>,
    pub(super) status: watch::Receiver<Status>,
    pub(super) applied: watch::Receiver<u64>,
    pub(super) proposal_timeout: Duration,
    pub(super) election_timeout: Duration,
}

impl<S: StateMachine> Raft<S> {
    /// Commits a command and waits until the local state machine has applied it.
    ///
    /// This works on any member. The command is forwarded to the leader and retried across message
    /// loss and elections, but is never applied twice. Concurrent proposals share messages and disk
    /// writes.
    ///
    /// # Errors
    ///
    /// See [`ProposeError`]. After `LeadershipLost`, `Stopped`, `Hanging` and `Timeout` the command
    /// may still be committed.
    pub async fn propose(&self, command: Vec<u8>) -> Result<Applied, ProposeError> {
        check_len(command.len(), MAX_COMMAND_LEN)?;
        let command = command.into();
        self.request(|reply| Request::Propose { command, reply })
            .await
    }

    /// Like [`propose`](Self::propose), but never forwards. Use this for decisions that are only
    /// valid while this member is the leader.
    ///
    /// # Errors
    ///
    /// As for [`propose`](Self::propose), except that `NotLeader` and `Busy` are returned without
    /// retrying.
    pub async fn propose_as_leader(&self, command: Vec<u8>) -> Result<Applied, ProposeError> {
        check_len(command.len(), MAX_COMMAND_LEN)?;
        let command = command.into();
        self.request(|reply| Request::ProposeAsLeader { command, reply })
            .await
    }

    /// Joins a cluster through any of its members, after starting with
    /// [`Start::Join`](super::Start::Join). `context` is this member's own. A member that has already
    /// received a cluster's state stays in that cluster, whatever `peer` is.
    ///
    /// The request is retried while `peer` is down or has no leader. Once a leader has made
    /// contact, this waits without a timeout until the member has caught up and become a voter.
    ///
    /// # Errors
    ///
    /// Fails if the context is too large, or if this member stops or is removed. `JoinUnanswered`
    /// means that no leader made contact within
    /// [`Config::proposal_timeout`](crate::Config::proposal_timeout). You can then join again, also
    /// with a corrected context or after a restart.
    #[expect(clippy::disallowed_methods, reason = "the closure takes no lock")]
    pub async fn join(
        &self,
        context: Vec<u8>,
        peer: MemberId,
        peer_context: Vec<u8>,
    ) -> Result<(), ProposeError> {
        check_len(context.len(), MAX_CONTEXT_LEN)?;
        let mut status = self.status.clone();

        // The request may be lost, so repeat it until a leader makes contact. `has_changed` only fails once the member
        // has stopped.
        let ask = async {
            while !is_answered(&status.borrow()) && status.has_changed().is_ok() {
                self.send_input(Input::Join {
                    context: context.clone().into(),
                    peer,
                    peer_context: peer_context.clone().into(),
                });
                let contact = status.wait_for(is_answered);
                let _ = timeout(self.election_timeout / 4, contact).await;
            }
        };
        timeout(self.proposal_timeout, ask)
            .await
            .map_err(|_| ProposeError::JoinUnanswered)?;

        // Catching up can take arbitrarily long, so this wait has no timeout.
        let status = status
            .wait_for(|status| status.voters.contains(&status.id) || status.role == Role::Removed)
            .await
            .map_err(|_| ProposeError::Stopped)?;
        if status.role == Role::Removed {
            return Err(ProposeError::MemberRemoved { id: status.id });
        }
        Ok(())
    }

    /// Queues a message from another member. Invalid messages are counted and ignored, and messages
    /// are dropped while more than 128 MiB are queued.
    pub fn receive(&self, message: Bytes) {
        self.queue_message(message, false);
    }

    /// Returns a callback for one incoming message. A transport calls it with the bytes so far whenever
    /// more have arrived, so that neither member takes a slow link for silence.
    pub fn progress_reporter(&self) -> impl FnMut(&[u8]) {
        let mut last_report = None;
        move |partial| {
            // A message that arrives quickly is not reported at all.
            let since = last_report.get_or_insert_with(Instant::now);
            if since.elapsed() >= self.election_timeout / 20
                && let Some(header) = partial.get(..MessageStart::LEN)
            {
                *since = Instant::now();
                self.send_input(Input::PartialMessage(Bytes::copy_from_slice(header)));
            }
        }
    }

    /// Queues a message from a peer that the transport no longer authorises as a member. Its only
    /// effect is to notify the sender if it has been removed.
    pub fn receive_from_former_member(&self, message: Bytes) {
        self.queue_message(message, true);
    }

    /// Reports that a message could not be delivered, so that the leader throttles replication to
    /// `member` until it responds.
    pub fn report_unreachable(&self, member: MemberId) {
        self.send_input(Input::Unreachable { member });
    }

    /// Reports that a member's process has exited, as shown for example by a refused connection. If
    /// it was the leader, an election starts without waiting for the timeout.
    pub fn report_ended(&self, member: MemberId) {
        self.send_input(Input::Ended { member });
    }

    /// Replaces [`Config::snapshot_every`](crate::Config::snapshot_every) and
    /// [`Config::keep_entries`](crate::Config::keep_entries) of this member.
    pub fn set_snapshot_interval(&self, snapshot_every: u64, keep_entries: u64) {
        self.send_input(Input::SetSnapshotInterval {
            snapshot_every,
            keep_entries,
        });
    }

    /// Adds a member or updates its context, and returns the log index of the change. This works on
    /// any member. A member with a [`Config::context`](crate::Config::context) restores that one, so to change it, restart
    /// the member with another.
    ///
    /// The new member starts as a non-voting learner and is promoted once it has caught up. Wait
    /// for it to appear in [`Status::voters`] before stopping another member.
    ///
    /// # Errors
    ///
    /// See [`ProposeError`]. The id of a removed member cannot be used again.
    pub async fn add_member(&self, id: MemberId, context: Vec<u8>) -> Result<u64, ProposeError> {
        check_len(context.len(), MAX_CONTEXT_LEN)?;
        self.change_members(MemberChange::Add { id, context }).await
    }

    /// Removes a member and returns the log index of the change. This works on any member.
    ///
    /// Removing the leader forces an election. To avoid that,
    /// [transfer leadership](Self::transfer_leadership) first.
    ///
    /// # Errors
    ///
    /// See [`ProposeError`]. The removal fails if the remaining reachable members would not be a
    /// majority.
    pub async fn remove_member(&self, id: MemberId) -> Result<u64, ProposeError> {
        self.change_members(MemberChange::Remove { id }).await
    }

    /// Transfers leadership to `to`, and waits until it has taken over. Call this on the leader.
    ///
    /// # Errors
    ///
    /// `NotLeader` if neither this member nor `to` leads, `MemberNotFound` if `to` is not a member, and `Stopped`.
    /// If `to` is down or has no vote yet, it gives up with `Timeout` after two election timeouts (longer on a slow disk).
    #[expect(clippy::disallowed_methods, reason = "the closure takes no lock")]
    pub async fn transfer_leadership(&self, to: MemberId) -> Result<(), ProposeError> {
        let (reply, limit) = oneshot::channel();
        let request = Request::TransferLeadership { to, reply };
        self.requests
            .send(request)
            .map_err(|_| ProposeError::Stopped)?;
        let limit = limit.await.unwrap_or(Err(ProposeError::Stopped))?;

        let mut status = self.status.clone();
        let leads = status.wait_for(|status| status.leader == Some(to));
        match timeout(limit, leads).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ProposeError::Stopped),
            Err(_) => Err(ProposeError::Timeout),
        }
    }

    /// Waits until this member has applied every command committed before the call, which makes a
    /// subsequent [`with`](Self::with) a linearizable read. This works on any member.
    ///
    /// # Errors
    ///
    /// There is no leader, or no majority is reachable.
    pub async fn read_barrier(&self) -> Result<u64, ProposeError> {
        self.request(|reply| Request::Read { reply }).await
    }

    /// Takes a snapshot of the current state as a backup; see
    /// [`SoleMember::restore`](crate::SoleMember::restore).
    ///
    /// # Errors
    ///
    /// This member has stopped.
    pub async fn snapshot(&self) -> Result<Snapshot, ProposeError> {
        self.request(|reply| Request::Snapshot { reply }).await
    }

    /// Returns a receiver that tracks this member's view of the cluster.
    ///
    /// By the time a proposal, membership change or read barrier succeeds on this member, the
    /// status reflects its log entry.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Reads the local state, which may be stale without a [`read_barrier`](Self::read_barrier).
    /// Keep `read` short, because no commands are applied while it runs.
    pub fn with<R>(&self, read: impl FnOnce(&S) -> R) -> R {
        read(&self.shared.state_machine())
    }

    /// Waits until this member has applied this index.
    ///
    /// # Errors
    ///
    /// This member has stopped before that.
    #[expect(clippy::disallowed_methods, reason = "the closure takes no lock")]
    pub async fn wait_applied(&self, index: u64) -> Result<(), ProposeError> {
        let mut applied = self.applied.clone();
        let reached = applied.wait_for(|applied| *applied >= index).await;
        reached.map(drop).map_err(|_| ProposeError::Stopped)
    }

    /// Stops the member, waiting for pending writes to finish and the log to close. Gives up on an
    /// unresponsive disk after 20 s.
    pub async fn shutdown(&self) {
        let (reply, stopped) = oneshot::channel();
        if self.requests.send(Request::Stop { reply }).is_ok() {
            let _ = stopped.await;
        }
    }

    /// The error that stopped this member, if any.
    #[must_use]
    pub fn fatal_error(&self) -> Option<FatalError> {
        self.shared.fatal_error.get().cloned()
    }

    /// Returns the cumulative counters.
    #[must_use]
    pub fn stats(&self) -> Stats {
        *lock(&self.shared.stats)
    }

    /// Reports whether this member is being held up by its disk or its state machine.
    #[must_use]
    pub fn health(&self) -> Health {
        *lock(&self.shared.health)
    }

    /// The number of messages that [`receive`](Self::receive) dropped because its queue was full.
    #[must_use]
    pub fn dropped_messages(&self) -> usize {
        self.shared.dropped_messages.load(Ordering::Relaxed)
    }

    /// Sends an input to the driver, or discards it if the member has stopped.
    fn send_input(&self, input: Input) {
        let _ = self.requests.send(Request::Input(input));
    }

    fn queue_message(&self, message: Bytes, is_from_former_member: bool) {
        let len = message.len();

        // Test the total from before this message, so that a snapshot larger than the limit still gets through.
        let queued_before = self.shared.queued_bytes.fetch_add(len, Ordering::Relaxed);
        if queued_before > MAX_QUEUED_BYTES {
            self.shared.queued_bytes.fetch_sub(len, Ordering::Relaxed);
            self.shared.dropped_messages.fetch_add(1, Ordering::Relaxed);
        } else {
            let _ = self.requests.send(Request::Receive {
                message,
                is_from_former_member,
            });
        }
    }

    async fn change_members(&self, change: MemberChange) -> Result<u64, ProposeError> {
        let applied = self
            .request(|reply| Request::ChangeMembers { change, reply })
            .await?;
        Ok(applied.index)
    }

    async fn request<T>(
        &self,
        request: impl FnOnce(Reply<T>) -> Request,
    ) -> Result<T, ProposeError> {
        let (reply, mut result) = oneshot::channel();
        self.requests
            .send(request(reply))
            .map_err(|_| ProposeError::Stopped)?;

        // Wake up once per election timeout to check whether this member is hung.
        let interval = self.election_timeout;
        let mut waited = Duration::ZERO;
        loop {
            let partial_messages = self.stats().partial_messages;
            if let Ok(result) = timeout(interval, &mut result).await {
                return result.unwrap_or(Err(ProposeError::Stopped));
            }
            waited += interval;

            // Most requests can complete without the local disk, so give them a chance even if it
            // is hung.
            let health = self.health();
            let hangs = health.disk_wait.max(health.apply_wait) >= interval * 10;
            if hangs && waited >= interval * 3 {
                return Err(ProposeError::Hanging);
            }

            let has_leader = self.status().borrow().leader.is_some();
            if has_leader && !hangs && self.stats().partial_messages != partial_messages {
                waited = Duration::ZERO;
            }

            // This is only a backstop. Let `Consensus` time out first, because it can tell whether
            // the proposal was ever sent.
            if waited.saturating_sub(health.write_time * 4 + interval) > self.proposal_timeout {
                return Err(ProposeError::Timeout);
            }
        }
    }
}

impl<S> Clone for Raft<S> {
    fn clone(&self) -> Self {
        Self {
            requests: self.requests.clone(),
            shared: Arc::clone(&self.shared),
            status: self.status.clone(),
            applied: self.applied.clone(),
            proposal_timeout: self.proposal_timeout,
            election_timeout: self.election_timeout,
        }
    }
}

impl<S> fmt::Debug for Raft<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Raft")
            .field("status", &*self.status.borrow())
            .finish_non_exhaustive()
    }
}

/// Whether a joining member can stop asking.
fn is_answered(status: &Status) -> bool {
    status.leader.is_some() || status.role == Role::Removed
}

fn check_len(len: usize, max: usize) -> Result<(), ProposeError> {
    if len > max {
        Err(ProposeError::TooLarge { len, max })
    } else {
        Ok(())
    }
}

/// Bounds the memory that peers can occupy when they send faster than the driver can keep up.
const MAX_QUEUED_BYTES: usize = 128 << 20;
