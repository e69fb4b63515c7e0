//! A set of numbers with a fast search for the next absent number.

use crate::{set::bitmap::Bitmap, set::ranges::Ranges};

/// A subset of `0..=last` with a fast search for the next absent number.
///
/// For up to 2²⁴ numbers (enough for an IPv4 /8, or all VNIs), the set is a lazily allocated
/// hierarchical bitmap of at most 2.2 MB, in which a lookup reads only a few words. Larger sets are
/// stored as ranges, so even a huge IPv6 prefix takes little memory when it is filled sequentially.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct NumberSet {
    last: u128,
    members: Members,
}

impl NumberSet {
    /// Creates an empty set for `0..=last`. `u128::MAX` itself can never be a member.
    pub(crate) fn new(last: u128) -> Self {
        match u32::try_from(last) {
            Ok(last) if last <= Bitmap::LAST => Self {
                last: last.into(),
                members: Members::Dense(Bitmap::new(last)),
            },
            _ => Self::sparse(last),
        }
    }

    /// Like [`new`](Self::new), but always uses the range representation.
    pub(crate) fn sparse(last: u128) -> Self {
        Self {
            last: last.min(u128::MAX - 1),
            members: Members::Sparse(Ranges::default()),
        }
    }

    /// The highest number that can be a member.
    pub(crate) fn last(&self) -> u128 {
        self.last
    }

    /// The number of members.
    pub(crate) fn count(&self) -> u128 {
        match &self.members {
            Members::Dense(bitmap) => bitmap.count().into(),
            Members::Sparse(ranges) => ranges.count(),
        }
    }

    /// The number of members in `first..=last`.
    pub(crate) fn count_range(&self, first: u128, last: u128) -> u128 {
        let last = last.min(self.last);
        match &self.members {
            _ if first > last => 0,
            Members::Dense(bitmap) => bitmap.count_range(to_u32(first), to_u32(last)).into(),
            Members::Sparse(ranges) => ranges.count_range(first, last),
        }
    }

    /// Whether the number is a member.
    #[inline]
    pub(crate) fn contains(&self, n: u128) -> bool {
        if n > self.last {
            return false;
        }
        match &self.members {
            Members::Dense(bitmap) => bitmap.contains(to_u32(n)),
            Members::Sparse(ranges) => ranges.contains(n),
        }
    }

    /// Adds the number; returns whether it was absent. Numbers above [`last`](Self::last) are
    /// ignored.
    #[inline]
    pub(crate) fn insert(&mut self, n: u128) -> bool {
        if n > self.last {
            return false;
        }
        match &mut self.members {
            Members::Dense(bitmap) => bitmap.insert(to_u32(n)),
            Members::Sparse(ranges) if ranges.contains(n) => false,
            Members::Sparse(ranges) => {
                ranges.insert(n, n);
                true
            }
        }
    }

    /// Removes the number; returns whether it was a member.
    #[inline]
    pub(crate) fn remove(&mut self, n: u128) -> bool {
        if n > self.last {
            return false;
        }
        match &mut self.members {
            Members::Dense(bitmap) => bitmap.remove(to_u32(n)),
            Members::Sparse(ranges) if !ranges.contains(n) => false,
            Members::Sparse(ranges) => {
                ranges.remove(n, n);
                true
            }
        }
    }

    /// Adds the numbers `first..=last`, except those above [`last`](Self::last).
    pub(crate) fn insert_range(&mut self, first: u128, last: u128) {
        let last = last.min(self.last);
        match &mut self.members {
            _ if first > last => {}
            Members::Dense(bitmap) => bitmap.insert_range(to_u32(first), to_u32(last)),
            Members::Sparse(ranges) => ranges.insert(first, last),
        }
    }

    /// Removes the numbers `first..=last`.
    pub(crate) fn remove_range(&mut self, first: u128, last: u128) {
        let last = last.min(self.last);
        match &mut self.members {
            _ if first > last => {}
            Members::Dense(bitmap) => bitmap.remove_range(to_u32(first), to_u32(last)),
            Members::Sparse(ranges) => ranges.remove(first, last),
        }
    }

    /// The lowest absent number that is at least `n`.
    #[inline]
    pub(crate) fn next_absent(&self, n: u128) -> Option<u128> {
        if n > self.last {
            return None;
        }

        let found = match &self.members {
            Members::Dense(bitmap) => bitmap.next_absent(to_u32(n)).map(u128::from),
            Members::Sparse(ranges) => ranges.next_absent(n),
        };
        found.filter(|found| *found <= self.last)
    }

    /// The next absent number in `first..=last`, searching from `cursor` and wrapping around.
    #[inline]
    pub(crate) fn next_fit(&self, first: u128, last: u128, cursor: u128) -> Option<u128> {
        if let Some(found) = self.next_absent(cursor.max(first))
            && found <= last
        {
            return Some(found);
        }
        self.next_absent(first).filter(|found| *found <= last)
    }

    /// The members as ranges (first and last number), in order.
    #[cfg(feature = "serde")]
    pub(crate) fn ranges(&self) -> Vec<(u128, u128)> {
        match &self.members {
            Members::Sparse(ranges) => ranges.iter().collect(),
            Members::Dense(bitmap) => {
                // Alternate between the two searches to find where each run starts and ends.
                let mut ranges = Vec::new();
                let mut next = bitmap.next_present(0);
                while let Some(first) = next {
                    let end = bitmap
                        .next_absent(first)
                        .unwrap_or(Bitmap::LAST + 1)
                        .min(to_u32(self.last) + 1);
                    ranges.push((first.into(), u128::from(end) - 1));
                    next = bitmap.next_present(end);
                }
                ranges
            }
        }
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
enum Members {
    Dense(Bitmap),
    Sparse(Ranges),
}

/// Narrows a bitmap member, which is always below 2²⁴.
#[inline]
fn to_u32(n: u128) -> u32 {
    u32::try_from(n).expect("a dense set ends at `Bitmap::LAST`")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn dense_and_sparse_sets_agree_with_a_tree() {
        let lasts = [0_u128, 62, 63, 64, 4095, 4096, 65_535, 65_536];
        for empty in lasts
            .into_iter()
            .flat_map(|last| [NumberSet::new(last), NumberSet::sparse(last)])
        {
            let last = empty.last();
            let mut set = empty.clone();
            let mut tree = BTreeSet::new();
            let mut seed = 1_u128;
            for _ in 0..600 {
                seed = seed * 6_364_136_223_846_793_005 % (1 << 61) + 1_442_695_041;
                let n = (seed >> 20) % (last + 2);
                if !(seed >> 9).is_multiple_of(3) {
                    assert_eq!(set.insert(n), n <= last && tree.insert(n));
                } else {
                    assert_eq!(set.remove(n), tree.remove(&n));
                }
                let from = (seed >> 33) % (last + 2);
                assert_eq!(
                    set.next_absent(from),
                    (from..=last).find(|n| !tree.contains(n))
                );
                assert_eq!(set.count(), tree.len() as u128);
            }
            set.insert_range(last / 3, last + 9);
            assert_eq!(set.next_absent(last / 3), None);
            set.remove_range(0, last);
            assert_eq!(set, empty);
        }
    }

    #[test]
    fn the_largest_set_can_be_filled() {
        let mut set = NumberSet::new(u128::MAX);
        set.insert_range(0, u128::MAX);
        assert_eq!(set.next_absent(0), None);
        assert_eq!(set.count(), u128::MAX);
        assert!(set.remove(7));
        assert_eq!(set.next_absent(0), Some(7));
    }
}
