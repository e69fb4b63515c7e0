//! Quarantine, which keeps a released address, subnet or identifier from being reused too soon.

use std::collections::VecDeque;

/// The current time and acknowledgements, which decide whether a [`Quarantine`] is over.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct QuarantineClock {
    /// Time of the last command, in milliseconds.
    pub now_ms: u64,
    /// The highest release sequence that every node has acknowledged, or 0 if none.
    pub acked_seq: u64,
}

/// When a quarantine ends: at a deadline, or earlier if every node acknowledges the release.
///
/// ```
/// use overlay_ipam::{Quarantine, QuarantineClock};
///
/// let quarantine = Quarantine { free_at_ms: 30_000, release_seq: 7 };
/// assert!(!quarantine.is_over(&QuarantineClock { now_ms: 29_999, acked_seq: 6 }));
/// assert!(quarantine.is_over(&QuarantineClock { now_ms: 30_000, acked_seq: 6 }));
/// assert!(quarantine.is_over(&QuarantineClock { now_ms: 0, acked_seq: 7 }));
/// ```
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Quarantine {
    /// The deadline, in milliseconds.
    pub free_at_ms: u64,
    /// The sequence number that nodes must acknowledge to end the quarantine early.
    pub release_seq: u64,
}

impl Quarantine {
    /// Whether the quarantine is over.
    #[inline]
    pub fn is_over(&self, clock: &QuarantineClock) -> bool {
        self.free_at_ms <= clock.now_ms || self.release_seq <= clock.acked_seq
    }
}

/// Items whose quarantines all have the same duration. Because time and sequence numbers only
/// increase, they expire in FIFO order.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct QuarantineQueue<T> {
    queue: VecDeque<(T, Quarantine)>,
}

impl<T: Copy> QuarantineQueue<T> {
    pub(crate) fn push(&mut self, item: T, quarantine: Quarantine) {
        self.queue.push_back((item, quarantine));
    }

    /// Removes the next item whose quarantine is over.
    #[inline]
    pub(crate) fn pop(&mut self, clock: &QuarantineClock) -> Option<T> {
        let (item, quarantine) = *self.queue.front()?;
        if !quarantine.is_over(clock) {
            return None;
        }

        self.queue.pop_front();
        Some(item)
    }

    /// Items whose quarantine is over, but which are still in the queue.
    pub(crate) fn over(&self, clock: QuarantineClock) -> impl Iterator<Item = T> {
        self.queue
            .iter()
            .take_while(move |(_, quarantine)| quarantine.is_over(&clock))
            .map(|(item, _)| *item)
    }

    /// Items whose quarantine is not over.
    pub(crate) fn pending(&self, clock: &QuarantineClock) -> impl Iterator<Item = (T, Quarantine)> {
        // The queue is ordered by expiry, so the expired entries form a prefix.
        let over = self
            .queue
            .partition_point(|(_, quarantine)| quarantine.is_over(clock));
        self.queue.range(over..).copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (T, Quarantine)> {
        self.queue.iter().copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        self.queue.retain(|(item, _)| keep(item));
    }

    /// Whether the queue is in order of expiry.
    pub(crate) fn is_sorted(&self) -> bool {
        self.queue.iter().is_sorted_by(|(_, a), (_, b)| {
            a.free_at_ms <= b.free_at_ms && a.release_seq <= b.release_seq
        })
    }
}

impl<T> Default for QuarantineQueue<T> {
    fn default() -> Self {
        Self {
            queue: VecDeque::new(),
        }
    }
}
