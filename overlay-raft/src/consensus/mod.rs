//! The Raft state machine. It wraps TiKV's `raft` crate, referred to here as the *engine*, and adds
//! proposal forwarding, fast failover, relaying and tolerance for slow disks.

mod early_election;
mod engine_overrides;
mod forward;
mod hand_over;
mod health;
mod late_votes;
mod peers;
mod propose;
mod ready;
mod receive;
mod relay;
mod slow_links;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft::eraftpb::Message;
use raft::{RawNode, SnapshotStatus, StateRole};

use self::early_election::{EarlyElection, LeaderContact};
use self::forward::{Inbox, Outbox, Requester};
use self::hand_over::Transfer;
pub use self::health::Health;
use self::health::Waits;
use self::late_votes::Candidacy;
use self::peers::Peer;
use self::propose::Proposer;
use crate::election_timer::{ElectionTimer, mix};
use crate::engine_storage::EngineStorage;
use crate::log::{HardState, MAX_SNAPSHOT_LEN, MemberChange, Members, PersistentState, Snapshot};
use crate::output::{
    Action, Event, Input, Output, PersistId, ProposalId, Role, Stats, Status, Transmit,
};
use crate::read_index::{ReadQueue, RemoteReads};
use crate::wire::{Proposal, encode_join};
use crate::{Config, InputError, MemberId, ProposeError, ResumeError};

/// One member of a Raft cluster, as a state machine without I/O. The caller supplies the network,
/// disk and clock, and owns the replicated [`StateMachine`](crate::StateMachine).
///
/// ```text
///                         ┌───────────┐
///  Input::Message ──────▶ │           │ ── Transmit ─▶ other members
///  Input::Proposal ─────▶ │ Consensus │ ── Apply ────▶ StateMachine
///  handle_timeout ──────▶ │           │ ── Event ────▶ caller
///  Input::Persisted ────▶ │           │ ── Persist ──▶ LogStore
///                         └───────────┘
/// ```
///
/// ```
/// use std::time::Instant;
/// use bytes::Bytes;
/// use overlay_raft::{Action, Config, Consensus, Input, MemberId, Output, PersistentState, ProposalId};
///
/// let now = Instant::now();
/// let id = MemberId::new(1)?;
/// let state = PersistentState::bootstrap(id, b"10.0.0.1:2377".to_vec(), Bytes::new(), 7);
/// let mut member = Consensus::new(Config::new(id), state, now, 42)?;
/// let mut applied = Vec::new();
/// let mut proposed = false;
/// while let Some(output) = member.poll_output() {
///     match output {
///         Output::Action(Action::Persist(p)) => member.handle_input(now, Input::Persisted { id: p.id })?,
///         Output::Action(Action::Apply { command, .. }) => applied.push(command),
///         _ => {}
///     }
///     if member.is_leader() && !std::mem::replace(&mut proposed, true) {
///         let command = Bytes::from_static(b"x = 1");
///         member.handle_input(now, Input::Proposal { id: ProposalId(1), command })?;
///     }
/// }
/// assert_eq!(applied, ["x = 1"]); // a single member is a majority
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Consensus {
    pub(crate) config: Config,
    pub(crate) engine: RawNode<EngineStorage>,
    pub(crate) membership: Members,
    pub(crate) applied: u64,
    /// Total length of the commands that were applied since the last snapshot was requested.
    pub(crate) applied_bytes: usize,
    pub(crate) hard_state: HardState,
    /// Commit index of the last `Persist`.
    pub(crate) persisted_commit: u64,
    pub(crate) outputs: VecDeque<Output>,
    pub(crate) pending_writes: VecDeque<PendingWrite>,
    pub(crate) next_persist: u64,
    /// Proposals that are not in the log yet.
    pub(crate) queued_commands: Vec<(Proposer, Bytes)>,
    pub(crate) queued_changes: VecDeque<(Proposer, MemberChange)>,
    /// Proposals in the log, by index.
    pub(crate) pending_proposals: BTreeMap<u64, PendingProposal>,
    pub(crate) outbox: Outbox,
    pub(crate) inbox: Inbox,
    pub(crate) reads: ReadQueue,
    remote_reads: RemoteReads,
    /// The metadata of a snapshot that the caller is still serialising.
    pub(crate) pending_snapshot: Option<Snapshot>,
    /// No snapshot is taken before this index, because the last one was too large.
    pub(crate) min_snapshot_index: u64,
    /// Leader and term of the last [`Event::LeaderChanged`].
    pub(crate) reported_leader: (u64, u64),
    pub(crate) was_leader: bool,
    /// A leadership transfer that arrived during a write. We defer the election, because we could
    /// otherwise win on the strength of entries that a crash would then lose.
    pub(crate) delayed_election: Option<Message>,
    pub(crate) early_election: Option<EarlyElection>,
    leader_contact: LeaderContact,
    /// The write that makes the latest membership change durable.
    pub(crate) membership_write: PersistId,
    /// The latest write containing a new term or vote.
    pub(crate) vote_write: PersistId,
    pub(crate) waits: Waits,
    /// The last [`Input::StateMachineBacklog`].
    pub(crate) is_apply_backlog_full: bool,
    transfer: Option<Transfer>,
    candidacy: Option<Candidacy>,
    /// The tick at which we last started an election.
    last_campaign: u64,
    timer: ElectionTimer,
    next_tick: Instant,
    pub(crate) ticks: u64,
    pub(crate) peers: BTreeMap<MemberId, Peer>,
    /// The tick at which each unacknowledged snapshot was sent, by receiver.
    snapshots_sent: BTreeMap<MemberId, u64>,
    /// Set to [`Role::Removed`] or [`Role::LogLost`] once this member has stopped participating.
    pub(crate) final_role: Option<Role>,
    pub(crate) stats: Stats,
}

