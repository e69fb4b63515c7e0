//! The state of serf's protocol. It returns effects, which the membership carries out.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::clock::LamportClock;
use super::events::{Events, check_event};
use super::query::{MAX_RUNNING_QUERIES, MAX_TIMEOUT, RunningQueries};
use super::queue::BroadcastQueue;
use super::wire::{
    Intent, MAX_MESSAGE_LEN, Message, QueryMessage, ResponseMessage, UserEventMessage,
};
use super::{
    Event, EventError, Options, Query, QueryError, QueryId, ReceivedQuery, ResponseError,
    UserEvent, filter,
};
use crate::NodeName;
use crate::wire::WireError;

#[derive(Debug)]
pub(crate) struct Serf {
    local_name: NodeName,
    options: Options,
    pub(crate) queue: BroadcastQueue,
    /// Clock of intents.
    pub(super) clock: LamportClock,
    pub(super) query_clock: LamportClock,
    pub(super) events: Events,
    statuses: BTreeMap<NodeName, Status>,
    /// Time of the last removal of statuses without members.
    last_cleanup: Option<Instant>,
    received_queries: BTreeSet<QueryId>,
    /// Older queries are ignored.
    min_query_time: u64,
    running_queries: RunningQueries,
    postponed_queries: BTreeMap<(Instant, QueryId), Box<ReceivedQuery>>,
}

/// The last intent of a member.
#[derive(Clone, Copy, Debug, Default)]
struct Status {
    ltime: u64,
    is_leaving: bool,
}

/// What the membership must do.
#[derive(Debug)]
pub(crate) enum Effect {
    /// Gossip the message that was received.
    Relay,
    /// Gossip a message of this node.
    Broadcast(Vec<u8>),
    Event(Event),
    /// A member leaves, or an operator declares that a dead one has left. `prune`: remove it from
    /// the list.
    MemberLeft {
        name: NodeName,
        prune: bool,
    },
    /// Send a message to a member.
    Send {
        to: SocketAddr,
        message: Vec<u8>,
    },
    /// Send a response, directly and by relays.
    Respond {
        query: Box<ReceivedQuery>,
        response: Vec<u8>,
    },
    /// Answer a query that serf answers itself.
    InternalQuery(Box<ReceivedQuery>),
    /// Answer a query about a name that two nodes use; it was postponed.
    NameConflict(Box<ReceivedQuery>),
}

/// What serf needs to know about this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalNode<'a> {
    pub(crate) is_leaving: bool,
    pub(crate) metadata: &'a [u8],
}

/// What a new query needs beside its content.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueryContext<'a> {
    pub(crate) local: LocalNode<'a>,
    pub(crate) reply_to: SocketAddr,
    /// A random number.
    pub(crate) id: u32,
    pub(crate) default_timeout: Duration,
    /// Number of members.
    pub(crate) members: usize,
}

impl Serf {
    pub(crate) fn new(local_name: NodeName, options: Options) -> Self {
        Self {
            local_name,
            options,
            queue: BroadcastQueue::default(),
            clock: LamportClock::starting_at(1),
            query_clock: LamportClock::starting_at(1),
            events: Events::new(),
            statuses: BTreeMap::new(),
            last_cleanup: None,
            received_queries: BTreeSet::new(),
            min_query_time: 0,
            running_queries: RunningQueries::default(),
            postponed_queries: BTreeMap::new(),
        }
    }

    pub(crate) fn handle_message(
        &mut self,
        now: Instant,
        body: &[u8],
        local: LocalNode<'_>,
    ) -> Result<Vec<Effect>, WireError> {
        let mut effects = Vec::new();
        match Message::parse(body)? {
            Message::Join(intent) => {
                if self.on_join_intent(intent) {
                    effects.push(Effect::Relay);
                }
            }
            Message::Leave(intent) => self.on_leave_intent(intent, local.is_leaving, &mut effects),
            Message::UserEvent(event) => {
                if self.events.add(&event) {
                    effects.push(Effect::Relay);
                    effects.extend(self.deliver(now, &event).map(Effect::Event));
                }
            }
            Message::Query(query) => self.on_query(now, &query, local, &mut effects),
            Message::Response(response) => {
                effects.extend(
                    self.running_queries
                        .on_response(now, &response)
                        .map(Effect::Event),
                );
            }
            Message::Relay(relay) => {
                effects.push(Effect::Send {
                    to: relay.to,
                    message: relay.response.to_vec(),
                });
            }
            Message::Other => {}
        }
        Ok(effects)
    }

