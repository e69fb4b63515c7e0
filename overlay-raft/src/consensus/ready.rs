//! Turns the engine's `Ready` batches into writes, messages and applied entries.

use raft::eraftpb::{self, ConfChange, ConfChangeType, EntryType, Message, MessageType};
use raft::{GetEntriesContext, INVALID_ID, Ready};

use super::{Consensus, PendingWrite};
use crate::convert::{decode_snapshot, entry_from_engine, hard_state_from_engine};
use crate::log::{Entry, HardState, MemberChange, Payload, Snapshot};
use crate::output::{Action, Event, Output, Persist, PersistId, ProposalId};
use crate::wire::{Header, encode, traffic_of};
use crate::{MemberId, ProposeError};

impl Consensus {
    /// Passes queued proposals and reads to the engine, and handles its results.
    pub(crate) fn process_ready(&mut self) {
        if self.final_role.is_some() {
            return;
        }

        // Handling one batch can unblock more work, such as the next membership change or the
        // proposals that waited for a leader, so repeat until the engine has nothing left.
        loop {
            self.update_leadership();
            self.send_forwards();
            self.append_queued_commands();
            self.append_queued_changes();
            self.promote_learner();
            self.request_reads();
            if !self.engine.has_ready() || self.final_role.is_some() {
                break;
            }
            let ready = self.engine.ready();
            self.handle_ready(ready);
        }

        self.update_leadership();
        self.request_snapshot_if_due();
    }

    /// Carries out whatever was waiting for a write to become durable.
    pub(crate) fn finish_write(&mut self, write: PendingWrite) {
        if self.final_role.is_some() {
            return;
        }

        if let Some(number) = write.ready {
            self.engine.on_persist_ready(number);
        }
        if let Some(snapshot) = write.restore {
            self.restore(snapshot);
        }
        self.transmit(write.messages);
    }

    pub(crate) fn persist_hard_state(&mut self) {
        self.persist_outside_engine(None, 0);
    }

    /// Stores a local snapshot and discards the entries it covers, keeping a tail for slow
    /// followers.
    pub(crate) fn compact(&mut self, snapshot: Snapshot) {
        debug_assert!(
            snapshot.index <= self.applied,
            "a snapshot covers entries that are not applied"
        );

        // The engine does not know about entries that `apply_before_write` applied, and still needs
        // them.
        let deletable = snapshot.index.min(self.engine.raft.raft_log.applied);
        let keep_after = deletable.saturating_sub(self.config.keep_entries);
        let mut first_index = self
            .engine
            .mut_store()
            .compact(snapshot.clone(), keep_after);

        // If that tail uses too much memory, drop it and let slow followers use the snapshot.
        if self.engine.store().bytes() > MAX_LOG_BYTES {
            first_index = self.engine.mut_store().compact(snapshot.clone(), deletable);
        }
        self.persist_outside_engine(Some(snapshot), first_index);

        if self.is_leader() {
            self.engine.raft.bcast_append(); // for members that wait for this snapshot
        }
    }

    /// Starts a write that the engine did not request. No messages depend on it.
    fn persist_outside_engine(&mut self, snapshot: Option<Snapshot>, first_index: u64) {
        let id = self.persist(snapshot, first_index, Vec::new());
        self.pending_writes.push_back(PendingWrite {
            id,
            ready: None,
            len: 0,
            messages: Vec::new(),
            restore: None,
        });
    }

    fn request_reads(&mut self) {
        let engine = &self.engine.raft;
        // A new leader knows the real commit index only after it has committed an entry of its
        // term.
        let can_read = if self.is_leader() {
            engine.commit_to_current_term()
        } else {
            engine.leader_id != INVALID_ID
        };

        if can_read && self.reads.needs_request(self.ticks, &self.config) {
            let token = self.reads.request(self.ticks);
            self.engine.read_index(token);
        }
    }

