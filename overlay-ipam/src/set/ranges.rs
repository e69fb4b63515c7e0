//! A sparse set of numbers, as ranges.

use std::{collections::BTreeMap, num::Wrapping};

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Ranges {
    /// Maps the start of each range to its inclusive end. Adjacent ranges are always merged.
    ranges: BTreeMap<u128, u128>,
    /// Wraps to 0 in the one set that contains all 2¹²⁸ numbers.
    count: Wrapping<u128>,
}

impl Ranges {
    pub(crate) fn contains(&self, n: u128) -> bool {
        self.covering(n).is_some()
    }

    pub(crate) fn count(&self) -> u128 {
        self.count.0
    }

    #[cfg(feature = "serde")]
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u128, u128)> {
        self.ranges.iter().map(|(first, last)| (*first, *last))
    }

    /// The lowest absent number that is at least `n`; `None` if there is none up to `u128::MAX`.
    pub(crate) fn next_absent(&self, n: u128) -> Option<u128> {
        match self.covering(n) {
            Some((_, last)) => last.checked_add(1),
            None => Some(n),
        }
    }

    pub(crate) fn insert(&mut self, first: u128, last: u128) {
        // Merge all ranges that overlap or touch the new one.
        let mut low = first;
        let mut high = last;
        while let Some((start, end)) = self.before(last.saturating_add(1)) {
            if end.saturating_add(1) < first {
                break;
            }
            low = low.min(start);
            high = high.max(end);
            self.ranges.remove(&start);
            self.count -= len(start, end);
        }

        self.ranges.insert(low, high);
        self.count += len(low, high);
    }

    pub(crate) fn remove(&mut self, first: u128, last: u128) {
        while let Some((start, end)) = self.before(last) {
            if end < first {
                break;
            }
            self.ranges.remove(&start);
            self.count -= len(start, end);

            // Put back any parts that extend beyond `first..=last`.
            if end > last {
                self.ranges.insert(last + 1, end);
                self.count += end - last;
            }
            if start < first {
                self.ranges.insert(start, first - 1);
                self.count += first - start;
                break;
            }
        }
    }

    /// The last number of the last range that overlaps `first..=last`.
    pub(crate) fn end_of_overlap(&self, first: u128, last: u128) -> Option<u128> {
        self.before(last)
            .map(|(_, end)| end)
            .filter(|end| *end >= first)
    }

    /// The number of members in `first..=last`.
    pub(crate) fn count_range(&self, first: u128, last: u128) -> u128 {
        // The first overlapping range may start before `first`.
        let start = self.covering(first).map_or(first, |(start, _)| start);
        let overlapping = self.ranges.range(start..=last);
        overlapping
            .map(|(from, to)| (*to).min(last) - (*from).max(first) + 1)
            .sum()
    }

    fn covering(&self, n: u128) -> Option<(u128, u128)> {
        self.before(n).filter(|(_, last)| *last >= n)
    }

    /// The last range that starts at or before `n`.
    fn before(&self, n: u128) -> Option<(u128, u128)> {
        self.ranges
            .range(..=n)
            .next_back()
            .map(|(first, last)| (*first, *last))
    }
}

fn len(first: u128, last: u128) -> Wrapping<u128> {
    Wrapping(last - first) + Wrapping(1)
}