/// A `Persist` that is not on disk yet.
#[derive(Debug)]
pub(crate) struct PendingWrite {
    pub(crate) id: PersistId,
    /// The number of the engine's `Ready`; `None` for writes that the engine did not request.
    pub(crate) ready: Option<u64>,
    /// The memory used by the write's entries, in bytes.
    pub(crate) len: usize,
    /// Messages to send once the write is durable.
    pub(crate) messages: Vec<Message>,
    /// A snapshot from the leader, to apply once the write is durable.
    pub(crate) restore: Option<Snapshot>,
}

/// A local proposal that has been appended but not yet committed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingProposal {
    /// The term in which it was appended, which reveals whether another leader has overwritten it.
    pub(crate) term: u64,
    pub(crate) id: ProposalId,
}

impl fmt::Debug for Consensus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consensus")
            .field("status", &self.status())
            .finish_non_exhaustive()
    }
}

impl Consensus {
    /// Starts a member from its persistent state. Pass [`PersistentState::bootstrap`] to found a
    /// cluster, [`PersistentState::empty`] for a member that will join one, or the contents of
    /// the [`LogStore`](crate::LogStore) after a restart.
    ///
    /// The first outputs restore the state machine. A cluster's only voter campaigns immediately.
    /// `seed` must be different on every start, because proposal and read ids are derived from it.
    ///
    /// # Errors
    ///
    /// The state is inconsistent or belongs to another member or cluster, or the configuration is invalid.
    pub fn new(
        config: Config,
        state: PersistentState,
        now: Instant,
        seed: u64,
    ) -> Result<Self, ResumeError> {
        state.check_owner(config.id, config.cluster)?;
        let hard_state = state.hard_state;
        let snapshot = state.snapshot.clone();
        let applied = snapshot.as_ref().map_or(0, |snapshot| snapshot.index);

        let engine_config = config.to_engine(applied)?;
        let storage = EngineStorage::new(state)?;
        let engine =
            RawNode::new(&engine_config, storage, &engine_logger(config.id)).map_err(|error| {
                ResumeError::Config {
                    reason: error.to_string(),
                }
            })?;

        let mut consensus = Self {
            timer: ElectionTimer::new(seed, config.election_ticks),
            next_tick: now + config.tick,
            reads: ReadQueue::new(config.id.get(), seed),
            remote_reads: RemoteReads::default(),
            outbox: Outbox::new(mix(seed ^ mix(config.id.get()))),
            inbox: Inbox::default(),
            membership: Members {
                cluster: config.cluster.unwrap_or(0),
                ..Members::default()
            },
            config,
            engine,
            applied,
            applied_bytes: 0,
            hard_state,
            persisted_commit: hard_state.commit,
            outputs: VecDeque::new(),
            pending_writes: VecDeque::new(),
            next_persist: 1,
            membership_write: PersistId(0),
            vote_write: PersistId(0),
            waits: Waits::default(),
            is_apply_backlog_full: false,
            transfer: None,
            candidacy: None,
            last_campaign: 0,
            queued_commands: Vec::new(),
            queued_changes: VecDeque::new(),
            pending_proposals: BTreeMap::new(),
            pending_snapshot: None,
            min_snapshot_index: 0,
            reported_leader: (0, 0),
            was_leader: false,
            delayed_election: None,
            early_election: None,
            leader_contact: LeaderContact::default(),
            ticks: 0,
            peers: BTreeMap::new(),
            snapshots_sent: BTreeMap::new(),
            final_role: None,
            stats: Stats::default(),
        };

        if let Some(snapshot) = snapshot {
            consensus.membership = snapshot.membership.clone();
            consensus
                .outputs
                .push_back(Output::Action(Action::Restore(snapshot)));
        }
        consensus.stop_if_removed();

        // Apply committed entries before counting voters, since they may change the membership.
        consensus.process_ready();
        let is_only_voter = consensus.membership.voters().eq([consensus.config.id]);
        if is_only_voter && consensus.final_role.is_none() {
            consensus.stats.elections += 1;
            let _ = consensus.engine.campaign(); // the election timeout tries again
        }

        Ok(consensus)
    }