    fn handle_ready(&mut self, mut ready: Ready) {
        let number = ready.number();

        // A leader may replicate in parallel with its own write. Other members must hold back any
        // message that vouches for data on disk until the write completes.
        self.transmit(ready.take_messages());
        let (at_once, messages) = ready
            .take_persisted_messages()
            .into_iter()
            .partition(|message| promises_nothing(message) && !self.is_backlog_full());
        self.transmit(at_once);

        for state in ready.take_read_states() {
            for id in self.reads.confirm(&state.request_ctx) {
                self.report(Event::ReadConfirmed {
                    id,
                    index: state.index,
                });
            }
        }

        // A new term or vote must be durable before we tell anyone about it. The commit index can
        // wait.
        let mut must_persist = false;
        if let Some(hard_state) = ready.hs() {
            let hard_state = hard_state_from_engine(self.config.id, hard_state);
            debug_assert!(
                may_follow(&self.hard_state, &hard_state),
                "{hard_state:?} revokes {:?}",
                self.hard_state
            );
            must_persist =
                hard_state.term != self.hard_state.term || hard_state.vote != self.hard_state.vote;
            self.hard_state = hard_state;
        }

        // A snapshot from the leader replaces the engine's log right away, but reaches the state
        // machine only in `finish_write`, once it is durable.
        let restore = match ready.snapshot() {
            snapshot if snapshot.is_empty() => None,
            snapshot => decode_snapshot(snapshot.data.clone()).ok(),
        };
        debug_assert_eq!(
            restore.is_none(),
            ready.snapshot().is_empty(),
            "snapshots are validated on arrival"
        );
        if let Some(snapshot) = &restore {
            self.engine.mut_store().replace(snapshot.clone());
        }

        let entries = ready.take_entries();
        self.engine.mut_store().append(&entries);
        let committed = ready.take_committed_entries();

        // From now on the engine reads these entries from the storage.
        self.engine.advance_append_async(ready);

        if must_persist {
            self.vote_write = PersistId(self.next_persist);
        }
        if must_persist || restore.is_some() || !entries.is_empty() {
            self.persist_ready(number, restore, &entries, messages);
        } else if let Some(last) = self.pending_writes.back_mut() {
            // There is nothing new to write, but the messages may depend on writes still in
            // progress.
            last.ready = Some(number);
            last.queue_messages(messages);
        } else {
            self.engine.on_persist_ready(number);
            self.transmit(messages);
        }

        self.apply(&committed);
        if let Some(last) = committed.last() {
            self.engine.advance_apply_to(last.index);
        }
        self.apply_before_write();
    }

    /// Starts the write for the `Ready` with this number. `messages` are sent once it is durable.
    fn persist_ready(
        &mut self,
        number: u64,
        restore: Option<Snapshot>,
        entries: &[eraftpb::Entry],
        messages: Vec<Message>,
    ) {
        let len = entries
            .iter()
            .map(|entry| entry.data.len() + size_of::<Entry>())
            .sum();
        let converted: Vec<Entry> = entries
            .iter()
            .filter_map(|entry| entry_from_engine(entry).ok())
            .collect();
        debug_assert_eq!(
            converted.len(),
            entries.len(),
            "entries are validated on arrival"
        );

        // A snapshot from the leader replaces the entire stored log.
        let first_index = if restore.is_some() { u64::MAX } else { 0 };
        let id = self.persist(restore.clone(), first_index, converted);
        self.pending_writes.push_back(PendingWrite {
            id,
            ready: Some(number),
            len,
            messages,
            restore,
        });
    }

    /// Applies committed commands before they reach our own disk, which the engine will not do.
    /// They are already durable on a majority, so a slow local disk need not delay them.
    fn apply_before_write(&mut self) {
        let log = &self.engine.raft.raft_log;
        if self.applied < log.persisted || self.applied >= log.committed {
            return;
        }

        // The entries are unavailable while a received snapshot is still being written.
        let context = GetEntriesContext::empty(false);
        let Ok(mut entries) = log.slice(self.applied + 1, log.committed + 1, None, context) else {
            return;
        };

        // Stop at a membership change. If we acted on one before it was durable, a restart could
        // revert to an older quorum than the one we had used.
        let first_change = entries
            .iter()
            .position(|entry| entry.get_entry_type() != EntryType::EntryNormal);
        if let Some(change) = first_change {
            entries.truncate(change);
        }
        self.apply(&entries);
    }

    fn persist(
        &mut self,
        snapshot: Option<Snapshot>,
        first_index: u64,
        entries: Vec<Entry>,
    ) -> PersistId {
        let id = PersistId(self.next_persist);
        self.next_persist += 1;
        self.persisted_commit = self.hard_state.commit;

        let persist = Persist {
            id,
            hard_state: self.hard_state,
            snapshot,
            first_index,
            entries,
        };

        self.outputs
            .push_back(Output::Action(Action::Persist(persist)));
        id
    }

