//! Keeps a message that takes long to arrive from looking like silence.
//!
//! Heartbeats and responses wait behind such a message. The transport therefore reports its parts to
//! the receiver, which tells the sender. Both then count the other as alive, postpone their timeouts,
//! and send no copy of what is still on its way.

use std::collections::BTreeSet;

use bytes::Bytes;
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::Consensus;
use crate::MemberId;
use crate::wire::{Header, KIND_SNAPSHOT, MessageStart, Traffic, encode_receiving};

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
        let Ok(MessageStart {
            kind,
            header,
            relayed,
        }) = MessageStart::decode(start)
        else {
            return;
        };
        if header.to != self.config.id {
            return;
        }
        // A new member knows only the leader, and not the relay.
        if self.is_from_peer(header) {
            self.acknowledge_part(kind, header.from, None);
        }

        // A relay passes on only complete messages, so it has to explain the delay to those who wait for them.
        let mut waiting = BTreeSet::new();
        if kind != KIND_SNAPSHOT && self.is_from_peer(header) {
            waiting = self.relay_clients(header.from);
        }
        match relayed.filter(|inner| self.is_from_peer(*inner)) {
            Some(inner) if inner.to == self.config.id => {
                self.acknowledge_part(kind, inner.from, Some(header.from));
            }
            Some(inner)
                if inner.from == header.from && self.membership.members.contains_key(&inner.to) =>
            {
                waiting.insert(inner.to);
            }
            Some(_) | None => {}
        }
        for member in waiting {
            self.explain_delay(header.from, member, kind == KIND_SNAPSHOT);
        }
    }

    /// Handles the news that a long message to `from` is moving.
    pub(crate) fn handle_receiving(
        &mut self,
        from: MemberId,
        leader_term: u64,
        relay: Option<MemberId>,
    ) {
        self.record_progress(from, relay);
        if leader_term == self.engine.raft.term {
            self.renew_lease(from);
        }

        // Whatever we pass on to that member waits behind our own message.
        if relay.is_none() {
            for member in self.relay_clients(from) {
                self.explain_delay(from, member, false);
            }
        }
    }

    /// Tells both ends of a relayed path, each in the name of the other, that a message between `sender` and us is moving.
    fn explain_delay(&mut self, sender: MemberId, receiver: MemberId, is_snapshot: bool) {
        // The receiver gets nothing that it could answer, so its silence does not mean that it has stopped waiting.
        self.record_relay_client(receiver, sender, self.stall_ticks());

        for (from, to) in [(sender, receiver), (receiver, sender)] {
            let term = if is_snapshot {
                0
            } else {
                self.term_led_by(from)
            };
            let notice = encode_receiving(
                Header {
                    from,
                    ..self.header(to)
                },
                term,
            );
            self.send_wrapped(to, &notice, Traffic::Other);
        }
    }

    fn is_from_peer(&self, header: Header) -> bool {
        let is_known = self.peers.contains_key(&header.from)
            || self.membership.members.contains_key(&header.from);
        is_known && header.from != self.config.id && !self.is_other_cluster(header.cluster)
    }

    fn acknowledge_part(&mut self, kind: u8, from: MemberId, relay: Option<MemberId>) {
        self.record_progress(from, relay);

        // Heartbeats do not wait behind a snapshot, which may long outlast its sender's leadership.
        if kind != KIND_SNAPSHOT {
            self.renew_lease(from);
        }

        let notice = encode_receiving(self.header(from), self.term_led_by(self.config.id));
        self.send(from, notice, Traffic::Other);
    }

    /// The current term if `id` is its leader, and otherwise 0.
    fn term_led_by(&self, id: MemberId) -> u64 {
        let engine = &self.engine.raft;
        if engine.leader_id == id.get() {
            engine.term
        } else {
            0
        }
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

        // A relay cannot know whether the member is still alive, so its word must not justify the removal of another.
        match relay {
            Some(relay) => peer.paths.relayed = Some((relay, self.ticks)),
            None => peer.heard = self.ticks,
        }

        if let Some(progress) = self.engine.raft.mut_prs().get_mut(id.get()) {
            progress.recent_active = true;
        }
    }

    /// Postpones the next election as a heartbeat would, if `id` is the leader.
    pub(crate) fn renew_lease(&mut self, id: MemberId) {
        let engine = &mut self.engine.raft;
        if engine.leader_id == id.get() {
            engine.election_elapsed = 0;
            let term = engine.term;
            self.record_leader_contact(term);
        }
    }

    /// Returns the age at which a request expires. It may be waiting behind a long message between the
    /// leader and a voter, so none expires until those have stood still for `timeout`.
    pub(crate) fn patience(&self, timeout: u64) -> u64 {
        let has_moved = |id| self.has_moved(id, timeout);
        let is_delayed = if self.is_leader() {
            self.membership.voters().any(has_moved)
        } else {
            MemberId::from_engine(self.engine.raft.leader_id).is_some_and(has_moved)
        };

        if is_delayed { u64::MAX } else { timeout }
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
