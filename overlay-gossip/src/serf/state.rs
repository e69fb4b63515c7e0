//! The serf state machine, which returns effects for the membership layer to apply.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::clock::LamportClock;
use super::events::{Events, check_event};
use super::queue::BroadcastQueue;
use super::wire::{Intent, Message, UserEventMessage};
use super::{Event, EventError, Options, UserEvent};
use crate::NodeName;
use crate::wire::WireError;

#[derive(Debug)]
pub(crate) struct Serf {
    local_name: NodeName,
    options: Options,
    pub(crate) queue: BroadcastQueue,
    /// Orders join and leave intents.
    pub(super) clock: LamportClock,
    pub(super) events: Events,
    statuses: BTreeMap<NodeName, Status>,
    /// When we last pruned the statuses of non-members.
    last_cleanup: Option<Instant>,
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
    /// Gossip a new message from this node.
    Broadcast(Vec<u8>),
    Event(Event),
    /// A member is leaving, or an operator has removed a dead one. With `prune`, also drop it from
    /// the member list.
    MemberLeft {
        name: NodeName,
        prune: bool,
    },
    /// Count the message that was received as ignored.
    Ignore,
}

impl Serf {
    pub(crate) fn new(local_name: NodeName, options: Options) -> Self {
        Self {
            local_name,
            options,
            queue: BroadcastQueue::default(),
            clock: LamportClock::starting_at(1),
            events: Events::new(),
            statuses: BTreeMap::new(),
            last_cleanup: None,
        }
    }

    /// Handles a serf message. `is_leaving` is whether this node is currently leaving.
    pub(crate) fn handle_message(
        &mut self,
        now: Instant,
        body: &[u8],
        is_leaving: bool,
    ) -> Result<Vec<Effect>, WireError> {
        let mut effects = Vec::new();
        match Message::parse(body)? {
            Message::Join(intent) => {
                if self.on_join_intent(intent) {
                    effects.push(Effect::Relay);
                }
            }
            Message::Leave(intent) => self.on_leave_intent(intent, is_leaving, &mut effects),
            Message::UserEvent(event) => {
                if self.events.add(&event) {
                    effects.push(Effect::Relay);
                    effects.extend(self.deliver(now, &event).map(Effect::Event));
                }
            }
            Message::Other => effects.push(Effect::Ignore),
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

        // Recording our own event advances the clock, and lets us recognise the event when it is gossiped back.
        self.events.add(&event);
        let mut effects = vec![Effect::Broadcast(event.to_vec())];
        effects.extend(self.deliver(now, &event).map(Effect::Event));
        Ok(effects)
    }

    /// Announces that this node has joined.
    pub(crate) fn join_intent(&mut self) -> Vec<u8> {
        self.new_intent(false).join_message()
    }

    /// Announces that this node is leaving.
    pub(crate) fn leave_intent(&mut self) -> Vec<u8> {
        self.new_intent(true).leave_message()
    }

    /// Whether the member's latest intent was to leave.
    pub(crate) fn is_leaving(&self, name: &str) -> bool {
        self.statuses
            .get(name)
            .is_some_and(|status| status.is_leaving)
    }

    /// Clears the leave intent of a member that has joined or returned.
    pub(crate) fn on_member_up(&mut self, name: &NodeName) {
        if let Some(status) = self.statuses.get_mut(name) {
            status.is_leaving = false;
        }
    }

    /// Prunes the statuses of non-members once the table is full.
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
            // An intent can carry any name, so forged ones could otherwise crowd out real members.
            self.statuses.retain(|name, _| is_member(name));
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.events.due(&self.options)
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant) -> Vec<Effect> {
        self.events
            .take_due(now, &self.options)
            .into_iter()
            .map(|event| Effect::Event(Event::User(event)))
            .collect()
    }

    pub(super) fn status_time(&self, name: &NodeName) -> u64 {
        self.statuses.get(name).map_or(0, |status| status.ltime)
    }

    /// Applies a join intent. Returns `false` if it is outdated.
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

    /// Applies a leave intent. `is_leaving` is whether this node is currently leaving.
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
        let Some(status) = self.outdated_status(intent) else {
            return;
        };

        if is_own {
            // The intent came from an operator or a previous run of this node. Unless we really are
            // leaving, refute it with a newer join.
            if !is_leaving {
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

    /// Delivers a user event unless it is held back for coalescing.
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

    /// Returns the status that `intent` should overwrite, or `None` if the intent is outdated or the table is full.
    fn outdated_status(&mut self, intent: Intent<'_>) -> Option<&mut Status> {
        let name = NodeName::new(intent.node).ok()?;
        let is_known = self.statuses.contains_key(&name);
        if !is_known && self.statuses.len() >= MAX_STATUSES {
            return None;
        }

        let status = self.statuses.entry(name).or_default();
        (!is_known || intent.ltime > status.ltime).then_some(status)
    }
}

/// Each takes at most 400 bytes.
pub(super) const MAX_STATUSES: usize = 16_384;
/// Rate-limits pruning, which frees nothing if there really are more than [`MAX_STATUSES`] members.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(10);

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "tests need a moment to start from"
)]
mod tests {
    use super::*;

    #[test]
    fn intents_of_unknown_nodes_do_not_displace_those_of_members() {
        let now = Instant::now();
        let local_name = NodeName::new("me").unwrap();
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

    #[test]
    fn a_push_pull_repairs_missed_intents() {
        let mut serf = Serf::new(NodeName::new("a").unwrap(), Options::default());

        let left = b"\x02\x82\xabLeftMembers\x91\xa1b\xacStatusLTimes\x81\xa1b\x05";
        let effects = serf.merge(Instant::now(), left, false).unwrap();
        assert!(matches!(&effects[..], [Effect::MemberLeft { name, .. }] if name.as_str() == "b"));
        assert!(serf.is_leaving("b"));

        let joined_again = b"\x02\x81\xacStatusLTimes\x81\xa1b\x07";
        serf.merge(Instant::now(), joined_again, false).unwrap();
        assert!(!serf.is_leaving("b"));
    }
}