    /// Handles an input.
    ///
    /// # Errors
    ///
    /// Fails if a message is rejected. The rejection is counted in [`stats`](Self::stats).
    pub fn handle_input(&mut self, _now: Instant, input: Input) -> Result<(), InputError> {
        if let Some(role) = self.final_role {
            return self.handle_input_after_stop(role, input);
        }

        match input {
            Input::Message(bytes) => return self.handle_message(bytes, false),
            Input::FormerMemberMessage(bytes) => return self.handle_message(bytes, true),
            Input::PartialMessage(start) => self.handle_partial_message(start),
            Input::Proposal { id, command } => {
                self.queue_proposal(Proposer::Local(id), Proposal::Command(command))
            }
            Input::ChangeMembers { id, change } => {
                self.queue_proposal(Proposer::Local(id), Proposal::Change(change))
            }
            Input::Forward { id, command } => {
                self.forward(Requester::Caller(id), Proposal::Command(command))
            }
            Input::ForwardChange { id, change } => {
                self.forward(Requester::Caller(id), Proposal::Change(change))
            }
            Input::Join {
                context,
                peer,
                peer_context,
            } => self.outputs.push_back(Output::Transmit(Transmit {
                to: peer,
                context: peer_context,
                message: encode_join(self.header(peer), &context),
                is_snapshot: false,
            })),
            Input::Read { id } => self.reads.push(id, self.ticks),
            Input::TransferLeadership { to } => self.begin_transfer(to),
            Input::StateMachineChecked { is_stuck: true } => self.waits.apply += 1,
            Input::StateMachineChecked { is_stuck: false } => self.waits.apply = 0,
            Input::StateMachineBacklog { is_full } => self.is_apply_backlog_full = is_full,
            Input::Unreachable { member } => {
                self.engine.report_unreachable(member.get());
                if let Some(peer) = self.peers.get_mut(&member) {
                    peer.long_messages.append = None;
                }

                // The snapshot may have been the lost message, and the engine pauses replication until it learns the
                // outcome. One that is moving has its own connection, which may not be the one that failed.
                let is_moving = self.has_moved(member, self.stall_ticks());
                if !is_moving && self.snapshots_sent.remove(&member).is_some() {
                    self.engine
                        .report_snapshot(member.get(), SnapshotStatus::Failure);
                }
            }
            Input::Ended { member } => self.replace_leader(member, self.ticks + 1),
            Input::SetSnapshotInterval {
                snapshot_every,
                keep_entries,
            } => {
                self.config.snapshot_every = snapshot_every;
                self.config.keep_entries = keep_entries;
            }
            Input::Persisted { id } => self.handle_persisted(id),
            Input::SnapshotTaken { index, data } => self.handle_snapshot_taken(index, data),
        }
        Ok(())
    }

    /// Advances the heartbeat and election timers.
    ///
    /// Missed ticks are not made up. After a long pause, messages that arrived in the meantime can
    /// therefore be handled before the election timeout expires.
    pub fn handle_timeout(&mut self, now: Instant) {
        if now < self.next_tick || self.final_role.is_some() {
            return;
        }

        // Stay on the tick grid to avoid drift, unless we have fallen more than a whole tick behind.
        self.next_tick += self.config.tick;
        if self.next_tick <= now {
            self.next_tick = now + self.config.tick;
        }
        self.ticks += 1;

        self.count_waits();
        self.track_candidacy();

        self.suspect_silent_leader();
        if self.is_leader() || self.can_campaign() {
            let has_started_election =
                self.start_early_election() || self.timer.tick(&mut self.engine);
            if has_started_election {
                self.stats.elections += 1;
                self.last_campaign = self.ticks;
                #[cfg(feature = "tracing")]
                crate::trace::election_started(self.config.id, self.engine.raft.term);
            }
        } else if self.pending_writes.is_empty() {
            // We skipped the tick but must still let the leader's lease run out, or we would keep
            // refusing to vote for anyone else.
            engine_overrides::advance_election_timer(&mut self.engine.raft);
        }

        self.hand_over_if_due();
        self.forward_own_context();
        self.repeat_forwards();
        self.resend_snapshots();
        self.report_stalled_members();

        let has_leader = self.engine.raft.leader_id != raft::INVALID_ID;
        let read_timeout = u64::from(self.config.election_ticks) * 5 + self.slow_disk_ticks();
        let read_timeout = self.request_timeout(read_timeout);
        for id in self.reads.tick(self.ticks, has_leader, read_timeout) {
            self.fail_proposal(id, ProposeError::Timeout);
        }

        self.persist_commit_if_due();
    }

