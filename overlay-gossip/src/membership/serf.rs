//! serf's protocol: carries out its effects, and connects it with the membership.

use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;
use rand::Rng;

use super::{LeaveState, Membership};
use crate::member_list::log_scale;
use crate::serf::{
    self, Effect, EventError, LocalNode, Options, Query, QueryContext, QueryError, QueryId,
    ReceivedQuery, ResponseError, Serf, Tags,
};
use crate::wire::message::{FailureReport, Message};
use crate::wire::packet::COMPOUND_OVERHEAD;
use crate::{Config, Event, MemberState, NodeName, ProtocolVersions};

impl Membership {
    /// As [`new`](Self::new), for a node that speaks serf. It has [`ProtocolVersions::SERF`] and
    /// the tags as metadata.
    #[must_use]
    pub fn with_serf(mut config: Config, options: Options, now: Instant, seed: u64) -> Self {
        config.versions = ProtocolVersions::SERF;
        config.metadata = options.tags.to_metadata();
        let local_name = config.name.clone();
        let mut node = Self::new(config, now, seed);
        node.serf = Some(Box::new(Serf::new(local_name, options)));
        node
    }

    /// Sends a user event to all members, including this node: [`serf::Event::User`]. With
    /// `coalesce`, members deliver only the last one of several events of this name within a short
    /// time.
    ///
    /// # Errors
    ///
    /// [`EventError`] when name and payload have more than 512 bytes, or serf is not enabled.
    pub fn send_event(
        &mut self,
        now: Instant,
        name: &str,
        payload: &[u8],
        coalesce: bool,
    ) -> Result<(), EventError> {
        let serf = self.serf.as_mut().ok_or(EventError::Disabled)?;
        let effects = serf.send_event(now, name, payload, coalesce)?;
        self.next_gossip = self.next_gossip.min(now);
        self.apply_effects(now, effects, &[]);
        Ok(())
    }

    /// Sends a query to the members that match, including this node. Replies follow as
    /// [`serf::Event::QueryAck`] and [`serf::Event::QueryResponse`]; after the timeout,
    /// [`serf::Event::QueryFinished`].
    ///
    /// # Errors
    ///
    /// [`QueryError`] when the query is invalid, too many are running, or serf is not enabled.
    pub fn query(&mut self, now: Instant, query: &Query) -> Result<QueryId, QueryError> {
        let members = self.members.up();
        let context = QueryContext {
            local: LocalNode {
                is_leaving: self.leave_state != LeaveState::Member,
                metadata: &self.config.metadata,
            },
            reply_to: self.config.advertise,
            id: self.rng.random::<u32>() >> 1,
            default_timeout: self.config.gossip_interval * 16 * log_scale(members),
            members,
        };
        let serf = self.serf.as_mut().ok_or(QueryError::Disabled)?;
        let (id, effects) = serf.send_query(now, query, context)?;
        self.next_gossip = self.next_gossip.min(now);
        self.apply_effects(now, effects, &[]);
        Ok(id)
    }

    /// Responds to a query that was received with [`serf::Event::Query`]. The sender ignores all
    /// responses but the first one.
    ///
    /// # Errors
    ///
    /// [`ResponseError`] when the response is too long or too late, or serf is not enabled.
    pub fn respond_to_query(
        &mut self,
        now: Instant,
        query: &ReceivedQuery,
        payload: &[u8],
    ) -> Result<(), ResponseError> {
        let serf = self.serf.as_mut().ok_or(ResponseError::Disabled)?;
        let effect = serf.send_response(now, query, payload)?;
        self.apply_effects(now, effect.into_iter().collect(), &[]);
        Ok(())
    }

    /// Changes the tags of this node.
    pub fn set_tags(&mut self, now: Instant, tags: &Tags) {
        self.set_metadata(now, tags.to_metadata());
    }

    pub(super) fn on_serf_message(&mut self, now: Instant, body: &[u8]) {
        let is_leaving = self.leave_state != LeaveState::Member;
        let local = LocalNode {
            is_leaving,
            metadata: &self.config.metadata,
        };
        let Some(serf) = &mut self.serf else { return };
        serf.remove_unused_statuses(now, |name| self.members.get(name.as_str()).is_some());
        match serf.handle_message(now, body, local) {
            Ok(effects) => self.apply_effects(now, effects, body),
            Err(error) => self.stats.count(error),
        }
    }

