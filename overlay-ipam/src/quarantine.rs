//! Quarantine: the time in which a released address, subnet or identifier is not allocated again.

use std::collections::VecDeque;

/// The current time and acknowledgements, which decide whether a [`Quarantine`] is over.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct QuarantineClock {
    /// Time of the last command, in milliseconds.
    pub now_ms: u64,
    /// All nodes have acknowledged all releases up to and including this sequence number; 0 = none.
    pub acked_seq: u64,
}

/// The end of a quarantine: a time, or earlier the acknowledgements of all nodes.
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
    /// Latest end.
    pub free_at_ms: u64,
    /// Number of the release. The quarantine ends earlier if all nodes acknowledge this release.
    pub release_seq: u64,
}

impl Quarantine {
    /// Whether the quarantine is over.
    #[inline]
    pub fn is_over(&self, clock: &QuarantineClock) -> bool {
        self.free_at_ms <= clock.now_ms || self.release_seq <= clock.acked_seq
    }
}

/// Items with quarantines of the same length. Times and sequence numbers only grow, so the first
/// item is free first.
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

    /// Whether no quarantine ends before the one in front of it.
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
