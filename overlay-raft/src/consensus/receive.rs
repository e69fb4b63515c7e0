//! Validates and dispatches messages from other members.

use bytes::Bytes;
use raft::eraftpb::{EntryType, Message, MessageType};
use raft::{GetEntriesContext, StateRole};

use super::Consensus;
use super::forward::Requester;
use crate::output::{Output, Transmit};
use crate::read_index::RemoteReads;
use crate::wire::{Content, Delays, Frame, Traffic, decode, encode_removed, traffic_of};
use crate::{InputError, MemberId};

impl Consensus {
    /// Handles a message. If `is_former_member` is set, all it can do is elicit a removal notice.
    pub(crate) fn handle_message(
        &mut self,
        bytes: Bytes,
        is_former_member: bool,
    ) -> Result<(), InputError> {
        let result = decode(bytes)
            .map_err(InputError::Malformed)
            .and_then(|frame| {
                if is_former_member && !self.membership.removed.contains(&frame.from) {
                    return Err(InputError::UnknownSender { from: frame.from });
                }
                self.handle_frame(frame, None)
            });

        #[cfg(feature = "tracing")]
        if let Err(error) = &result {
            crate::trace::message_rejected(self.config.id, error);
        }
        match result {
            Ok(()) => self.stats.received += 1,
            Err(InputError::Malformed(_)) => self.stats.malformed += 1,
            Err(_) => self.stats.rejected += 1,
        }
        result
    }

    /// Handles a decoded message. `relay` is the member that relayed it, if any.
    pub(crate) fn handle_frame(
        &mut self,
        frame: Frame,
        relay: Option<MemberId>,
    ) -> Result<(), InputError> {
        let Frame {
            to,
            from,
            cluster,
            content,
        } = frame;
        if to != self.config.id {
            return Err(InputError::WrongReceiver { to });
        }

        if self.is_other_cluster(cluster) {
            return Err(InputError::OtherCluster { from });
        }

        // A member that missed its own removal keeps sending, so tell it to stop.
        if self.membership.removed.contains(&from) {
            // A heartbeat may not say where to reply, but the pre-vote that follows it will.
            if let Content::Engine {
                message,
                sender_context,
                ..
            } = content
                && !(sender_context.is_empty()
                    && message.get_msg_type() == MessageType::MsgHeartbeat)
            {
                self.notify_removed(from, sender_context);
            }
            return Err(InputError::RemovedSender { from });
        }
        if from == self.config.id {
            return Err(InputError::Implausible { from });
        }

        match content {
            Content::Engine {
                message,
                sender_context,
                delays,
            } => {
                return self.handle_engine_message(from, *message, sender_context, delays, relay);
            }
            Content::Relayed(message) => return self.handle_relayed(from, message),
            Content::Receiving { leader_term } => self.handle_receiving(from, leader_term, relay),
            Content::Join(context) => {
                self.forward_context(Requester::NewMember, from, context.to_vec())
            }
            Content::Removed | Content::Forward(_) | Content::Refusal { .. }
                if !self.membership.members.contains_key(&from) =>
            {
                return Err(InputError::UnknownSender { from });
            }
            Content::Removed => self.stop_as_removed(),
            Content::Forward(forward) => self.handle_forward(from, forward),
            Content::Refusal {
                term,
                origin,
                error,
            } => self.handle_refusal(term, origin, error),
        }
        Ok(())
    }

    pub(crate) fn is_other_cluster(&self, cluster: u64) -> bool {
        // A joining member has cluster id 0 until it receives its first snapshot.
        let own_cluster = self.membership.cluster;
        let is_new_member = cluster == 0 || own_cluster == 0;
        cluster != own_cluster && !is_new_member
    }