    fn restore(&mut self, snapshot: Snapshot) {
        debug_assert!(
            snapshot.index >= self.applied,
            "a snapshot undoes applied entries"
        );

        self.engine.advance_apply_to(snapshot.index);
        self.applied = snapshot.index;
        self.applied_bytes = 0;
        self.membership = snapshot.membership.clone();
        self.pending_snapshot = None;
        self.stats.snapshots_restored += 1;
        // The snapshot may cover our forwarded proposals, whose entries we will then never see.
        self.fail_sent_forwards();

        self.outputs
            .push_back(Output::Action(Action::Restore(snapshot)));
        self.stop_if_removed();
    }

    fn apply(&mut self, committed: &[eraftpb::Entry]) {
        for entry in committed {
            if entry.index <= self.applied {
                continue; // `apply_before_write` has already applied it
            }

            debug_assert_eq!(entry.index, self.applied + 1, "an entry is skipped");
            debug_assert!(
                entry.index <= self.engine.raft.raft_log.committed,
                "an uncommitted entry is applied"
            );

            let Ok(entry) = entry_from_engine(entry) else {
                debug_assert!(false, "entries are validated on arrival");
                continue;
            };
            self.applied = entry.index;
            let proposal = self
                .take_proposal(&entry)
                .or_else(|| self.take_forward(&entry));

            match entry.payload {
                Payload::Empty => {
                    if let Some(id) = proposal {
                        // The engine rejects a membership change by turning it into an empty entry.
                        self.fail_proposal(id, ProposeError::Busy);
                    }
                }
                Payload::Command(command) | Payload::Forwarded { command, .. } => {
                    self.applied_bytes += command.len();
                    let index = entry.index;
                    self.outputs.push_back(Output::Action(Action::Apply {
                        index,
                        command,
                        proposal,
                    }));
                }
                Payload::Change(change) => {
                    self.apply_change(change);
                    self.finish_change(entry.index, proposal);
                }
                Payload::Promotion(id) => {
                    if self.membership.learners.contains(&id)
                        && self.apply_to_engine(ConfChangeType::AddNode, id)
                    {
                        self.membership.learners.remove(&id);
                    }
                    self.finish_change(entry.index, proposal);
                }
            }
        }
    }

    /// Returns the local proposal that this entry completes, or fails the proposal if another
    /// leader has overwritten its index.
    fn take_proposal(&mut self, entry: &Entry) -> Option<ProposalId> {
        let proposal = self.pending_proposals.remove(&entry.index)?;
        if proposal.term != entry.term {
            self.fail_proposal(proposal.id, ProposeError::LeadershipLost);
            return None;
        }
        Some(proposal.id)
    }

    /// Applies a membership change. The outcome must depend only on the log, so that all members
    /// agree.
    fn apply_change(&mut self, change: MemberChange) {
        match change {
            // An id is never reused, so a late request to add a removed member has no effect.
            MemberChange::Add { id, .. } if self.membership.removed.contains(&id) => {}
            MemberChange::Add { id, context } => {
                // Adding an existing member only updates its context.
                let is_known = self.membership.members.contains_key(&id);
                if !is_known {
                    if !self.apply_to_engine(ConfChangeType::AddLearnerNode, id) {
                        return;
                    }
                    self.membership.learners.insert(id);
                }

                self.membership.members.insert(id, context);
                self.forget_context(id);
            }
            MemberChange::Remove { id } => {
                if self.apply_to_engine(ConfChangeType::RemoveNode, id) {
                    self.membership.members.remove(&id);
                    self.membership.learners.remove(&id);
                    self.membership.removed.insert(id);
                }
            }
        }
    }

    fn apply_to_engine(&mut self, change_type: ConfChangeType, id: MemberId) -> bool {
        let mut change = ConfChange::default();
        change.set_change_type(change_type);
        change.node_id = id.get();
        self.engine.apply_conf_change(&change).is_ok()
    }

    fn finish_change(&mut self, index: u64, proposal: Option<ProposalId>) {
        let members = self.membership.members.clone();
        self.outputs
            .push_back(Output::Action(Action::UpdateMembers {
                index,
                members,
                proposal,
            }));

        // Persist the commit index now, so that we restart with the new set of voters.
        self.membership_write = PersistId(self.next_persist);
        self.persist_hard_state();

        self.stop_if_removed();
    }

    pub(crate) fn transmit(&mut self, messages: Vec<Message>) {
        for message in messages {
            let Some(to) = MemberId::from_engine(message.to) else {
                continue;
            };

            let own_context = self.own_context_for(&message);
            let cluster = self.membership.cluster;
            if let Some(encoded) = encode(&message, cluster, own_context, self.delays())
                && self.admit_append(to, &message, encoded.len())
            {
                self.send(to, encoded, traffic_of(&message));
            }
        }
    }