    pub(super) fn run_serf(&mut self, now: Instant) {
        let effects = self
            .serf
            .as_mut()
            .map(|serf| serf.handle_timeout(now))
            .unwrap_or_default();
        self.apply_effects(now, effects, &[]);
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
        if rest.len() < state.len()
            && let Some(serf) = &mut self.serf
        {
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

    /// Announces that this node leaves; `false` if serf is not enabled.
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

    /// Leaves when the intent has been gossiped.
    pub(super) fn run_leave_intent(&mut self, now: Instant) {
        let is_sent = self.serf.as_ref().is_none_or(|serf| serf.queue.is_empty());
        if let LeaveState::Announced(end) = self.leave_state
            && (now >= end || is_sent || self.members.up() <= 1)
        {
            self.leave_state = LeaveState::Leaving(now + self.config.leave_timeout);
            self.announce_leave(now);
        }
    }

    /// Whether a member has announced that it leaves.
    pub(super) fn has_announced_leave(&self, name: &NodeName) -> bool {
        self.serf
            .as_ref()
            .is_some_and(|serf| serf.is_leaving(name.as_str()))
    }

    /// Gossip for one datagram if messages of serf are waiting. They get a third of the room, and
    /// what is left of the rest.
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
        let used: usize = messages
            .iter()
            .map(|message| message.len() + COMPOUND_OVERHEAD)
            .sum();
        // Push-pulls repeat lost messages. With anti-entropy there are no regular push-pulls:
        // messages are sent more often instead.
        let additional = if self.config.anti_entropy {
            ADDITIONAL_TRANSMITS
        } else {
            0
        };
        let max_transmits = max_transmits + additional;
        messages.append(
            &mut serf
                .queue
                .take(room - used, COMPOUND_OVERHEAD, max_transmits),
        );
        Some(messages)
    }

    /// Queues a message for all members.
    fn queue_serf_message(&mut self, body: &[u8], is_relayed: bool) {
        let max_len = self.compound_room().saturating_sub(COMPOUND_OVERHEAD);
        if let Some(serf) = self.serf.as_mut().filter(|_| body.len() < max_len) {
            serf.queue
                .push(Message::User(body).to_vec().into(), is_relayed);
        }
    }

    /// `received`: the message that led to the effects.
    fn apply_effects(&mut self, now: Instant, effects: Vec<Effect>, received: &[u8]) {
        for effect in effects {
            match effect {
                Effect::Relay => self.queue_serf_message(received, true),
                Effect::Broadcast(message) => self.queue_serf_message(&message, false),
                Effect::Event(event) => self.event(Event::Serf(event)),
                Effect::MemberLeft { name, prune } => self.on_member_left(now, &name, prune),
                Effect::Send { to, message } => self.send_serf_message(to, &message),
                Effect::Respond { query, response } => self.send_response(&query, &response),
                Effect::InternalQuery(query) => self.on_internal_query(now, query),
                Effect::NameConflict(query) => self.respond_to_name_conflict(now, &query),
            }
        }
    }

    /// Sends a message to a member, or to a node that claims a member's name. Other addresses get
    /// nothing, so that nobody can use this node to send datagrams to other hosts.
    fn send_serf_message(&mut self, to: SocketAddr, body: &[u8]) {
        if self.members.by_addr(to).is_some() || self.name_claims.has_claimant_at(to) {
            self.transmit(to, &Message::User(body).to_vec(), false);
        } else {
            self.stats.ignored += 1;
        }
    }

    fn send_response(&mut self, query: &ReceivedQuery, response: &[u8]) {
        let (to, relays) = (query.reply_to, usize::from(query.relay));
        self.send_serf_message(to, response);
        if relays == 0 || self.members.len() <= relays || self.members.by_addr(to).is_none() {
            return;
        }
        let name = query.from.as_ref().map_or("", NodeName::as_str);
        let Some(message) = serf::relay_message(to, name, response) else {
            return;
        };
        let relays = self.members.random(&mut self.rng, relays, |entry| {
            let member = &entry.member;
            member.state == MemberState::Alive
                && member.versions.has_checksums()
                && member.addr != to
        });
        for name in relays {
            if let Some(addr) = self
                .members
                .get(name.as_str())
                .map(|entry| entry.member.addr)
            {
                self.send_serf_message(addr, &message);
            }
        }
    }

    fn on_internal_query(&mut self, now: Instant, query: Box<ReceivedQuery>) {
        let name = query.internal_name().unwrap_or_default();
        if name != "conflict" {
            if let Some(response) = self.handle_key_query(name, &query.payload) {
                let _ = self.respond_to_query(now, &query, &response);
            }
            return;
        }
        let is_claimant = self.name_claims.has_claimant_at(query.reply_to);
        match &mut self.serf {
            // The sender claims a member's name. Later, this node knows whether the member has
            // moved there.
            Some(serf) if is_claimant => {
                let until = now + query.deadline.saturating_duration_since(now) * 3 / 4;
                serf.postpone(until, query);
            }
            _ => self.respond_to_name_conflict(now, &query),
        }
    }

    /// Responds with the member that has the name. A node whose own name is in question does not
    /// respond.
    fn respond_to_name_conflict(&mut self, now: Instant, query: &ReceivedQuery) {
        let Ok(name) = std::str::from_utf8(&query.payload) else {
            return;
        };
        if name == self.config.name.as_str() {
            return;
        }
        let member = self.members.get(name).map(|entry| &*entry.member);
        let is_leaving = member.is_some_and(|member| self.has_announced_leave(&member.name));
        let response = serf::conflict_response(member, is_leaving);
        let _ = self.respond_to_query(now, query, &response);
    }

    fn handle_key_query(&mut self, name: &str, payload: &[u8]) -> Option<Vec<u8>> {
        // While plain text is accepted, senders are not authenticated and must not change keys.
        let mut no_keys = Vec::new();
        let keys = if self.config.verify_incoming {
            &mut self.config.keys
        } else {
            &mut no_keys
        };
        let response = serf::handle_key_query(name, payload, keys)?;
        if response.has_changed_keys {
            self.envelope.set_keys(&self.config.keys);
            let keys = self.config.keys.clone();
            self.event(Event::Serf(serf::Event::KeysChanged { keys }));
        }
        Some(response.payload)
    }

    /// A member leaves, or an operator declares that a dead one has left.
    fn on_member_left(&mut self, now: Instant, name: &NodeName, prune: bool) {
        let Some(entry) = self.members.get(name.as_str()) else {
            return;
        };
        if entry.member.state == MemberState::Dead {
            let (incarnation, name) = (entry.member.incarnation, name.as_str());
            let report = FailureReport {
                incarnation,
                node: name,
                from: name,
                ..FailureReport::default()
            };
            self.on_dead(now, &report);
        }
        if prune && !self.members.is_up(name.as_str()) {
            self.remove_member(name);
        }
    }
}

/// With 98 members, each message is sent 8 times, and 3 % of them miss a member (98·e⁻⁸). With 12
/// times, 0.06 % do.
const ADDITIONAL_TRANSMITS: u32 = 4;
