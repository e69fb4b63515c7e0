//! A dense set of up to 2²⁴ numbers.
#![expect(
    clippy::indexing_slicing,
    reason = "`NumberSet` checks the range, and a leaf is allocated with its summaries"
)]

/// A bitmap in leaves of 4,096 bits, with three levels of summaries:
///
/// ```text
///   full         1 word                 bit = 64 leaves are full
///   full_leaves  1 word per 64 leaves   bit = the leaf is full
///   full_words   1 word per leaf        bit = the word is full
///   leaves       64 words each, allocated when the first bit is set
/// ```
///
/// An empty set needs no memory; the search for an absent number reads at most seven words.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bitmap {
    leaves: Vec<Box<[u64]>>,
    full_words: Vec<u64>,
    full_leaves: Vec<u64>,
    full: u64,
    /// Words in a leaf: 64, or fewer if there is only one leaf.
    leaf_len: usize,
    count: u32,
}

impl Bitmap {
    /// The highest number that a bitmap can contain.
    pub(crate) const LAST: u32 = (1 << 24) - 1;

    /// An empty set for `0..=last`. Callers must not use higher numbers.
    pub(crate) fn new(last: u32) -> Self {
        Self {
            leaf_len: index(last >> 6).min(63) + 1,
            ..Self::default()
        }
    }

    #[inline]
    pub(crate) fn contains(&self, n: u32) -> bool {
        self.word(n >> 6) & bit(n) != 0
    }

    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    /// Returns whether the number was absent.
    #[inline]
    pub(crate) fn insert(&mut self, n: u32) -> bool {
        let word = self.word_mut(n >> 6);
        if *word & bit(n) != 0 {
            return false;
        }

        *word |= bit(n);
        if *word == u64::MAX {
            self.set_full(n >> 6);
        }
        self.count += 1;
        true
    }

    /// Returns whether the number was a member.
    #[inline]
    pub(crate) fn remove(&mut self, n: u32) -> bool {
        // Avoid `word_mut`, which would allocate a leaf just to find it empty.
        let word = self
            .leaves
            .get_mut(index(n >> 12))
            .and_then(|leaf| leaf.get_mut(index(n >> 6 & 63)));
        let Some(word) = word else {
            return false;
        };
        if *word & bit(n) == 0 {
            return false;
        }

        let was_full = *word == u64::MAX;
        *word &= !bit(n);
        if was_full {
            self.clear_full(n >> 6);
        }
        self.count -= 1;
        true
    }

    pub(crate) fn insert_range(&mut self, first: u32, last: u32) {
        for (number, mask) in masked_words(first, last) {
            let word = self.word_mut(number);

            let added = mask & !*word;
            *word |= mask;
            if *word == u64::MAX {
                self.set_full(number);
            }
            self.count += added.count_ones();
        }
    }

    pub(crate) fn remove_range(&mut self, first: u32, last: u32) {
        for (number, mask) in masked_words(first, last) {
            let present = self.word(number) & mask;
            if present != 0 {
                *self.word_mut(number) &= !mask;
                self.clear_full(number);
                self.count -= present.count_ones();
            }
        }
    }

    /// The number of members in `first..=last`.
    pub(crate) fn count_range(&self, first: u32, last: u32) -> u32 {
        masked_words(first, last)
            .map(|(number, mask)| (self.word(number) & mask).count_ones())
            .sum()
    }

    /// The lowest absent number that is at least `n`. It may exceed the `last` given to
    /// [`new`](Self::new), so callers must check.
    #[inline]
    pub(crate) fn next_absent(&self, n: u32) -> Option<u32> {
        // Climb the summaries until one shows a gap after `n`, then descend to its first clear bit.
        let word = n >> 6;
        if let Some(found) = first_clear(self.word(word), n & 63) {
            return Some(word << 6 | found);
        }

        let leaf = word >> 6;
        if let Some(found) = first_clear(word_at(&self.full_words, leaf), (word & 63) + 1) {
            return self.next_absent_in_word(leaf << 6 | found);
        }

        let group = leaf >> 6;
        if let Some(found) = first_clear(word_at(&self.full_leaves, group), (leaf & 63) + 1) {
            return self.next_absent_in_leaf(group << 6 | found);
        }

        let group = first_clear(self.full, group + 1)?;
        let leaf = first_clear(word_at(&self.full_leaves, group), 0)?;
        self.next_absent_in_leaf(group << 6 | leaf)
    }

