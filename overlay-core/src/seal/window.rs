#![expect(clippy::indexing_slicing, reason = "`index` wraps around the ring")]

use super::stats::OpenError;

/// The anti-replay window of a session: the highest counter received, plus one bit for each of the
/// [`Window::LEN`] counters before it.
///
/// The bitmap is a ring of words, as in [RFC 6479], so advancing the window clears words instead of
/// shifting bits.
///
/// [RFC 6479]: https://www.rfc-editor.org/rfc/rfc6479
#[derive(Clone, Debug)]
pub(super) struct Window {
    newest: u64,
    words: [u64; Self::WORDS],
}

impl Window {
    const WORDS: usize = 128;
    /// How many older counters can still be checked. One word is excluded because the newest word
    /// is only partly filled.
    pub(super) const LEN: u64 = (Self::WORDS as u64 - 1) * 64;

    /// Creates an empty window. Counters start at 1.
    pub(super) const fn new() -> Self {
        Self {
            newest: 0,
            words: [0; Self::WORDS],
        }
    }

    /// Creates a window that treats every counter up to `newest` as received.
    pub(super) fn resume(newest: u64) -> Self {
        let mut window = Self {
            newest,
            words: [u64::MAX; Self::WORDS],
        };

        // Counters above `newest` that share its word have not been received yet.
        *window.word_mut(newest / 64) = u64::MAX >> (63 - newest % 64);
        window
    }

    pub(super) const fn newest(&self) -> u64 {
        self.newest
    }

    /// Checks that the counter was not received before.
    #[inline]
    pub(super) fn check(&self, counter: u64) -> Result<(), OpenError> {
        if counter > self.newest {
            return Ok(());
        }
        if counter == 0 || self.newest - counter >= Self::LEN {
            return Err(OpenError::TooOld);
        }

        let word = self.words[Self::index(counter / 64)];
        if word >> (counter % 64) & 1 == 1 {
            Err(OpenError::Replayed)
        } else {
            Ok(())
        }
    }

    /// Marks a counter as received. The datagram must have passed both [`Window::check`] and
    /// authentication.
    #[inline]
    pub(super) fn mark(&mut self, counter: u64) {
        if counter > self.newest {
            // The ring reuses its words, so clear the stale bits in those we advance over.
            let first_new_word = self.newest / 64 + 1;
            for number in (first_new_word..=counter / 64).take(Self::WORDS) {
                *self.word_mut(number) = 0;
            }
            self.newest = counter;
        }

        // The bit of an older counter now belongs to a newer one.
        debug_assert!(self.newest - counter < Self::LEN);
        *self.word_mut(counter / 64) |= 1 << (counter % 64);
    }

    fn word_mut(&mut self, number: u64) -> &mut u64 {
        &mut self.words[Self::index(number)]
    }

    #[expect(
        clippy::cast_possible_truncation,
        reason = "the remainder is below 128"
    )]
    const fn index(number: u64) -> usize {
        (number % Self::WORDS as u64) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_counter_within_the_window_is_accepted_once() {
        let mut window = Window::new();
        assert_eq!(window.check(0), Err(OpenError::TooOld));
        for counter in [1, 3, 2, 64, 63, 8_000, 70] {
            assert_eq!(window.check(counter), Ok(()), "{counter}");
            window.mark(counter);
            assert_eq!(window.check(counter), Err(OpenError::Replayed), "{counter}");
        }
        window.mark(9_000);
        assert_eq!(window.check(9_000 - Window::LEN), Err(OpenError::TooOld));
        assert_eq!(window.check(9_000 - Window::LEN + 1), Ok(()));
        assert_eq!(window.check(8_000), Err(OpenError::Replayed));
        assert_eq!(window.check(8_001), Ok(()));
    }

    #[test]
    fn a_jump_keeps_only_the_counters_within_the_window() {
        let mut window = Window::new();
        for counter in 1..=20_000 {
            window.mark(counter);
        }
        window.mark(u64::MAX);
        assert_eq!(window.check(u64::MAX - 1), Ok(()));
        assert_eq!(window.check(u64::MAX - Window::LEN + 1), Ok(()));
        assert_eq!(window.check(20_000), Err(OpenError::TooOld));
    }

    #[test]
    fn a_resumed_window_accepts_only_newer_counters() {
        for newest in [1, 63, 64, 100, 8_191, 8_192, 1 << 40] {
            let mut window = Window::resume(newest);
            assert!(
                (1..=200)
                    .filter(|back| *back < newest)
                    .all(|back| window.check(newest - back).is_err())
            );
            assert!(window.check(newest).is_err());
            window.mark(newest + 90);
            assert!(
                (1..90).all(|ahead| window.check(newest + ahead).is_ok()),
                "{newest}"
            );
        }
    }
}
