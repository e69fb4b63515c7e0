//! Deduplicates and coalesces user events.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::clock::LamportClock;
use super::wire::UserEventMessage;
use super::{Options, UserEvent};
use crate::wire::Writer;

/// Why an event was not sent.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum EventError {
    /// The event exceeds serf's size limit.
    #[error("the event's name and payload total {len} bytes; the limit is {max}")]
    TooLong { len: usize, max: usize },
    /// This node was not created with [`Membership::with_serf`](crate::Membership::with_serf).
    #[error(
        "serf is not enabled; create the node with `Membership::with_serf` or `Agent::bind_serf`"
    )]
    Disabled,
    /// This node has left the cluster, or has been shut down.
    #[error("this node has left the cluster or has been shut down")]
    Stopped,
}

/// The events of the last [`MAX_AGE`] ticks, for deduplication, and those held back for coalescing.
#[derive(Debug)]
pub(super) struct Events {
    pub(super) clock: LamportClock,
    /// Older events are ignored.
    pub(super) min_time: u64,
    recent: BTreeMap<u64, Vec<RecentEvent>>,
    recent_len: usize,
    /// Events held back for coalescing, by name.
    waiting: BTreeMap<String, WaitingEvents>,
    waiting_len: usize,
    first_waiting: Option<Instant>,
    last_waiting: Option<Instant>,
}

#[derive(Debug)]
struct RecentEvent {
    name: Box<str>,
    payload: Bytes,
}

/// The events with the highest timestamp seen so far for one name.
#[derive(Debug)]
struct WaitingEvents {
    ltime: u64,
    events: Vec<UserEvent>,
}

impl RecentEvent {
    fn len(&self) -> usize {
        self.name.len() + self.payload.len()
    }
}

impl WaitingEvents {
    fn len(&self) -> usize {
        self.events
            .iter()
            .map(|event| event.name.len() + event.payload.len())
            .sum()
    }
}

impl Events {
    pub(super) fn new() -> Self {
        Self {
            clock: LamportClock::starting_at(1),
            min_time: 0,
            recent: BTreeMap::new(),
            recent_len: 0,
            waiting: BTreeMap::new(),
            waiting_len: 0,
            first_waiting: None,
            last_waiting: None,
        }
    }

    /// Records an event. Returns `false` if it is a duplicate, too old or over a limit.
    pub(super) fn add(&mut self, event: &UserEventMessage<'_>) -> bool {
        let len = event.name.len() + event.payload.len();

        // The clock rejects a timestamp that is implausibly far ahead.
        if !self.clock.witness(event.ltime) {
            return false;
        }

        let is_too_old =
            event.ltime < self.min_time || event.ltime.saturating_add(MAX_AGE) < self.clock.now();
        if is_too_old || len > MAX_RECEIVED_LEN {
            return false;
        }

        // Members run their own clocks, so different events can share a timestamp.
        let events = self.recent.entry(event.ltime).or_default();
        let is_known = events
            .iter()
            .any(|known| &*known.name == event.name && known.payload == event.payload);
        if is_known || events.len() >= MAX_EVENTS_PER_TICK {
            return false;
        }

        self.recent_len += len;
        events.push(RecentEvent {
            name: event.name.into(),
            payload: Bytes::copy_from_slice(event.payload),
        });
        self.remove_old();
        true
    }

    /// Holds the event back for coalescing, or returns it if it should be delivered immediately.
    pub(super) fn coalesce(
        &mut self,
        now: Instant,
        event: UserEvent,
        options: &Options,
    ) -> Option<UserEvent> {
        let len = event.name.len() + event.payload.len();
        let may_wait = event.coalesce && !options.quiescent_period.is_zero();
        if !may_wait || self.waiting_len + len > MAX_TOTAL_LEN {
            return Some(event);
        }

        self.first_waiting.get_or_insert(now);
        self.last_waiting = Some(now);

        // Only the newest events for each name survive. Events with equal timestamps are concurrent, so all of them are
        // kept.
        match self.waiting.get_mut(&event.name) {
            Some(waiting) if waiting.ltime > event.ltime => {}
            Some(waiting) if waiting.ltime == event.ltime => {
                self.waiting_len += len;
                waiting.events.push(event);
            }
            _ => {
                let name = event.name.clone();
                let waiting = WaitingEvents {
                    ltime: event.ltime,
                    events: vec![event],
                };
                self.waiting_len += len;
                if let Some(replaced) = self.waiting.insert(name, waiting) {
                    self.waiting_len -= replaced.len();
                }
            }
        }

        None
    }

    /// Time at which the waiting events must be delivered.
    pub(super) fn due(&self, options: &Options) -> Option<Instant> {
        let quiescent = self.last_waiting? + options.quiescent_period;
        let latest = self.first_waiting? + options.coalesce_period.max(Duration::from_millis(1));
        Some(quiescent.min(latest))
    }

    /// The waiting events, if they are due.
    pub(super) fn take_due(&mut self, now: Instant, options: &Options) -> Vec<UserEvent> {
        if self.due(options).is_none_or(|due| due > now) {
            return Vec::new();
        }

        self.first_waiting = None;
        self.last_waiting = None;
        self.waiting_len = 0;
        std::mem::take(&mut self.waiting)
            .into_values()
            .flat_map(|waiting| waiting.events)
            .collect()
    }