    /// Sends a user event to all members, including this node.
    pub(crate) fn send_event(
        &mut self,
        now: Instant,
        name: &str,
        payload: &[u8],
        coalesce: bool,
    ) -> Result<Vec<Effect>, EventError> {
        check_event(name, payload)?;
        let event = UserEventMessage {
            ltime: self.events.clock.now(),
            name,
            payload,
            coalesce,
        };
        self.events.add(&event);
        let mut effects = vec![Effect::Broadcast(event.to_vec())];
        effects.extend(self.deliver(now, &event).map(Effect::Event));
        Ok(effects)
    }

    /// Sends a query to all members, including this node.
    pub(crate) fn send_query(
        &mut self,
        now: Instant,
        query: &Query,
        context: QueryContext<'_>,
    ) -> Result<(QueryId, Vec<Effect>), QueryError> {
        let filters = query.encode_filters()?;
        let local_name = self.local_name.clone();
        let message = QueryMessage {
            ltime: self.query_clock.now(),
            id: context.id,
            reply_to: Some(context.reply_to),
            from: local_name.as_str(),
            flags: if query.ack { QueryMessage::ACK } else { 0 },
            relay: query.relay,
            timeout: query
                .timeout
                .unwrap_or(context.default_timeout)
                .min(MAX_TIMEOUT),
            name: &query.name,
            payload: &query.payload,
            filters: &filters,
        };
        let encoded = message.to_vec();
        if encoded.len() > MAX_MESSAGE_LEN {
            return Err(QueryError::TooLong {
                len: encoded.len(),
                max: MAX_MESSAGE_LEN,
            });
        }
        let running = self.running_queries.len();
        if running >= MAX_RUNNING_QUERIES {
            return Err(QueryError::TooManyQueries { running });
        }
        let id = QueryId {
            ltime: message.ltime,
            id: message.id,
        };
        self.running_queries
            .add(id, now + message.timeout, query.ack, context.members);
        let mut effects = vec![Effect::Broadcast(encoded)];
        self.on_query(now, &message, context.local, &mut effects);
        effects.retain(|effect| !matches!(effect, Effect::Relay));
        Ok((id, effects))
    }

    /// Responds to a received query.
    pub(crate) fn send_response(
        &mut self,
        now: Instant,
        query: &ReceivedQuery,
        payload: &[u8],
    ) -> Result<Option<Effect>, ResponseError> {
        if now > query.deadline {
            return Err(ResponseError::Late);
        }
        let QueryId { ltime, id } = query.id;
        let local_name = self.local_name.clone();
        let response = ResponseMessage {
            ltime,
            id,
            from: local_name.as_str(),
            payload: Some(payload),
        };
        let encoded = response.to_vec();
        if encoded.len() > MAX_MESSAGE_LEN {
            return Err(ResponseError::TooLong {
                len: encoded.len(),
                max: MAX_MESSAGE_LEN,
            });
        }
        Ok(self.respond(now, query, &response, encoded))
    }

    /// Announces that this node has joined.
    pub(crate) fn join_intent(&mut self) -> Vec<u8> {
        self.new_intent(false).join_message()
    }

    /// Announces that this node leaves.
    pub(crate) fn leave_intent(&mut self) -> Vec<u8> {
        self.new_intent(true).leave_message()
    }

    /// Whether a member has announced that it leaves.
    pub(crate) fn is_leaving(&self, name: &str) -> bool {
        self.statuses
            .get(name)
            .is_some_and(|status| status.is_leaving)
    }

