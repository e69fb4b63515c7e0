//! serf's logical clock.

/// A Lamport clock, which always stays ahead of every timestamp it has seen.
///
/// Timestamps are untrusted, and a bogus one near `u64::MAX` would exhaust the clock for good. No
/// honest clock reaches [`MAX_COUNTED`], so beyond that point a timestamp may only advance the
/// clock by [`MAX_JUMP`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LamportClock {
    time: u64,
    /// Whether we have seen a timestamp from another member yet.
    is_synchronized: bool,
}

impl LamportClock {
    pub(super) fn starting_at(time: u64) -> Self {
        Self {
            time,
            is_synchronized: false,
        }
    }

    pub(super) fn now(self) -> u64 {
        self.time
    }

    pub(super) fn tick(&mut self) {
        self.time = self.time.saturating_add(1);
    }

    /// Advances the clock past a received timestamp. Returns `false` if the timestamp is
    /// implausible.
    pub(super) fn witness(&mut self, time: u64) -> bool {
        let max = if self.is_synchronized {
            self.time.max(MAX_COUNTED).saturating_add(MAX_JUMP)
        } else {
            MAX_INITIAL
        };
        if time > max {
            return false;
        }

        self.is_synchronized = true;
        self.time = self.time.max(time.saturating_add(1));
        true
    }
}

/// Reaching this would take 292,000 years at a million ticks per second.
const MAX_COUNTED: u64 = 1 << 63;
const MAX_JUMP: u64 = 1 << 32;
/// The limit for the first timestamp we see, which is generous because the cluster's clock may
/// already have jumped. Reaching it takes 2³⁰ jumps.
const MAX_INITIAL: u64 = MAX_COUNTED + (1 << 62);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn false_times_do_not_stop_the_clock() {
        let mut clock = LamportClock::default();
        assert!(clock.witness(5));
        clock.tick();
        assert_eq!(clock.now(), 7);

        assert!(!clock.witness(u64::MAX) && !clock.witness(MAX_COUNTED + MAX_JUMP + 1));
        assert_eq!(clock.now(), 7);

        let mut other = clock;
        for time in [MAX_COUNTED, MAX_COUNTED + MAX_JUMP] {
            assert!(clock.witness(time) && other.witness(time));
            clock.tick();
            assert!(clock.now() > time && other.witness(clock.now()), "{time}");
        }

        // A node that joins later accepts the current time.
        let mut newcomer = LamportClock::default();
        assert!(newcomer.witness(clock.now()));
        newcomer.tick();
        assert!(clock.witness(newcomer.now()));
        assert!(!LamportClock::default().witness(u64::MAX));
    }
}
