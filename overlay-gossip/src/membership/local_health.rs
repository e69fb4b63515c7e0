//! Lifeguard's local health score.

/// Estimates how likely this node is to be the cause of failed probes, with 0 meaning healthy. A
/// higher score stretches probe intervals and timeouts, so that a slow node does not accuse healthy
/// ones.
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
