use std::hash::{BuildHasherDefault, Hasher};

/// Hasher state for tables whose keys come from the configuration or from authenticated peers.
///
/// The hash is not keyed, so an attacker who controls the keys could make them all collide. For
/// that reason, learned MAC addresses use the standard hasher instead.
pub(crate) type FastHash = BuildHasherDefault<FastHasher>;

/// Folds each word into the state with one wide multiplication.
#[derive(Debug, Default)]
pub(crate) struct FastHasher(u64);

impl FastHasher {
    #[inline]
    const fn add(&mut self, word: u64) {
        let product = (self.0 ^ word ^ SEED) as u128 * MULTIPLIER as u128;
        #[expect(clippy::cast_possible_truncation, reason = "both halves are used")]
        {
            self.0 = product as u64 ^ (product >> 64) as u64;
        }
    }
}

impl Hasher for FastHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            self.add(u64::from_ne_bytes(*word));
        }

        if !rest.is_empty() {
            let mut word = [0; 8];
            for (to, from) in word.iter_mut().zip(rest) {
                *to = *from;
            }
            self.add(u64::from_ne_bytes(word));
        }
    }

    #[inline]
    fn write_u32(&mut self, word: u32) {
        self.add(word.into());
    }

    #[inline]
    fn write_u64(&mut self, word: u64) {
        self.add(word);
    }

    /// Skips the length prefix of arrays, because all keys in a table have the same length.
    #[inline]
    fn write_usize(&mut self, _: usize) {}

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

const SEED: u64 = 0x9e37_79b9_7f4a_7c15;
const MULTIPLIER: u64 = 0xd6e8_feb8_6659_fd93;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::hash::BuildHasher;

    use super::*;
    use crate::MacAddr;

    #[test]
    fn hashes_of_consecutive_addresses_differ_in_their_upper_and_lower_bits() {
        let addresses = (0..=255u8)
            .flat_map(|a| (0..=255u8).map(move |b| MacAddr::new([2, 0x42, 10, 0, a, b])));
        let hashes: Vec<u64> = addresses
            .map(|mac| FastHash::default().hash_one(mac))
            .collect();
        assert_eq!(hashes.iter().collect::<BTreeSet<_>>().len(), 65_536);
        // 65,536 random values of 16 bits have about 41,400 distinct ones.
        assert!(
            hashes
                .iter()
                .map(|hash| hash & 0xffff)
                .collect::<BTreeSet<_>>()
                .len()
                > 40_000
        );
        assert!(
            hashes
                .iter()
                .map(|hash| hash >> 48)
                .collect::<BTreeSet<_>>()
                .len()
                > 40_000
        );
    }
}