    /// Encodes the recent events in serf's push-pull format, which has one (usually empty) slot per
    /// tick.
    pub(super) fn emit(&self, w: &mut Writer<'_>) {
        w.array(usize::try_from(MAX_AGE).unwrap_or_default());

        // serf keeps a ring buffer: the slot of a tick is its time modulo `MAX_AGE`.
        let clock = self.clock.now();
        let base = clock / MAX_AGE * MAX_AGE;
        for slot in 0..MAX_AGE {
            // A slot that the clock has not reached in this lap still holds the tick of the previous lap.
            let ltime = if base + slot < clock {
                base + slot
            } else {
                (base + slot).wrapping_sub(MAX_AGE)
            };
            let Some(events) = self.recent.get(&ltime).filter(|events| !events.is_empty()) else {
                w.optional(None);
                continue;
            };

            w.map(2);
            w.key("Events").array(events.len());
            for event in events {
                w.map(2);
                w.key("Name").raw(event.name.as_bytes());
                w.key("Payload").raw(&event.payload);
            }
            w.key("LTime").uint(ltime);
        }
    }

    /// Removes events that are too old, and the oldest ones if the total length is too large.
    fn remove_old(&mut self) {
        while let Some(oldest) = self.recent.first_entry() {
            let is_recent = oldest.key().saturating_add(MAX_AGE) >= self.clock.now();
            if is_recent && self.recent_len <= MAX_TOTAL_LEN {
                return;
            }

            // We can no longer recognise duplicates of an evicted event, so reject its tick from
            // now on.
            self.min_time = self.min_time.max(oldest.key().saturating_add(1));
            self.recent_len -= oldest.remove().iter().map(RecentEvent::len).sum::<usize>();
        }
    }
}

/// Checks whether serf nodes accept an event.
pub(super) fn check_event(name: &str, payload: &[u8]) -> Result<(), EventError> {
    let len = name.len() + payload.len();
    if len > MAX_SENT_LEN {
        Err(EventError::TooLong {
            len,
            max: MAX_SENT_LEN,
        })
    } else {
        Ok(())
    }
}

/// serf's default size limit.
const MAX_SENT_LEN: usize = 512;
/// The highest size limit that serf can be configured with.
const MAX_RECEIVED_LEN: usize = 9 * 1024;
/// How many ticks an event is remembered for, as in serf.
const MAX_AGE: u64 = 512;

/// Bounds the linear search for duplicates.
const MAX_EVENTS_PER_TICK: usize = 64;

/// The memory budget in bytes, applied separately to the recent and the waiting events.
const MAX_TOTAL_LEN: usize = 256 << 10;

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "tests need a moment to start from"
)]
mod tests {
    use super::*;

    fn event(ltime: u64, name: &str, payload: &str) -> UserEvent {
        let payload = Bytes::copy_from_slice(payload.as_bytes());
        UserEvent {
            ltime,
            name: name.into(),
            payload,
            coalesce: true,
        }
    }

    fn add(events: &mut Events, ltime: u64, payload: &str) -> bool {
        events.add(&UserEventMessage {
            ltime,
            name: "e",
            payload: payload.as_bytes(),
            coalesce: false,
        })
    }

    #[test]
    fn known_and_old_events_are_ignored() {
        let mut events = Events::new();
        assert!(add(&mut events, 1, "a"));
        assert!(!add(&mut events, 1, "a"));
        assert!(add(&mut events, 1, "b"));
        assert!(add(&mut events, 600, "c"));
        assert!(!add(&mut events, 2, "old"));
        assert_eq!(events.clock.now(), 601);

        for ltime in 0..100_000 {
            add(&mut events, 600 + ltime, &"x".repeat(4000));
        }
        assert!(events.recent_len <= MAX_TOTAL_LEN);
    }

    #[test]
    fn the_length_of_waiting_events_is_limited() {
        let options = Options {
            quiescent_period: Duration::from_secs(1),
            ..Options::default()
        };
        let now = Instant::now();
        let mut events = Events::new();
        let large = "x".repeat(4000);
        for ltime in 0..1000 {
            assert_eq!(
                events.coalesce(now, event(ltime, "same", &large), &options),
                None
            );
        }
        for i in 0..1000 {
            events.coalesce(now, event(1, &i.to_string(), &large), &options);
        }

        let len: usize = events.waiting.values().map(WaitingEvents::len).sum();
        assert!(len == events.waiting_len && len <= MAX_TOTAL_LEN, "{len}");
    }

    #[test]
    fn the_last_event_of_each_name_is_delivered_after_the_quiescent_period() {
        let options = Options {
            quiescent_period: Duration::from_secs(1),
            coalesce_period: Duration::from_secs(3),
            ..Options::default()
        };
        let start = Instant::now();
        let mut events = Events::new();

        for (i, payload) in ["1", "2", "3"].into_iter().enumerate() {
            let at = start + Duration::from_millis(100) * u32::try_from(i).unwrap();
            let event = event(u64::try_from(i).unwrap(), "deploy", payload);
            assert_eq!(events.coalesce(at, event, &options), None);
        }
        assert_eq!(
            events.coalesce(start, event(1, "deploy", "late"), &options),
            None
        );
        assert_eq!(
            events.coalesce(start, event(1, "other", "x"), &options),
            None
        );

        assert_eq!(
            events.take_due(start + Duration::from_millis(900), &options),
            []
        );
        let delivered = events.take_due(start + Duration::from_millis(1200), &options);
        let payloads: Vec<&[u8]> = delivered.iter().map(|event| &*event.payload).collect();
        assert_eq!(payloads, [b"3", b"x"]);
        assert_eq!(events.due(&options), None);
    }
}
