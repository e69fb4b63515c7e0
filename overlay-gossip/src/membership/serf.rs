//! Connects the serf layer to the membership protocol and applies its effects.

use std::time::Instant;

use bytes::Bytes;

use super::{LeaveState, Membership};
use crate::serf::{self, Effect, EventError, Options, Serf, Tags};
use crate::wire::message::{FailureReport, Message};
use crate::wire::packet::{COMPOUND_OVERHEAD, parts_len};
use crate::{Config, Event, MemberState, NodeName, ProtocolVersions};

impl Membership {
    /// Like [`new`](Self::new), but the node also speaks serf. To give it tags, set
    /// [`Config::metadata`] to [`Tags::to_metadata`].
    #[must_use]
    pub fn with_serf(mut config: Config, options: Options, now: Instant, seed: u64) -> Self {
        config.tuning.versions = ProtocolVersions::SERF;
        if config.metadata.is_empty() {
            // serf would take empty metadata for an empty `role` tag.
            config.metadata = Tags::new().to_metadata();
        }
        let local_name = config.name.clone();

        let mut node = Self::new(config, now, seed);
        node.serf = Some(Box::new(Serf::new(local_name, options)));
        node
    }

    /// Broadcasts a user event, which every member including this one receives as
    /// [`serf::Event::User`]. With `coalesce`, receivers may reduce a burst of events with the same
    /// name to the latest one.
    ///
    /// # Errors
    ///
    /// [`EventError`] if the name and payload together exceed 512 bytes, serf is not enabled, or this node has left.
    pub fn send_event(
        &mut self,
        now: Instant,
        name: &str,
        payload: &[u8],
        coalesce: bool,
    ) -> Result<(), EventError> {
        if self.has_left() {
            return Err(EventError::Stopped);
        }

        let serf = self.serf.as_mut().ok_or(EventError::Disabled)?;
        let effects = serf.send_event(now, name, payload, coalesce)?;

        self.next_gossip = self.next_gossip.min(now);
        self.apply_effects(now, effects, &[]);
        Ok(())
    }

    /// Changes the tags of this node.
    pub fn set_tags(&mut self, now: Instant, tags: &Tags) {
        self.set_metadata(now, tags.to_metadata());
    }

    pub(super) fn on_serf_message(&mut self, now: Instant, body: &[u8]) {
        let is_leaving = self.leave_state != LeaveState::Member;
        let Some(serf) = &mut self.serf else { return };

        serf.remove_unused_statuses(now, |name| self.members.get(name.as_str()).is_some());
        match serf.handle_message(now, body, is_leaving) {
            Ok(effects) => self.apply_effects(now, effects, body),
            Err(error) => self.stats.count(error),
        }
    }

    pub(super) fn run_serf(&mut self, now: Instant) {
        if let Some(serf) = &mut self.serf {
            let effects = serf.handle_timeout(now);
            self.apply_effects(now, effects, &[]);
        }
    }

    /// serf's part of a push-pull.
    pub(super) fn serf_state(&self) -> Vec<u8> {
        let members = self.members.iter().map(|entry| &*entry.member);
        self.serf
            .as_ref()
            .map(|serf| serf.state(members))
            .unwrap_or_default()
    }

