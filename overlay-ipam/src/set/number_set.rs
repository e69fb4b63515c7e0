//! A set of numbers with a fast search for the next absent number.

use crate::{set::bitmap::Bitmap, set::ranges::Ranges};

/// A subset of `0..=last` with a fast search for the next absent number.
///
/// For up to 2²⁴ numbers (enough for an IPv4 /8, or all VNIs), the set is a lazily allocated
/// hierarchical bitmap of at most 2.2 MB, in which a lookup reads only a few words. Larger sets are
/// stored as ranges, so even a huge IPv6 prefix takes little memory when it is filled sequentially.
///
/// ```
/// let mut set = overlay_ipam::NumberSet::new(255);
/// set.insert(0);
/// set.insert(1);
/// assert_eq!(set.next_absent(0), Some(2));
/// assert_eq!(set.next_absent(256), None);
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct NumberSet {
    last: u128,
    members: Members,
}

impl NumberSet {
    /// Creates an empty set for `0..=last`. `u128::MAX` itself can never be a member.
    pub fn new(last: u128) -> Self {
        match u32::try_from(last) {
            Ok(last) if last <= Bitmap::LAST => Self {
                last: last.into(),
                members: Members::Dense(Bitmap::new(last)),
            },
            _ => Self::sparse(last),
        }
    }

    /// Like [`new`](Self::new), but always uses the range representation.
    ///
    /// ```
    /// let mut set = overlay_ipam::NumberSet::sparse(u128::MAX);
    /// set.insert_range(0, 1 << 100);
    /// assert_eq!(set.next_absent(7), Some((1 << 100) + 1));
    /// ```
    pub fn sparse(last: u128) -> Self {
        Self {
            last: last.min(u128::MAX - 1),
            members: Members::Sparse(Ranges::default()),
        }
    }

    /// The highest number that can be a member.
    pub fn last(&self) -> u128 {
        self.last
    }

    /// The number of members.
    pub fn count(&self) -> u128 {
        match &self.members {
            Members::Dense(bitmap) => bitmap.count().into(),
            Members::Sparse(ranges) => ranges.count(),
        }
    }

    /// The number of members in `first..=last`.
    pub fn count_range(&self, first: u128, last: u128) -> u128 {
        let last = last.min(self.last);
        match &self.members {
            _ if first > last => 0,
            Members::Dense(bitmap) => bitmap.count_range(to_u32(first), to_u32(last)).into(),
            Members::Sparse(ranges) => ranges.count_range(first, last),
        }
    }

    /// Whether the number is a member.
    #[inline]
    pub fn contains(&self, n: u128) -> bool {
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
    pub fn insert(&mut self, n: u128) -> bool {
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
    pub fn remove(&mut self, n: u128) -> bool {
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
    pub fn insert_range(&mut self, first: u128, last: u128) {
        let last = last.min(self.last);
        match &mut self.members {
            _ if first > last => {}
            Members::Dense(bitmap) => bitmap.insert_range(to_u32(first), to_u32(last)),
            Members::Sparse(ranges) => ranges.insert(first, last),
        }
    }

    /// Removes the numbers `first..=last`.
    pub fn remove_range(&mut self, first: u128, last: u128) {
        let last = last.min(self.last);
        match &mut self.members {
            _ if first > last => {}
            Members::Dense(bitmap) => bitmap.remove_range(to_u32(first), to_u32(last)),
            Members::Sparse(ranges) => ranges.remove(first, last),
        }
    }

    /// The lowest absent number that is at least `n`.
    #[inline]
    pub fn next_absent(&self, n: u128) -> Option<u128> {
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
    pub fn next_fit(&self, first: u128, last: u128, cursor: u128) -> Option<u128> {
        if let Some(found) = self.next_absent(cursor.max(first))
            && found <= last
        {
            return Some(found);
        }
        self.next_absent(first).filter(|found| *found <= last)
    }

    /// The members as ranges (first and last number), in order.
    pub fn ranges(&self) -> Vec<(u128, u128)> {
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
