//! Allocates numeric identifiers such as VNIs and ports.

#[cfg(feature = "serde")]
mod stored;

use std::ops::{Bound, RangeBounds};

use crate::{Quarantine, QuarantineClock, quarantine::QuarantineQueue, set::number_set::NumberSet};

/// Allocates identifiers from a range. Each search resumes after the previous allocation (next
/// fit), which delays the reuse of released identifiers.
///
/// ```
/// let mut ports = overlay_ipam::IdPool::new(30_000..=32_767);
/// assert_eq!(ports.allocate(), Some(30_000));
/// assert!(ports.claim(30_000).is_err());
/// ports.release(30_000);
/// assert_eq!(ports.allocate(), Some(30_001));
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(try_from = "stored::StoredPool", into = "stored::StoredPool")
)]
pub struct IdPool {
    first: u32,
    last: u32,
    /// Start of the next search.
    cursor: u32,
    /// The allocated and quarantined identifiers, as offsets from `first`.
    used: NumberSet,
    quarantined: QuarantineQueue<u32>,
}

/// Why an identifier could not be claimed.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum ClaimError {
    #[error("{id} is in use")]
    InUse { id: u32 },
    #[error("{id} is not in {first}..={last}")]
    OutOfRange { id: u32, first: u32, last: u32 },
}

impl IdPool {
    /// Creates a pool with every identifier free. With an empty range, it has none.
    pub fn new(range: impl RangeBounds<u32>) -> Self {
        let first = match range.start_bound() {
            Bound::Included(first) => Some(*first),
            Bound::Excluded(before) => before.checked_add(1),
            Bound::Unbounded => Some(0),
        };
        let last = match range.end_bound() {
            Bound::Included(last) => Some(*last),
            Bound::Excluded(end) => end.checked_sub(1),
            Bound::Unbounded => Some(u32::MAX),
        };

        // A range such as `..0` is empty, but has no inclusive bounds of its own.
        let (first, last) = first.zip(last).unwrap_or((1, 0));
        Self::between(first, last)
    }

    /// Allocates the next free identifier, or returns `None` if all are in use.
    pub fn allocate(&mut self) -> Option<u32> {
        if self.first > self.last {
            return None;
        }

        let start = self.cursor - self.first;
        let offset = self.used.next_fit(0, self.used.last(), start.into())?;
        let id = self.first + u32::try_from(offset).ok()?;

        let was_free = self.used.insert(offset);
        debug_assert!(was_free, "{id} was allocated twice");
        self.cursor = if id == self.last { self.first } else { id + 1 };
        Some(id)
    }

    /// Allocates a specific identifier.
    ///
    /// # Errors
    ///
    /// Fails if it is already in use or out of range.
    pub fn claim(&mut self, id: u32) -> Result<(), ClaimError> {
        let Self { first, last, .. } = *self;
        if !(first..=last).contains(&id) {
            return Err(ClaimError::OutOfRange { id, first, last });
        }

        if self.used.insert((id - first).into()) {
            Ok(())
        } else {
            Err(ClaimError::InUse { id })
        }
    }

    /// Frees an identifier immediately, lifting any quarantine, and returns whether it was in use.
    pub fn release(&mut self, id: u32) -> bool {
        self.quarantined.retain(|quarantined| *quarantined != id);
        self.free(id)
    }

    /// Releases an identifier into quarantine and returns whether it was in use. Quarantines must
    /// be added in order of expiry.
    ///
    /// ```
    /// use overlay_ipam::{IdPool, Quarantine, QuarantineClock};
    ///
    /// let mut vnis = IdPool::new(4096..=4096);
    /// vnis.allocate();
    /// assert!(vnis.quarantine(4096, Quarantine { free_at_ms: 60_000, release_seq: 1 }));
    /// assert_eq!(vnis.allocate(), None);
    /// vnis.end_quarantines(&QuarantineClock { now_ms: 0, acked_seq: 1 }); // all nodes have acknowledged
    /// assert_eq!(vnis.allocate(), Some(4096));
    /// ```
    pub fn quarantine(&mut self, id: u32, quarantine: Quarantine) -> bool {
        let in_use = self.contains(id) && !self.is_quarantined(id);

        if in_use {
            self.quarantined.push(id, quarantine);
        }
        in_use
    }

    /// Frees the identifiers whose quarantine is over.
    pub fn end_quarantines(&mut self, clock: &QuarantineClock) {
        while let Some(id) = self.quarantined.pop(clock) {
            let was_held = self.free(id);
            debug_assert!(was_held, "{id} was free during its quarantine");
        }
    }

    /// The identifiers in quarantine, in the order in which they become free.
    pub fn quarantined(&self) -> impl Iterator<Item = (u32, Quarantine)> {
        self.quarantined.iter()
    }

    /// Whether the identifier is in quarantine.
    pub fn is_quarantined(&self, id: u32) -> bool {
        self.quarantined
            .iter()
            .any(|(quarantined, _)| quarantined == id)
    }

    /// Whether the identifier is in use or in quarantine.
    pub fn contains(&self, id: u32) -> bool {
        id.checked_sub(self.first)
            .is_some_and(|offset| self.used.contains(offset.into()))
    }

    /// The number of identifiers in use or in quarantine.
    pub fn count(&self) -> u64 {
        u64::try_from(self.used.count()).unwrap_or(u64::MAX)
    }

    fn free(&mut self, id: u32) -> bool {
        id.checked_sub(self.first)
            .is_some_and(|offset| self.used.remove(offset.into()))
    }

    fn between(first: u32, last: u32) -> Self {
        let used = NumberSet::new(last.saturating_sub(first).into());
        Self {
            first,
            last,
            cursor: first,
            used,
            quarantined: QuarantineQueue::default(),
        }
    }
}