    /// The part of a push-pull after serf's part.
    pub(super) fn after_serf_state<'a>(&self, state: &'a [u8]) -> &'a [u8] {
        if self.serf.is_some() {
            serf::after_serf_state(state)
        } else {
            state
        }
    }

    /// Merges serf's part of a push-pull and returns the rest.
    pub(super) fn merge_serf_state<'a>(
        &mut self,
        now: Instant,
        state: &'a [u8],
        joining: bool,
    ) -> &'a [u8] {
        let rest = self.after_serf_state(state);
        let has_serf_state = rest.len() < state.len();
        if has_serf_state && let Some(serf) = &mut self.serf {
            match serf.merge(now, state, joining) {
                Ok(effects) => self.apply_effects(now, effects, &[]),
                Err(error) => self.stats.count(error),
            }
        }
        rest
    }

    pub(super) fn send_join_intent(&mut self, now: Instant) {
        if let Some(serf) = &mut self.serf {
            let intent = serf.join_intent();
            self.queue_serf_message(&intent, false);
            self.next_gossip = self.next_gossip.min(now + self.config.gossip_interval);
        }
    }

    /// Queues our leave intent. Returns `false` if serf is not enabled.
    pub(super) fn send_leave_intent(&mut self, now: Instant) -> bool {
        let Some(serf) = &mut self.serf else {
            return false;
        };

        let intent = serf.leave_intent();
        self.queue_serf_message(&intent, false);
        self.next_gossip = now;
        self.leave_state = LeaveState::Announced(now + self.config.leave_timeout);
        true
    }

    /// Moves on to the actual leave once the intent has been gossiped, or there is no point in waiting for that.
    pub(super) fn run_leave_intent(&mut self, now: Instant) {
        let LeaveState::Announced(end) = self.leave_state else {
            return;
        };

        let is_sent = self.serf.as_ref().is_none_or(|serf| serf.queue.is_empty());
        let is_alone = self.members.up() <= 1;
        if now >= end || is_sent || is_alone {
            self.leave_state = LeaveState::Leaving(now + self.config.leave_timeout);
            self.announce_leave(now);
        }
    }

    /// Whether we have received a leave intent from this member.
    pub(super) fn has_announced_leave(&self, name: &NodeName) -> bool {
        self.serf
            .as_ref()
            .is_some_and(|serf| serf.is_leaving(name.as_str()))
    }

    /// Fills a datagram with gossip if any serf messages are queued. Those are guaranteed up to a
    /// third of the space, plus whatever the membership messages leave unused.
    pub(super) fn take_gossip_with_serf(
        &mut self,
        room: usize,
        max_transmits: u32,
    ) -> Option<Vec<Bytes>> {
        let serf = self.serf.as_mut().filter(|serf| !serf.queue.is_empty())?;
        let reserved = serf.queue.pending_len(COMPOUND_OVERHEAD).min(room / 3);
        let mut messages = self
            .broadcasts
            .take(room - reserved, COMPOUND_OVERHEAD, max_transmits);
        let remaining = room - parts_len(&messages);

        // serf relies on periodic push-pulls to recover lost messages. Anti-entropy replaces those,
        // so we compensate with extra retransmissions.
        let additional = if self.config.tuning.anti_entropy {
            ADDITIONAL_TRANSMITS
        } else {
            0
        };
        let mut serf_messages =
            serf.queue
                .take(remaining, COMPOUND_OVERHEAD, max_transmits + additional);
        messages.append(&mut serf_messages);
        Some(messages)
    }

    /// Queues a message for all members.
    fn queue_serf_message(&mut self, body: &[u8], is_relayed: bool) {
        // A message too large for any datagram would stay in the queue forever.
        if body.len() >= self.compound_room().saturating_sub(COMPOUND_OVERHEAD) {
            return;
        }

        if let Some(serf) = &mut self.serf {
            serf.queue
                .push(Message::User(body).to_vec().into(), is_relayed);
        }
    }

    /// Applies serf's effects. `received` is the message that caused them, in case it must be
    /// relayed.
    fn apply_effects(&mut self, now: Instant, effects: Vec<Effect>, received: &[u8]) {
        for effect in effects {
            match effect {
                Effect::Relay => self.queue_serf_message(received, true),
                Effect::Broadcast(message) => self.queue_serf_message(&message, false),
                Effect::Event(event) => self.event(Event::Serf(event)),
                Effect::MemberLeft { name, prune } => self.on_member_left(now, &name, prune),
                Effect::Ignore => self.stats.ignored += 1,
            }
        }
    }

    /// Handles a leave intent, sent either by the member or by an operator removing a dead one.
    fn on_member_left(&mut self, now: Instant, name: &NodeName, prune: bool) {
        let Some(entry) = self.members.get(name.as_str()) else {
            return;
        };

        // Turn a dead member into one that has left, which is expressed as a report of its own death.
        if entry.member.state == MemberState::Dead {
            let report = FailureReport::new(entry.member.incarnation, name.as_str(), name.as_str());
            self.on_dead(now, &report);
        }

        if prune && !self.members.is_up(name.as_str()) {
            self.remove_member(name);
        }
    }
}

/// With 98 members, a message sent the usual 8 times misses someone about 3 % of the time (98·e⁻⁸).
/// Sending it 12 times reduces that to 0.06 %.
const ADDITIONAL_TRANSMITS: u32 = 4;