    /// Our context, unless the message is a heartbeat for a member that has it in its log.
    fn own_context_for(&self, message: &Message) -> &[u8] {
        let in_log = self.membership.members.get(&self.config.id);
        let current = self.config.context.as_ref().or(in_log);

        // A heartbeat's commit index never exceeds what its receiver has acknowledged.
        let is_known = message.get_msg_type() == MessageType::MsgHeartbeat
            && message.commit >= self.applied
            && current == in_log;
        current.filter(|_| !is_known).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn header(&self, to: MemberId) -> Header {
        Header {
            to,
            from: self.config.id,
            cluster: self.membership.cluster,
        }
    }

    fn update_leadership(&mut self) {
        let is_leader = self.is_leader();
        let leader = self.engine.raft.leader_id;
        let term = self.engine.raft.term;
        let (_, reported_term) = self.reported_leader;

        // A different term means that we lost the leadership in between, even if we lead again now.
        if self.was_leader && (!is_leader || term != reported_term) {
            self.fail_pending_proposals();
        }
        if is_leader && !self.was_leader {
            self.reset_peers();
        }
        self.was_leader = is_leader;

        if (leader, term) != self.reported_leader {
            self.reported_leader = (leader, term);
            let leader = MemberId::from_engine(leader);
            self.report(Event::LeaderChanged { term, leader });
        }
    }

    fn request_snapshot_if_due(&mut self) {
        let index = self.applied;
        let new_entries = index.saturating_sub(self.snapshot_index());

        // A new member needs a snapshot whose members include it.
        let latest = self.engine.store().snapshot();
        let is_outdated = latest.is_some_and(|latest| latest.membership != self.membership);

        // Scale the thresholds with the snapshot size, so that the cost of snapshots stays
        // proportional to the write volume however large the state is.
        let snapshot_len = latest.map_or(0, |latest| latest.data.len());
        let has_many_entries = new_entries >= self.config.snapshot_every.max(1)
            && self.applied_bytes / EXPANSION_FACTOR >= snapshot_len;
        let has_many_bytes = self.applied_bytes >= snapshot_len.max(MAX_LOG_BYTES);
        let is_due = is_outdated || has_many_entries || has_many_bytes;

        let is_impossible = new_entries == 0
            || index < self.min_snapshot_index
            || self.pending_snapshot.is_some()
            || self.waits.disk >= self.hanging_ticks()
            || self.final_role.is_some();
        if !is_due || is_impossible {
            return;
        }
        let Some(term) = self.term_of(index) else {
            return;
        };

        let membership = self.membership.clone();
        self.applied_bytes = 0;
        self.pending_snapshot = Some(Snapshot {
            index,
            term,
            membership,
            data: bytes::Bytes::new(),
        });
        self.outputs
            .push_back(Output::Action(Action::TakeSnapshot { index }));
    }
}

impl PendingWrite {
    /// Holds messages until this write completes. That can take indefinitely long on a full disk,
    /// so the queue is deduplicated and bounded.
    fn queue_messages(&mut self, messages: Vec<Message>) {
        for message in messages {
            // Dropping messages is safe, because Raft retransmits.
            if self.messages.len() < MAX_WAITING_MESSAGES && !self.messages.contains(&message) {
                self.messages.push(message);
            }
        }
    }
}

/// Whether the term and the commit index do not go back, and a vote stands for its whole term.
fn may_follow(old: &HardState, new: &HardState) -> bool {
    let keeps_vote = new.term > old.term || old.vote.is_none() || new.vote == old.vote;
    new.term >= old.term && new.commit >= old.commit && keeps_vote
}

/// Whether a follower's message stays true even if a crash loses the pending writes. A heartbeat
/// response, for example, only asserts that we have not voted in a later term.
fn promises_nothing(message: &Message) -> bool {
    let kind = message.get_msg_type();
    let is_rejection = kind == MessageType::MsgAppendResponse && message.reject;
    is_rejection
        || matches!(
            kind,
            MessageType::MsgHeartbeatResponse | MessageType::MsgReadIndex
        )
}

/// The most messages held back for one write.
const MAX_WAITING_MESSAGES: usize = 256;
/// Total length of the commands in the log after which it is compacted.
const MAX_LOG_BYTES: usize = 16 << 20;
/// How many times larger than the last snapshot a short log may grow; see section 5.1.2 of Ongaro's
/// dissertation.
const EXPANSION_FACTOR: usize = 4;
