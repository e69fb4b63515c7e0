//! serf's part of a push-pull: clocks, the status of members, and recent events.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use super::state::{Effect, MAX_STATUSES, Serf};
use super::wire::{Intent, PUSH_PULL, UserEventMessage};
use crate::wire::{Reader, WireError, Writer};
use crate::{Member, MemberState};

impl Serf {
    /// Encodes the state of this node.
    pub(crate) fn state<'a>(&self, members: impl Iterator<Item = &'a Member>) -> Vec<u8> {
        let members: Vec<&Member> = members.collect();
        let left: Vec<&&Member> = members
            .iter()
            .filter(|member| member.state == MemberState::Left)
            .collect();

        let mut out = vec![PUSH_PULL];
        let mut w = Writer(&mut out);
        w.map(5);
        w.key("EventLTime").uint(self.events.clock.now());
        self.events.emit(w.key("Events"));
        w.key("LTime").uint(self.clock.now());

        w.key("LeftMembers").array(left.len());
        for member in left {
            w.raw(member.name.as_str().as_bytes());
        }

        w.key("StatusLTimes").long_map(members.len());
        for member in members {
            w.key(member.name.as_str())
                .uint(self.status_time(&member.name));
        }
        out
    }

    /// Merges another node's state. When `joining`, events from before the join are not delivered.
    pub(crate) fn merge(
        &mut self,
        now: Instant,
        state: &[u8],
        joining: bool,
    ) -> Result<Vec<Effect>, WireError> {
        let remote = RemoteState::parse(state)?;

        // The state carries each clock's next value, whereas `witness` expects the last one used.
        self.clock.witness(remote.clock.saturating_sub(1));
        let is_event_clock_plausible = self
            .events
            .clock
            .witness(remote.event_clock.saturating_sub(1));

        let mut effects = Vec::new();
        self.merge_intents(&remote, &mut effects);

        if joining && is_event_clock_plausible {
            self.events.min_time = self.events.min_time.max(remote.event_clock);
        }

        for event in &remote.events {
            if self.events.add(event) {
                effects.extend(self.deliver(now, event).map(Effect::Event));
            }
        }

        // The handlers ask to relay the message that they were given, but push-pull state is not gossiped.
        effects.retain(|effect| !matches!(effect, Effect::Relay));
        Ok(effects)
    }

    /// Replays each member's status as if it had arrived as a join or leave intent.
    fn merge_intents(&mut self, remote: &RemoteState<'_>, effects: &mut Vec<Effect>) {
        for &node in &remote.left {
            if self.is_leaving(node) {
                continue;
            }

            // The stored timestamp may belong to the member's join, so add one to make the leave
            // win.
            let status_time = remote.status_times.get(node).copied().unwrap_or(0);
            let intent = Intent {
                ltime: status_time.saturating_add(1),
                node,
                prune: false,
            };
            self.on_leave_intent(intent, false, effects);
        }

        for (&node, &ltime) in &remote.status_times {
            if !remote.left.contains(node) {
                self.on_join_intent(Intent {
                    ltime,
                    node,
                    prune: false,
                });
            }
        }
    }
}

#[derive(Debug, Default)]
struct RemoteState<'a> {
    clock: u64,
    event_clock: u64,
    /// Times of the last intent of each member.
    status_times: BTreeMap<&'a str, u64>,
    left: BTreeSet<&'a str>,
    events: Vec<UserEventMessage<'a>>,
}

impl<'a> RemoteState<'a> {
    fn parse(state: &'a [u8]) -> Result<Self, WireError> {
        let Some((&PUSH_PULL, rest)) = state.split_first() else {
            return Err(WireError::Malformed);
        };

        let mut remote = Self::default();
        Reader(rest).map(|key, r| {
            match key {
                b"LTime" => remote.clock = r.uint()?,
                b"EventLTime" => remote.event_clock = r.uint()?,
                b"StatusLTimes" => r.map(|name, r| {
                    let name = std::str::from_utf8(name).map_err(|_| WireError::Malformed)?;
                    let time = r.uint()?;
                    if remote.status_times.len() < MAX_STATUSES {
                        remote.status_times.insert(name, time);
                    }
                    Ok(true)
                })?,
                b"LeftMembers" => {
                    for _ in 0..r.array()? {
                        let name = r.text()?;
                        if remote.left.len() < MAX_STATUSES {
                            remote.left.insert(name);
                        }
                    }
                }
                b"Events" => {
                    for _ in 0..r.array()? {
                        parse_event_slot(r, &mut remote.events)?;
                    }
                }
                _ => return Ok(false),
            }
            Ok(true)
        })?;
        Ok(remote)
    }
}

/// Parses the events of one tick; nil if there are none.
fn parse_event_slot<'a>(
    r: &mut Reader<'a>,
    events: &mut Vec<UserEventMessage<'a>>,
) -> Result<(), WireError> {
    // 0xc0 is MessagePack's nil.
    if let [0xc0, rest @ ..] = r.0 {
        r.0 = rest;
        return Ok(());
    }

    let first = events.len();
    let mut ltime = 0;
    r.map(|key, r| {
        match key {
            b"LTime" => ltime = r.uint()?,
            b"Events" => {
                for _ in 0..r.array()? {
                    let event = UserEventMessage::parse(r)?;
                    if events.len() < MAX_EVENTS {
                        events.push(event);
                    }
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    })?;

    // The timestamp is stored per slot and may be encoded after the events, so fill it in last.
    for event in events.iter_mut().skip(first) {
        event.ltime = ltime;
        event.coalesce = false;
    }
    Ok(())
}

/// The part of a push-pull after serf's part.
pub(crate) fn after_serf_state(state: &[u8]) -> &[u8] {
    let Some((&PUSH_PULL, rest)) = state.split_first() else {
        return state;
    };

    let mut r = Reader(rest);
    match r.skip() {
        Ok(()) => r.0,
        Err(_) => &[],
    }
}

/// Limits the events read from one push-pull. Its 512 ticks rarely hold more than one event each.
const MAX_EVENTS: usize = 4096;
