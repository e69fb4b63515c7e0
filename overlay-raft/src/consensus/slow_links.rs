//! Keeps a message that takes long to arrive from looking like silence.
//!
//! On a slow link, heartbeats and responses wait behind a long message, so each end would take the other
//! for dead. The transport therefore reports the message's parts to the receiver, which tells the sender
//! with a `Receiving` notice. Both then count the other as alive, postpone their timeouts, and send no
//! copy of what is still on its way. What a member does as the relay of others is in [`super::relay`].

use bytes::Bytes;
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::{Consensus, engine_overrides};
use crate::MemberId;
use crate::wire::{Header, MessageStart, Traffic, encode_receiving};

/// The long messages to and from one member. All times are in ticks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LongMessages {
    /// When a part of one last arrived, in either direction.
    pub(crate) moved_at: Option<u64>,
    /// Whether that news came without a relay.
    pub(crate) is_direct: bool,
    /// The oldest long append that may still be on its way.
    pub(crate) append: Option<LongAppend>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct LongAppend {
    /// The index that its entries follow.
    index: u64,
    sent_at: u64,
}

impl Consensus {
    /// Handles the beginning of a message whose rest is still arriving.
    pub(crate) fn handle_partial_message(&mut self, start: Bytes) {
        let Ok(start) = MessageStart::decode(start) else {
            return;
        };
        let outer = start.header;
        if outer.to != self.config.id {
            return;
        }

        if self.is_from_peer(outer) {
            self.acknowledge_part(outer.from, None, start.is_snapshot);
        }

        // The sender of a relayed message is checked separately, because a new member knows only the
        // leader, and not the relay.
        if let Some(inner) = start.relayed
            && inner.to == self.config.id
            && self.is_from_peer(inner)
        {
            self.acknowledge_part(inner.from, Some(outer.from), start.is_snapshot);
        }

        self.notify_clients_of_incoming(&start);
    }

    /// Handles the notice that a long message to `from` is moving.
    pub(crate) fn handle_receiving(
        &mut self,
        from: MemberId,
        leader_term: Option<u64>,
        relay: Option<MemberId>,
    ) {
        self.record_progress(from, relay);
        if leader_term == Some(self.engine.raft.term) {
            self.renew_lease(from);
        }

        if relay.is_none() {
            self.notify_clients_of_outgoing(from);
        }
    }

    /// Whether the sender is another member of our cluster, as far as we know.
    pub(super) fn is_from_peer(&self, header: Header) -> bool {
        let is_known = self.peers.contains_key(&header.from)
            || self.membership.members.contains_key(&header.from);
        is_known && header.from != self.config.id && !self.is_other_cluster(header.cluster)
    }

    /// Counts a part of a message as a sign of life, and tells its sender that it has arrived.
    fn acknowledge_part(&mut self, from: MemberId, relay: Option<MemberId>, is_snapshot: bool) {
        self.record_progress(from, relay);

        // Heartbeats do not wait behind a snapshot, which may long outlast its sender's leadership.
        if !is_snapshot {
            self.renew_lease(from);
        }

        let notice = encode_receiving(self.header(from), self.term_led_by(self.config.id));
        self.send(from, notice, Traffic::Other);
    }

    /// The current term, if `id` is its leader.
    pub(super) fn term_led_by(&self, id: MemberId) -> Option<u64> {
        let engine = &self.engine.raft;
        (engine.leader_id == id.get()).then_some(engine.term)
    }

    /// Records that a long message to or from `id` is moving. `relay` has passed that news on.
    fn record_progress(&mut self, id: MemberId, relay: Option<MemberId>) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        self.stats.partial_messages += 1;
        peer.long_messages.moved_at = Some(self.ticks);
        peer.long_messages.is_direct = relay.is_none();
        peer.progressed = self.ticks;

        // A relay sends notices in the member's name without knowing whether it is still alive. They must not
        // make it count as reachable, because that could justify the removal of another member.
        match relay {
            Some(relay) => peer.paths.relayed = Some((relay, self.ticks)),
            None => peer.heard = self.ticks,
        }

        engine_overrides::mark_active(&mut self.engine.raft, id);
    }

    /// Postpones the next election as a heartbeat would, if `id` is the leader.
    fn renew_lease(&mut self, id: MemberId) {
        if let Some(term) = self.term_led_by(id) {
            engine_overrides::restart_election_timer(&mut self.engine.raft);
            self.record_leader_contact(term);
        }
    }

    /// Returns the age at which a request expires, or `None` if none may expire now. A request may be waiting
    /// behind a long message between the leader and a voter, so those must have stood still for the `usual`
    /// timeout first.
    pub(crate) fn request_timeout(&self, usual: u64) -> Option<u64> {
        let has_moved = |id| self.has_moved(id, usual);
        let is_delayed = if self.is_leader() {
            self.membership.voters().any(has_moved)
        } else {
            MemberId::from_engine(self.engine.raft.leader_id).is_some_and(has_moved)
        };

        if is_delayed { None } else { Some(usual) }
    }

    /// How long a transfer may stand still before it counts as lost. On a congested link, TCP can take
    /// seconds to repair a loss.
    pub(crate) fn stall_ticks(&self) -> u64 {
        u64::from(self.config.snapshot_resend_ticks) * 2
    }

    /// Whether a long message to or from `id` has moved within the last `ticks`.
    pub(crate) fn has_moved(&self, id: MemberId, ticks: u64) -> bool {
        self.peers
            .get(&id)
            .and_then(|peer| peer.long_messages.moved_at)
            .is_some_and(|at| self.ticks - at < ticks)
    }

    /// Returns false for a copy of a long append that is probably still on its way. Until the engine
    /// knows where a member's log ends, it repeats its append for every heartbeat response.
    pub(crate) fn admit_append(&mut self, to: MemberId, message: &Message, len: usize) -> bool {
        if len < LONG_MESSAGE_LEN || message.get_msg_type() != MessageType::MsgAppend {
            return true;
        }
        let is_moving = self.has_moved(to, self.stall_ticks());
        let progress = self.engine.raft.prs().get(to.get());
        let (Some(progress), Some(peer)) = (progress, self.peers.get_mut(&to)) else {
            return true;
        };

        if let Some(earlier) = peer.long_messages.append
            && (progress.matched..=message.index).contains(&earlier.index)
            && (is_moving || self.ticks - earlier.sent_at < self.config.election_ticks.into())
        {
            return progress.state != ProgressState::Probe || earlier.index != message.index;
        }

        peer.long_messages.append = Some(LongAppend {
            index: message.index,
            sent_at: self.ticks,
        });
        true
    }
}

/// A needless copy of a shorter message costs little, and its parts may never be reported.
pub(crate) const LONG_MESSAGE_LEN: usize = 64 << 10;