    /// A member is new, or has returned.
    pub(crate) fn on_member_up(&mut self, name: &NodeName) {
        if let Some(status) = self.statuses.get_mut(name) {
            status.is_leaving = false;
        }
    }

    /// If the limit of statuses is reached, removes those without a member.
    pub(crate) fn remove_unused_statuses(
        &mut self,
        now: Instant,
        is_member: impl Fn(&NodeName) -> bool,
    ) {
        let is_recent = self
            .last_cleanup
            .is_some_and(|at| now.saturating_duration_since(at) < CLEANUP_INTERVAL);
        if self.statuses.len() >= MAX_STATUSES && !is_recent {
            self.last_cleanup = Some(now);
            self.statuses.retain(|name, _| is_member(name));
        }
    }

    /// Returns a query as [`Effect::NameConflict`] at this time.
    pub(crate) fn postpone(&mut self, until: Instant, query: Box<ReceivedQuery>) {
        if self.postponed_queries.len() < MAX_POSTPONED_QUERIES {
            self.postponed_queries.insert((until, query.id), query);
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let postponed = self
            .postponed_queries
            .first_key_value()
            .map(|((at, _), _)| *at);
        let events = self.events.due(&self.options);
        [events, self.running_queries.due(), postponed]
            .into_iter()
            .flatten()
            .min()
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant) -> Vec<Effect> {
        let mut effects = Vec::new();
        while let Some(first) = self
            .postponed_queries
            .first_entry()
            .filter(|first| first.key().0 <= now)
        {
            effects.push(Effect::NameConflict(first.remove()));
        }
        let events = self
            .events
            .take_due(now, &self.options)
            .into_iter()
            .map(Event::User);
        effects.extend(
            events
                .chain(self.running_queries.finish(now))
                .map(Effect::Event),
        );
        effects
    }

    pub(super) fn status_time(&self, name: &NodeName) -> u64 {
        self.statuses.get(name).map_or(0, |status| status.ltime)
    }

    /// `false`: the intent is outdated.
    pub(super) fn on_join_intent(&mut self, intent: Intent<'_>) -> bool {
        if !self.clock.witness(intent.ltime) {
            return false;
        }
        let Some(status) = self.outdated_status(intent) else {
            return false;
        };
        *status = Status {
            ltime: intent.ltime,
            is_leaving: false,
        };
        true
    }

    /// `is_leaving`: this node leaves.
    pub(super) fn on_leave_intent(
        &mut self,
        intent: Intent<'_>,
        is_leaving: bool,
        effects: &mut Vec<Effect>,
    ) {
        if !self.clock.witness(intent.ltime) {
            return;
        }
        let is_own = intent.node == self.local_name.as_str();
        let ltime = self.clock.now();
        let Some(status) = self.outdated_status(intent) else {
            return;
        };
        if is_own {
            if !is_leaving {
                // This node refutes it.
                *status = Status {
                    ltime,
                    is_leaving: false,
                };
                effects.push(Effect::Broadcast(self.join_intent()));
            }
            return;
        }
        *status = Status {
            ltime: intent.ltime,
            is_leaving: true,
        };
        effects.push(Effect::Relay);
        if let Ok(name) = NodeName::new(intent.node) {
            effects.push(Effect::MemberLeft {
                name,
                prune: intent.prune,
            });
        }
    }

    /// Delivers a user event, unless it waits for newer ones.
    pub(super) fn deliver(&mut self, now: Instant, event: &UserEventMessage<'_>) -> Option<Event> {
        let event = UserEvent {
            ltime: event.ltime,
            name: event.name.to_owned(),
            payload: Bytes::copy_from_slice(event.payload),
            coalesce: event.coalesce,
        };
        self.events
            .coalesce(now, event, &self.options)
            .map(Event::User)
    }

    fn new_intent(&mut self, is_leaving: bool) -> Intent<'_> {
        let ltime = self.clock.now();
        self.clock.tick();
        self.statuses
            .insert(self.local_name.clone(), Status { ltime, is_leaving });
        Intent {
            ltime,
            node: self.local_name.as_str(),
            prune: false,
        }
    }

