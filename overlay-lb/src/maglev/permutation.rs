/// A keyed permutation of a power-of-two table. It can be evaluated in both directions without
/// being stored.
#[derive(Clone, Copy, Debug)]
pub(super) struct Permutation {
    offset: u32,
    factors: [u32; 2],
    inverses: [u32; 2],
    shift: u32,
    mask: u32,
}

impl Permutation {
    /// Creates the permutation for `key`. `len` must be at most 2³¹.
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the parts of a hash; a length that is in range"
    )]
    pub(super) const fn new(key: u64, len: usize) -> Self {
        // Only odd factors are invertible modulo a power of two.
        let factors = [key as u32 | 1, (key >> 32) as u32 | 1];
        let [first, second] = factors;

        Self {
            offset: (key >> 16) as u32,
            factors,
            inverses: [inverse(first), inverse(second)],
            // Shifting by at least half the width makes the xorshift its own inverse.
            shift: len.trailing_zeros().div_ceil(2),
            mask: len as u32 - 1,
        }
    }

    #[inline]
    pub(super) const fn slot(&self, position: u32) -> u32 {
        let [first, second] = self.factors;
        let number = position.wrapping_mul(first).wrapping_add(self.offset) & self.mask;
        (number ^ number >> self.shift).wrapping_mul(second) & self.mask
    }

    #[inline]
    pub(super) const fn position(&self, slot: u32) -> u32 {
        let [first, second] = self.inverses;
        let number = slot.wrapping_mul(second) & self.mask;
        (number ^ number >> self.shift)
            .wrapping_sub(self.offset)
            .wrapping_mul(first)
            & self.mask
    }
}

/// Inverts an odd number modulo 2³² by Newton's method. The initial guess has 3 correct bits, and
/// each step doubles that.
const fn inverse(odd: u32) -> u32 {
    let mut inverse = odd;
    let mut correct_bits = 3;
    while correct_bits < 32 {
        inverse = inverse.wrapping_mul(2_u32.wrapping_sub(odd.wrapping_mul(inverse)));
        correct_bits *= 2;
    }
    inverse
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_position_has_its_own_slot() {
        for (key, power) in
            (0..100_u64).map(|key| (key.wrapping_mul(0x9e37_79b9_7f4a_7c15), key % 13))
        {
            let len = 1 << power;
            let permutation = Permutation::new(key, len);
            let mut seen = alloc::vec![false; len];
            for position in 0..1 << power {
                let slot = permutation.slot(position);
                assert_eq!(permutation.position(slot), position);
                assert!(!core::mem::replace(&mut seen[slot as usize], true));
            }
        }
    }
}