    fn handle_engine_message(
        &mut self,
        from: MemberId,
        mut message: Message,
        sender_context: Bytes,
        delays: Delays,
        relay: Option<MemberId>,
    ) -> Result<(), InputError> {
        if self.has_lost_log(&message) || self.has_forgotten_voter(from, &message) {
            self.stop_without_log();
            return Err(InputError::LogLost);
        }
        if !self.is_plausible(&message) {
            return Err(InputError::Implausible { from });
        }

        let now = self.ticks;
        let peer = self.record_message(from, sender_context);
        peer.delays = delays;

        match relay {
            Some(relay) => peer.paths.relayed = Some((relay, now)),
            None if traffic_of(&message) == Traffic::Heartbeat => peer.paths.direct = now,
            None => {}
        }
        self.record_leader_message(&message);
        self.record_vote(&message);

        if self.would_split_votes(&message) {
            return Ok(());
        }
        if message.get_msg_type() == MessageType::MsgTimeoutNow && !self.can_campaign() {
            self.delayed_election = Some(message);
            return Ok(());
        }

        // Apply backpressure by dropping new entries. Merely not applying them would not help,
        // because the log stays in memory until the next snapshot. The leader sees ordinary message
        // loss, and we still answer its heartbeats.
        let extends_log = matches!(
            message.get_msg_type(),
            MessageType::MsgAppend | MessageType::MsgSnapshot
        );
        if extends_log && self.is_apply_backlog_full {
            return Ok(());
        }

        self.skip_committed_entries(&mut message);
        self.remote_reads.tag_request(&mut message);
        self.engine
            .step(message)
            .map_err(|_| InputError::UnknownSender { from })
    }

    /// Trims already committed entries from an append. While a slow disk delays our
    /// acknowledgements, the leader resends everything unacknowledged, and the engine would ignore
    /// the whole message if it started below the commit index.
    fn skip_committed_entries(&self, message: &mut Message) {
        if message.get_msg_type() != MessageType::MsgAppend {
            return;
        }

        let committed = self.engine.raft.raft_log.committed;
        if let Some(last) = message
            .entries
            .iter()
            .find(|entry| entry.index == committed)
        {
            message.log_term = last.term;
            message.index = committed;

            let mut entries = message.take_entries().into_vec();
            entries.retain(|entry| entry.index > committed);
            message.set_entries(entries.into());
        }
    }

    /// Tells a member that it was removed, but only once the removal is durable here. If we crashed
    /// before then, we would restart needing the vote of a member that has stopped.
    fn notify_removed(&mut self, to: MemberId, context: Bytes) {
        if self.is_pending(self.membership_write) {
            return;
        }

        self.outputs.push_back(Output::Transmit(Transmit {
            to,
            context,
            message: encode_removed(self.header(to)),
            is_snapshot: false,
        }));
    }

    /// Rejects a pre-vote after our removal, including our commit index in the reply. The candidate
    /// may have the removal in its log without knowing that it is committed, and if it is the only
    /// remaining voter it has no other way to find out.
    pub(crate) fn refuse_vote(&mut self, bytes: Bytes) {
        let Ok(Frame {
            to,
            from,
            cluster,
            content: Content::Engine { message, .. },
        }) = decode(bytes)
        else {
            return;
        };

        let is_from_member = to == self.config.id
            && cluster == self.membership.cluster
            && self.membership.members.contains_key(&from);
        if !is_from_member || message.get_msg_type() != MessageType::MsgRequestPreVote {
            return;
        }

        let mut reply = Message::default();
        reply.set_msg_type(MessageType::MsgRequestPreVoteResponse);
        reply.from = to.get();
        reply.to = from.get();
        reply.reject = true;
        reply.term = message.term.saturating_sub(1); // a pre-vote names the candidate's next term
        (reply.commit, reply.commit_term) = self.engine.raft.raft_log.commit_info();
        self.transmit(vec![reply]);
    }

    /// Starts a deferred leadership transfer, unless the leader or term has changed in the
    /// meantime.
    pub(crate) fn start_delayed_election(&mut self) {
        if self.can_campaign()
            && let Some(message) = self.delayed_election.take()
            && self.is_plausible(&message)
        {
            let _ = self.engine.step(message); // fails only if the leader is not a member any more
        }
    }