    /// Persists the commit index, so that after a restart the member can apply committed entries
    /// without waiting for a leader. This happens periodically, but call it before a clean shutdown
    /// too.
    pub fn persist_commit(&mut self) {
        if self.persisted_commit < self.hard_state.commit {
            self.persist_hard_state();
        }
    }

    /// Returns the next output. Call this until it returns `None`.
    pub fn poll_output(&mut self) -> Option<Output> {
        if self.outputs.is_empty() {
            self.process_ready();
        }
        self.outputs.pop_front()
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) should next be called, or `None` if
    /// this member has stopped participating.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.final_role.is_none().then_some(self.next_tick)
    }

    /// Whether this member is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.engine.raft.state == StateRole::Leader && self.final_role.is_none()
    }

    /// Whether any [`Persist`](crate::Persist) is still outstanding.
    #[must_use]
    pub fn is_persisting(&self) -> bool {
        !self.pending_writes.is_empty()
    }

    /// Returns this member's view of the cluster.
    #[must_use]
    pub fn status(&self) -> Status {
        let leader = match self.final_role {
            Some(_) => None,
            None => MemberId::from_engine(self.engine.raft.leader_id),
        };
        let members = &self.membership.members;
        let stalled = self
            .peers
            .iter()
            .filter(|(_, peer)| self.is_leader() && peer.is_stalled);
        let (commit, commit_term) = self.engine.raft.raft_log.commit_info();

        Status {
            id: self.config.id,
            cluster: Some(self.membership.cluster).filter(|cluster| *cluster != 0),
            term: self.engine.raft.term,
            role: self.role(),
            leader,
            applied: self.applied,
            commit,
            commit_term,
            members: members.clone(),
            voters: self.membership.voters().collect(),
            reachable: members
                .keys()
                .map(|id| (*id, self.is_reachable(*id)))
                .collect(),
            stalled: stalled.map(|(id, _)| *id).collect(),
        }
    }

    /// The index of the last applied entry, as in the [`status`](Self::status).
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// The index of the latest snapshot, or 0.
    #[must_use]
    pub fn snapshot_index(&self) -> u64 {
        self.engine
            .store()
            .snapshot()
            .map_or(0, |snapshot| snapshot.index)
    }

    /// Builds a snapshot at the applied index. `data` must be the serialised state at that index.
    #[must_use]
    pub fn snapshot(&self, data: Bytes) -> Snapshot {
        Snapshot {
            index: self.applied,
            term: self.term_of(self.applied).unwrap_or_default(),
            membership: self.membership.clone(),
            data,
        }
    }

    /// The term of an entry; `None` if the log does not contain the entry.
    #[must_use]
    pub fn term_of(&self, index: u64) -> Option<u64> {
        self.engine
            .raft
            .raft_log
            .term(index)
            .ok()
            .filter(|term| *term > 0)
    }

    /// The minimum election timeout.
    #[must_use]
    pub fn election_timeout(&self) -> Duration {
        self.config.tick * self.config.election_ticks
    }

    /// Returns the cumulative counters.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.stats
    }

    /// Whether this write is still outstanding.
    pub(crate) fn is_pending(&self, write: PersistId) -> bool {
        // Writes complete in order, so everything from the oldest pending one onwards is still outstanding.
        self.pending_writes
            .front()
            .is_some_and(|oldest| oldest.id <= write)
    }

    pub(crate) fn report(&mut self, event: Event) {
        #[cfg(feature = "tracing")]
        crate::trace::event(self.config.id, &event);
        self.outputs.push_back(Output::Event(event));
    }

    pub(crate) fn fail_proposal(&mut self, id: ProposalId, error: ProposeError) {
        self.report(Event::ProposalFailed { id, error });
    }

    pub(crate) fn stop_if_removed(&mut self) {
        if self.membership.removed.contains(&self.config.id) {
            self.stop_as_removed();
        }
    }

    pub(crate) fn stop_as_removed(&mut self) {
        if self.final_role.is_none() {
            self.final_role = Some(Role::Removed);
            self.end_forwards();
            self.report(Event::Removed);
        }
    }

    pub(crate) fn stop_without_log(&mut self) {
        self.final_role = Some(Role::LogLost);
        self.report(Event::LogLost);
    }

    fn role(&self) -> Role {
        if let Some(role) = self.final_role {
            return role;
        }

        match self.engine.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Follower if self.engine.raft.promotable() => Role::Follower,
            StateRole::Follower => Role::Learner,
        }
    }

    fn handle_input_after_stop(&mut self, role: Role, input: Input) -> Result<(), InputError> {
        match input {
            // Writes that were already under way still complete.
            Input::Persisted { id } => self.handle_persisted(id),
            Input::Proposal { id, .. }
            | Input::ChangeMembers { id, .. }
            | Input::Forward { id, .. }
            | Input::ForwardChange { id, .. }
            | Input::Read { id } => {
                self.fail_proposal(id, ProposeError::NotLeader { leader: None });
            }
            Input::Message(_) | Input::FormerMemberMessage(_) if role == Role::LogLost => {
                return Err(InputError::LogLost);
            }
            Input::Message(bytes) => {
                self.refuse_vote(bytes);
                return Err(InputError::Removed);
            }
            Input::FormerMemberMessage(_) => return Err(InputError::Removed),
            Input::TransferLeadership { .. }
            | Input::PartialMessage(_)
            | Input::Unreachable { .. }
            | Input::Ended { .. }
            | Input::Join { .. }
            | Input::StateMachineChecked { .. }
            | Input::StateMachineBacklog { .. }
            | Input::SetSnapshotInterval { .. }
            | Input::SnapshotTaken { .. } => {}
        }
        Ok(())
    }

    fn handle_persisted(&mut self, id: PersistId) {
        if self.is_pending(id) {
            self.record_write();
        }

        // Writes reach the disk in order, so this one also confirms all earlier ones.
        while let Some(oldest) = self.pending_writes.front()
            && oldest.id <= id
            && let Some(write) = self.pending_writes.pop_front()
        {
            self.finish_write(write);
        }

        self.start_delayed_election();
    }

    fn handle_snapshot_taken(&mut self, index: u64, data: Bytes) {
        let Some(mut snapshot) = self
            .pending_snapshot
            .take_if(|snapshot| snapshot.index == index)
        else {
            return;
        };

        // A snapshot this large could not be sent to a follower, so keep the log instead, and wait
        // a full interval before serialising the state again.
        if data.len() > MAX_SNAPSHOT_LEN {
            self.min_snapshot_index = index.saturating_add(self.config.snapshot_every.max(1));
            self.stats.snapshots_too_large += 1;
            self.report(Event::SnapshotTooLarge { len: data.len() });
            return;
        }

        if index <= self.snapshot_index() {
            return; // superseded by a newer snapshot from the leader
        }

        snapshot.data = data;
        self.stats.snapshots_taken += 1;
        self.compact(snapshot);
    }

    /// Reports unacknowledged snapshots as failed so that the engine resends them. It has no
    /// timeout of its own for this.
    fn resend_snapshots(&mut self) {
        let receivers: BTreeSet<MemberId> = self
            .engine
            .raft
            .prs()
            .iter()
            .filter(|(_, progress)| progress.state == raft::ProgressState::Snapshot)
            .filter_map(|(id, _)| MemberId::from_engine(*id))
            .collect();
        self.snapshots_sent.retain(|id, _| receivers.contains(id));

        let latest = self.engine.store().snapshot();
        let mebibytes = latest.map_or(0, |snapshot| snapshot.data.len() >> 20);
        let timeout = u64::from(self.config.snapshot_resend_ticks);

        for id in receivers {
            let sent = *self.snapshots_sent.entry(id).or_insert(self.ticks);
            let age = self.ticks - sent;

            // Without reports of its progress, only its size tells how long a snapshot may take.
            let is_lost = if self.has_moved(id, age + 1) {
                !self.has_moved(id, self.stall_ticks() + self.delays_of(id).disk)
            } else {
                age >= timeout * (1 + mebibytes as u64)
            };
            if is_lost {
                self.snapshots_sent.remove(&id);
                self.engine
                    .report_snapshot(id.get(), SnapshotStatus::Failure);
            }
        }
    }
}

#[cfg(feature = "tracing")]
fn engine_logger(member: MemberId) -> slog::Logger {
    slog::Logger::root(crate::trace::EngineRecords { member }, slog::o!())
}

#[cfg(not(feature = "tracing"))]
fn engine_logger(_member: MemberId) -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}
