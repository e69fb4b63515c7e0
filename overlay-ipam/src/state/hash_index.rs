//! A hash index of ids.

/// A hash table of ids of items that are stored elsewhere: 4 bytes per slot, linear probing, at
/// most three quarters full.
///
/// The order of the slots depends on earlier operations, so there is no iterator.
#[derive(Clone, Debug, Default)]
pub(crate) struct HashIndex {
    slots: Vec<u32>,
    len: usize,
}

impl HashIndex {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The id with this hash for which `is_match` is true.
    #[inline]
    pub(crate) fn find(&self, hash: u64, is_match: impl Fn(u32) -> bool) -> Option<u32> {
        let mut slot = self.home(hash);
        loop {
            match self.slots.get(slot) {
                None | Some(&EMPTY) => return None,
                Some(id) if is_match(*id) => return Some(*id),
                Some(_) => slot = self.next_slot(slot),
            }
        }
    }

    /// Inserts a new id. `hash_of` returns the hash of any id in the index.
    #[inline]
    pub(crate) fn insert(&mut self, hash: u64, id: u32, hash_of: impl Fn(u32) -> u64) {
        if (self.len + 1) * 4 > self.slots.len() * 3 {
            self.resize((self.slots.len() * 2).max(16), hash_of);
        }
        self.push(hash, id);
    }

    /// An empty index that has enough slots for `len` ids.
    pub(crate) fn with_capacity(len: usize) -> Self {
        Self {
            slots: vec![EMPTY; (len * 4 / 3 + 1).next_power_of_two().max(16)],
            len: 0,
        }
    }

    /// Sorts ids with their hashes nearly by slot, those with the same hash next to each other. If
    /// they are pushed in this order, consecutive writes are close to each other in memory.
    pub(crate) fn sort_by_slot(&self, items: Vec<(u64, u32)>) -> Vec<(u64, u32)> {
        // A counting sort by region: first the number of items, then the position of the next one.
        let mut positions = vec![0_usize; self.slots.len() / REGION_LEN + 1];
        for (hash, _) in &items {
            if let Some(count) = positions.get_mut(self.region(*hash)) {
                *count += 1;
            }
        }
        positions.iter_mut().fold(0, |start, position| {
            std::mem::replace(position, start) + start
        });
        let mut sorted = vec![(0, 0); items.len()];
        for item in items {
            let Some(position) = positions.get_mut(self.region(item.0)) else {
                continue;
            };
            if let Some(entry) = sorted.get_mut(*position) {
                *entry = item;
            }
            *position += 1;
        }
        sorted
            .chunk_by_mut(|(a, _), (b, _)| self.region(*a) == self.region(*b))
            .for_each(<[_]>::sort_unstable);
        sorted
    }

    /// Inserts a new id without growing.
    #[inline]
    pub(crate) fn push(&mut self, hash: u64, id: u32) {
        self.len += 1;
        self.place(hash, id);
    }

    /// Replaces an id by another one with the same hash.
    #[inline]
    pub(crate) fn replace(&mut self, hash: u64, old: u32, new: u32) {
        if let Some(slot) = self.slot_of(hash, old) {
            self.set(slot, new);
        }
    }

    /// Removes an id. The ids after it move back, so there are no tombstones.
    #[inline]
    pub(crate) fn remove(&mut self, hash: u64, id: u32, hash_of: impl Fn(u32) -> u64) {
        let Some(mut hole) = self.slot_of(hash, id) else {
            return;
        };
        self.len -= 1;
        let mask = self.slots.len() - 1;
        let mut slot = self.next_slot(hole);
        while let Some(next) = self.slots.get(slot).copied().filter(|next| *next != EMPTY) {
            let home = self.home(hash_of(next));
            // It may move to the hole only if the hole is not before its home slot.
            if slot.wrapping_sub(home) & mask >= slot.wrapping_sub(hole) & mask {
                self.set(hole, next);
                hole = slot;
            }
            slot = self.next_slot(slot);
        }
        self.set(hole, EMPTY);
    }

    fn resize(&mut self, slots: usize, hash_of: impl Fn(u32) -> u64) {
        let old = std::mem::replace(&mut self.slots, vec![EMPTY; slots]);
        for id in old.into_iter().filter(|id| *id != EMPTY) {
            self.place(hash_of(id), id);
        }
    }

    #[inline]
    fn place(&mut self, hash: u64, id: u32) {
        let mut slot = self.home(hash);
        while self.slots.get(slot).is_some_and(|used| *used != EMPTY) {
            slot = self.next_slot(slot);
        }
        self.set(slot, id);
    }

    #[inline]
    fn set(&mut self, slot: usize, id: u32) {
        if let Some(entry) = self.slots.get_mut(slot) {
            *entry = id;
        }
    }

    fn slot_of(&self, hash: u64, id: u32) -> Option<usize> {
        let mut slot = self.home(hash);
        loop {
            match self.slots.get(slot) {
                None | Some(&EMPTY) => return None,
                Some(found) if *found == id => return Some(slot),
                Some(_) => slot = self.next_slot(slot),
            }
        }
    }

    /// The preferred slot of a hash. The number of slots is zero or a power of two.
    #[inline]
    fn home(&self, hash: u64) -> usize {
        usize::try_from(hash & u64::from(u32::MAX)).unwrap_or(0)
            & self.slots.len().saturating_sub(1)
    }

    #[inline]
    fn region(&self, hash: u64) -> usize {
        self.home(hash) / REGION_LEN
    }

    #[inline]
    fn next_slot(&self, slot: usize) -> usize {
        (slot + 1) & self.slots.len().saturating_sub(1)
    }
}

/// A hash function without a random seed. Keys that an attacker could choose are replaced by
/// numbers before.
#[inline]
pub(crate) fn mix(a: u64, b: u64, c: u64) -> u64 {
    let mut hash = a.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ b.rotate_left(32);
    hash = (hash ^ hash >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9) ^ c;
    hash = (hash ^ hash >> 32).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ hash >> 31
}

const EMPTY: u32 = u32::MAX;
/// Number of slots that fit into the first-level cache.
const REGION_LEN: usize = 1024;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn hash(n: u32) -> u64 {
        u64::from(n % 61)
    }

    #[test]
    fn finds_the_same_ids_as_a_set_when_hashes_collide() {
        let (mut index, mut set) = (HashIndex::default(), BTreeSet::new());
        let mut random = 1_u32;
        for _ in 0..20_000 {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let n = random >> 20 & 0xff;
            if set.remove(&n) {
                index.remove(hash(n), n, hash);
            } else {
                set.insert(n);
                index.insert(hash(n), n, hash);
            }
            let probe = random >> 9 & 0xff;
            assert_eq!(
                index.find(hash(probe), |found| found == probe).is_some(),
                set.contains(&probe)
            );
            assert_eq!(index.len(), set.len());
        }
    }
}