    /// The lowest member that is at least `n`.
    #[cfg(feature = "serde")]
    pub(crate) fn next_present(&self, n: u32) -> Option<u32> {
        let mut word = n >> 6;
        let mut bits = self.word(word) & (u64::MAX << (n & 63));
        while bits == 0 {
            word += 1;
            let leaf = self.leaves.get(index(word >> 6))?;
            if leaf.is_empty() {
                // Skip the rest of a leaf that was never allocated.
                word |= 63;
            } else {
                bits = self.word(word);
            }
        }
        Some(word << 6 | bits.trailing_zeros())
    }

    fn next_absent_in_leaf(&self, leaf: u32) -> Option<u32> {
        first_clear(word_at(&self.full_words, leaf), 0)
            .and_then(|word| self.next_absent_in_word(leaf << 6 | word))
    }

    fn next_absent_in_word(&self, word: u32) -> Option<u32> {
        first_clear(self.word(word), 0).map(|found| word << 6 | found)
    }

    #[inline]
    fn word(&self, number: u32) -> u64 {
        let leaf = self.leaves.get(index(number >> 6));
        leaf.and_then(|leaf| leaf.get(index(number & 63)))
            .copied()
            .unwrap_or(0)
    }

    /// Allocates the leaf if necessary. `None` if the number is too high.
    #[inline]
    fn word_mut(&mut self, number: u32) -> &mut u64 {
        let leaf = index(number >> 6);
        if self.leaves.get(leaf).is_none_or(|leaf| leaf.is_empty()) {
            self.allocate_leaf(leaf);
        }
        &mut self.leaves[leaf][index(number & 63)]
    }

    #[cold]
    fn allocate_leaf(&mut self, leaf: usize) {
        if self.leaves.len() <= leaf {
            self.leaves.resize_with(leaf + 1, Box::default);
            self.full_words.resize(leaf + 1, 0);
            self.full_leaves.resize((leaf >> 6) + 1, 0);
        }
        self.leaves[leaf] = vec![0; self.leaf_len].into_boxed_slice();
    }

    /// Marks a word as full, and propagates that up through each summary level that becomes full as a result.
    #[cold]
    fn set_full(&mut self, word: u32) {
        let leaf = word >> 6;
        let group = word >> 12;

        let words = &mut self.full_words[index(leaf)];
        *words |= bit(word);
        if *words == u64::MAX {
            let leaves = &mut self.full_leaves[index(group)];
            *leaves |= bit(leaf);
            if *leaves == u64::MAX {
                self.full |= bit(group);
            }
        }
    }

    /// Marks a word as no longer full, which also applies to its leaf and its group.
    fn clear_full(&mut self, word: u32) {
        let leaf = word >> 6;
        let group = word >> 12;

        self.full_words[index(leaf)] &= !bit(word);
        self.full_leaves[index(group)] &= !bit(leaf);
        self.full &= !bit(group);
    }
}

impl PartialEq for Bitmap {
    /// A leaf without members is equal to one that was never allocated.
    fn eq(&self, other: &Self) -> bool {
        let leaves = u32::try_from(self.leaves.len().max(other.leaves.len())).unwrap_or(u32::MAX);
        self.count == other.count
            && (0..leaves << 6).all(|number| self.word(number) == other.word(number))
    }
}

impl Eq for Bitmap {}

#[inline]
fn bit(n: u32) -> u64 {
    1 << (n & 63)
}

/// The argument is less than 2²⁴, so it fits into every `usize`.
#[inline]
fn index(n: u32) -> usize {
    usize::try_from(n).unwrap_or(usize::MAX)
}

#[inline]
fn word_at(words: &[u64], number: u32) -> u64 {
    words.get(index(number)).copied().unwrap_or(0)
}

/// The indices of the words that contain `first..=last`, each with a mask of the bits in that
/// range.
fn masked_words(first: u32, last: u32) -> impl Iterator<Item = (u32, u64)> {
    (first >> 6..=last >> 6).map(move |number| {
        let low = if number == first >> 6 {
            u64::MAX << (first & 63)
        } else {
            u64::MAX
        };
        let high = if number == last >> 6 {
            u64::MAX >> (63 - (last & 63))
        } else {
            u64::MAX
        };
        (number, low & high)
    })
}

/// The lowest clear bit that is at least `from`, which can be 64.
#[inline]
fn first_clear(word: u64, from: u32) -> Option<u32> {
    // Treat the bits below `from` as set. A plain shift by 64 would overflow.
    let below = u64::MAX.checked_shl(from).map_or(u64::MAX, |mask| !mask);
    let found = (word | below).trailing_ones();
    (found < 64).then_some(found)
}