    /// Whether the message shows that we once acknowledged entries that are now missing from our
    /// log.
    fn has_lost_log(&self, message: &Message) -> bool {
        let last_index = self.engine.raft.raft_log.last_index();
        if message.term < self.engine.raft.term {
            return false;
        }

        // A leader never sends a commit index beyond what the receiver has acknowledged.
        let is_heartbeat = message.get_msg_type() == MessageType::MsgHeartbeat;

        let has_lost_entries = is_heartbeat && message.commit > last_index;
        // Members only become voters after acknowledging a snapshot, so a voter's log cannot be
        // empty.
        let voters = message
            .get_snapshot()
            .get_metadata()
            .get_conf_state()
            .get_voters();
        let is_empty_voter = last_index == 0 && voters.contains(&self.config.id.get());

        has_lost_entries || is_empty_voter
    }

    /// Whether the sender acts as a voter although our log rules that out. The log is then a copy
    /// from before the sender's promotion, with which we may have formed a quorum of our own, so
    /// neither a higher term nor a longer log counts in our favour.
    ///
    /// Removed members and those of other clusters have been rejected before this.
    fn has_forgotten_voter(&self, from: MemberId, message: &Message) -> bool {
        if self.membership.voters().any(|voter| voter == from) {
            return false;
        }

        let engine = &self.engine.raft;
        let kind = message.get_msg_type();
        let leads = matches!(
            kind,
            MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
        );
        let campaigns = matches!(
            kind,
            MessageType::MsgRequestPreVote | MessageType::MsgRequestVote
        );
        let has_committed_more = kind == MessageType::MsgAppendResponse
            && message.term == engine.term
            && !message.reject
            && message.index > engine.raft_log.last_index();

        // A leader's promotion precedes every entry of its own term and of later ones.
        if leads && self.term_of(self.applied) >= Some(message.term) {
            return true;
        }

        // Nothing can be committed without a sole voter, so it cannot merely be behind.
        (leads || campaigns || has_committed_more) && self.is_certainly_sole_voter()
    }

    /// After a crash, others may know that a promotion in our log is committed before we do.
    fn is_certainly_sole_voter(&self) -> bool {
        if !self.membership.voters().eq([self.config.id]) {
            return false;
        }

        let log = &self.engine.raft.raft_log;
        let unapplied = log.entries(self.applied + 1, None, GetEntriesContext::empty(false));
        unapplied.is_ok_and(|entries| {
            entries
                .iter()
                .all(|entry| entry.get_entry_type() == EntryType::EntryNormal)
        })
    }

    /// Rejects messages that would make the engine panic or break its guarantees.
    fn is_plausible(&self, message: &Message) -> bool {
        let engine = &self.engine.raft;
        let last_index = engine.raft_log.last_index();
        let is_old = message.term < engine.term;
        let is_current = message.term == engine.term;

        match message.get_msg_type() {
            // The engine gives a missing entry the term 0, so it would take this for a match.
            MessageType::MsgAppend if message.log_term == 0 && message.index > last_index => false,
            // There is only one leader in a term.
            MessageType::MsgAppend => !is_current || engine.state != StateRole::Leader,
            MessageType::MsgAppendResponse => {
                !is_current
                    || !self.is_leader()
                    || (message.index <= last_index && message.reject_hint <= last_index)
            }
            MessageType::MsgTimeoutNow => is_current && engine.leader_id == message.from,
            MessageType::MsgReadIndex => self.is_leader() && RemoteReads::has_room_for_tag(message),
            MessageType::MsgReadIndexResp => is_current && engine.leader_id == message.from,
            MessageType::MsgSnapshot => {
                let members = message.get_snapshot().get_metadata().get_conf_state();
                let id = self.config.id.get();
                is_old || members.get_voters().contains(&id) || members.get_learners().contains(&id)
            }
            // Being asked to vote with an empty log means that we have lost it. Our vote could then
            // elect a leader that lacks committed entries.
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => last_index > 0,
            MessageType::MsgHeartbeat
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgHeartbeatResponse => true,
            // The engine uses these only internally.
            MessageType::MsgHup
            | MessageType::MsgBeat
            | MessageType::MsgPropose
            | MessageType::MsgUnreachable
            | MessageType::MsgSnapStatus
            | MessageType::MsgCheckQuorum
            | MessageType::MsgTransferLeader => false,
        }
    }
}
