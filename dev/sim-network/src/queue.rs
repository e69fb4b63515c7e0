use std::collections::BTreeMap;
use std::time::Instant;

/// Events in the order of their times. Events of the same time stay in the order of their arrival.
#[derive(Debug)]
pub struct EventQueue<T> {
    /// By time and sequence number.
    events: BTreeMap<(Instant, u64), T>,
    last_number: u64,
}

impl<T> EventQueue<T> {
    /// Schedules an event.
    pub fn push(&mut self, at: Instant, event: T) {
        self.last_number += 1;
        self.events.insert((at, self.last_number), event);
    }

    /// The time of the next event.
    pub fn next_time(&self) -> Option<Instant> {
        let ((at, _), _) = self.events.first_key_value()?;
        Some(*at)
    }

    /// Removes the next event.
    pub fn pop(&mut self) -> Option<T> {
        let (_, event) = self.events.pop_first()?;
        Some(event)
    }

    /// Removes the next event if its time is `now` or earlier.
    pub fn pop_due(&mut self, now: Instant) -> Option<T> {
        if self.next_time()? > now {
            return None;
        }
        self.pop()
    }
}

impl<T> Default for EventQueue<T> {
    fn default() -> Self {
        Self {
            events: BTreeMap::new(),
            last_number: 0,
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the origin of virtual time")]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn events_are_ordered_by_time_and_then_by_arrival() {
        let now = Instant::now();
        let later = now + Duration::from_secs(1);
        let mut queue = EventQueue::default();
        queue.push(later, "last");
        queue.push(now, "first");
        queue.push(now, "second");

        assert_eq!(queue.pop_due(now), Some("first"));
        assert_eq!(queue.pop_due(now), Some("second"));
        assert_eq!(queue.pop_due(now), None);
        assert_eq!(queue.pop_due(later), Some("last"));
    }
}
