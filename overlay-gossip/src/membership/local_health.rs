//! Lifeguard's local health score.

/// 0 is healthy. The score grows when probes fail for reasons on this side; it extends the time
/// between probes and their timeouts.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalHealth {
    score: u32,
    max_score: u32,
}

impl LocalHealth {
    pub(super) fn new(max_factor: u32) -> Self {
        Self {
            score: 0,
            max_score: max_factor.saturating_sub(1),
        }
    }

    pub(super) fn score(self) -> u32 {
        self.score
    }

    pub(super) fn improve(&mut self) {
        self.score = self.score.saturating_sub(1);
    }

    pub(super) fn degrade(&mut self, by: u32) {
        self.score = self.score.saturating_add(by).min(self.max_score);
    }

    /// Factor for the time between probes and for timeouts.
    pub(super) fn factor(self) -> u32 {
        self.score + 1
    }
}
