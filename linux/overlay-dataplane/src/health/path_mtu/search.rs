//! The search for the MTU of one path.
//!
//! Each round sends several probes, the last of a size that is known to pass. Losses only count if that one
//! is acknowledged, so a dead or slow host cannot shrink the MTU.
//!
//! | round | sizes, for a path that has shrunk from 1500 to 1380 |
//! |---|---|
//! | the check, which usually is the only one | 1500, 256 |
//! | narrowing | 1500, 1252, 1003, 754, 505, 257, 256 |
//! | confirmation, six times | 1500, 1381 five times, 1380 |

use std::mem;

#[derive(Debug)]
pub(super) struct Search {
    pub(super) nonce: u64,
    /// The MTU of this host's interface.
    max: u16,
    /// The previous result, or `None` after the first round.
    expected: Option<u16>,
    /// The largest size with an ack; 0 before the first one.
    passed: u16,
    /// The smallest size that seems too large. A later ack can refute it.
    lost: u16,
    /// The probes of this round, the smallest last.
    sizes: Vec<u16>,
    is_answered: bool,
    /// The number of answered rounds that have failed to improve on `passed`.
    confirmations: u8,
    silent_rounds: u8,
}

/// The result of a round.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Outcome {
    NextRound,
    Found(u16),
    NoAnswer,
}

impl Search {
    /// Begins with a check that `expected` passes, and that one byte more does not.
    pub(super) fn new(nonce: u64, expected: u16, max: u16) -> Self {
        let expected = expected.min(max);

        let mut sizes = Vec::new();
        if expected < max {
            sizes.push(expected + 1);
        }
        sizes.extend([expected, MIN_SIZE.min(expected)]);

        Self {
            nonce,
            max,
            expected: Some(expected),
            passed: 0,
            lost: max,
            sizes,
            is_answered: false,
            confirmations: 0,
            silent_rounds: 0,
        }
    }

    /// The probes of this round, in sending order. The small one goes last, so that a full queue drops it
    /// too and congestion is not mistaken for a small MTU.
    pub(super) fn sizes(&self) -> &[u16] {
        &self.sizes
    }

    pub(super) const fn has_ack(&self) -> bool {
        self.passed > 0
    }

    /// Whether the largest possible probe has passed, so that further acks can add nothing.
    pub(super) const fn is_complete(&self) -> bool {
        self.passed == self.max
    }

    /// Records an ack from any round, and returns whether it is the first one in the current round.
    pub(super) fn handle_ack(&mut self, size: u16) -> bool {
        if size < self.passed || size > self.max {
            return false;
        }

        if size > self.passed {
            self.passed = size;
            self.confirmations = 0;
        }

        // A size that we took for too large has passed after all, so its loss was random and the upper bound is void.
        if size >= self.lost {
            self.lost = self.max;
        }
        !mem::replace(&mut self.is_answered, true)
    }

    pub(super) fn end_round(&mut self) -> Outcome {
        // Not even the smallest probe was acknowledged, which says nothing about the MTU.
        if self.passed == 0 {
            return Outcome::NoAnswer;
        }

        // The usual case: the first round has confirmed the previous result, or the largest size has passed.
        if self.expected.take() == Some(self.passed) || self.passed == self.max {
            return Outcome::Found(self.passed);
        }

        // A lost probe suggests a size limit only if a smaller one in the same round got through.
        if mem::take(&mut self.is_answered) {
            self.silent_rounds = 0;
            self.note_losses();
        } else {
            self.silent_rounds += 1;
        }

        if self.confirmations == CONFIRMATIONS {
            return Outcome::Found(self.passed);
        }
        if self.silent_rounds == MAX_SILENT_ROUNDS {
            return Outcome::NoAnswer;
        }

        self.plan_round();
        Outcome::NextRound
    }

    fn note_losses(&mut self) {
        let unanswered = self
            .sizes
            .iter()
            .copied()
            .filter(|size| *size > self.passed);
        self.lost = unanswered.fold(self.lost, u16::min);

        // The last probe is the size that had passed when the round was planned. If that is still the best, every
        // larger probe was lost.
        if self.sizes.last() == Some(&self.passed) {
            self.confirmations += 1;
        }
    }

    fn plan_round(&mut self) {
        let step = (self.lost - self.passed).div_ceil(STEPS);

        // Always retry the full size, so that random loss in an earlier round is corrected quickly.
        self.sizes = vec![self.max];
        for steps in (1..STEPS).rev() {
            let size = self.passed.saturating_add(steps * step);
            self.sizes.push(size.min(self.lost));
        }

        // These two test the current candidate: the first must be lost, and the second must pass.
        self.sizes.extend([self.passed + 1, self.passed]);
    }
}

/// The size that every path is assumed to carry.
pub(super) const MIN_SIZE: u16 = 256;
/// Each round divides the range of possible results by this.
const STEPS: u16 = 5;
/// A confirmation round has one probe that passes and six that are too large. Whatever the rate of random
/// loss, the chance that it produces this pattern so many times is below 7⁻⁶.
const CONFIRMATIONS: u8 = 6;
const MAX_SILENT_ROUNDS: u8 = 5;