    /// The status that an intent replaces; `None` if the intent is outdated, or there are too many
    /// statuses.
    fn outdated_status(&mut self, intent: Intent<'_>) -> Option<&mut Status> {
        let name = NodeName::new(intent.node).ok()?;
        let is_known = self.statuses.contains_key(&name);
        if !is_known && self.statuses.len() >= MAX_STATUSES {
            return None;
        }
        let status = self.statuses.entry(name).or_default();
        (!is_known || intent.ltime > status.ltime).then_some(status)
    }

    fn on_query(
        &mut self,
        now: Instant,
        query: &QueryMessage<'_>,
        local: LocalNode<'_>,
        effects: &mut Vec<Effect>,
    ) {
        if !self.query_clock.witness(query.ltime) {
            return;
        }
        let id = QueryId {
            ltime: query.ltime,
            id: query.id,
        };
        let min_time = self
            .query_clock
            .now()
            .saturating_sub(MAX_QUERY_AGE)
            .max(self.min_query_time);
        if query.ltime < min_time || !self.received_queries.insert(id) {
            return;
        }
        while self.received_queries.len() > MAX_RECEIVED_QUERIES {
            let Some(oldest) = self.received_queries.pop_first() else {
                break;
            };
            self.min_query_time = oldest.ltime.saturating_add(1);
        }
        if query.is_broadcast() {
            effects.push(Effect::Relay);
        }
        let Some(reply_to) = query.reply_to else {
            return;
        };
        if !filter::matches(query.filters, self.local_name.as_str(), local.metadata) {
            return;
        }
        let received = ReceivedQuery::new(now, query, reply_to);
        if query.wants_ack() {
            let name = self.local_name.clone();
            let ack = ResponseMessage {
                ltime: id.ltime,
                id: id.id,
                from: name.as_str(),
                payload: None,
            };
            effects.extend(self.respond(now, &received, &ack, ack.to_vec()));
        }
        effects.push(match received.internal_name() {
            Some(_) => Effect::InternalQuery(Box::new(received)),
            None => Effect::Event(Event::Query(received)),
        });
    }

    /// Sends an ack or a response. If the query is from this node, it is delivered at once.
    fn respond(
        &mut self,
        now: Instant,
        query: &ReceivedQuery,
        response: &ResponseMessage<'_>,
        encoded: Vec<u8>,
    ) -> Option<Effect> {
        if self.running_queries.contains(query.id) {
            return self
                .running_queries
                .on_response(now, response)
                .map(Effect::Event);
        }
        Some(Effect::Respond {
            query: Box::new(query.clone()),
            response: encoded,
        })
    }
}

pub(super) const MAX_STATUSES: usize = 65_536;
/// There may be more members than [`MAX_STATUSES`]: limits the time for useless searches.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(10);
const MAX_RECEIVED_QUERIES: usize = 4096;
const MAX_POSTPONED_QUERIES: usize = 64;
/// In ticks, as serf.
const MAX_QUERY_AGE: u64 = 512;

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "tests need a moment to start from"
)]
mod tests {
    use super::*;

    #[test]
    fn intents_of_unknown_nodes_do_not_displace_those_of_members() {
        let (now, local_name) = (Instant::now(), NodeName::new("me").unwrap());
        let mut serf = Serf::new(local_name, Options::default());
        let members = [NodeName::new("a").unwrap(), NodeName::new("b").unwrap()];
        serf.on_join_intent(Intent {
            ltime: 1,
            node: "a",
            prune: false,
        });
        for i in 0..2 * MAX_STATUSES {
            serf.on_join_intent(Intent {
                ltime: 2,
                node: &format!("unknown-{i}"),
                prune: false,
            });
        }
        assert!(serf.statuses.len() <= MAX_STATUSES);
        serf.remove_unused_statuses(now, |name| members.contains(name));
        assert!(serf.on_join_intent(Intent {
            ltime: 3,
            node: "b",
            prune: false
        }));
        assert_eq!(
            (serf.status_time(&members[0]), serf.status_time(&members[1])),
            (1, 3)
        );
    }
}
