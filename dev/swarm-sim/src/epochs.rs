//! What a node knows about epochs.

use std::time::{Duration, Instant};

use swarm_state::epochs::{EpochChain, EpochStatus};
use swarm_state::object::Epoch;

/// On the disk of a node, except for `memory`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Epochs {
    pub(crate) chain: EpochChain,
    pub(crate) left: Vec<Epoch>,
    /// The epochs that it has refused to follow.
    pub(crate) refused: Vec<Epoch>,
    /// The epoch of its last assignment.
    pub(crate) obeyed: Epoch,
    pub(crate) memory: EpochMemory,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EpochMemory {
    /// The earliest time at which the epoch is known to have existed.
    pub(crate) known_since: Option<Instant>,
    pub(crate) last_leader_message: Option<Instant>,
}

impl Epochs {
    pub(crate) const fn own(&self) -> Epoch {
        self.chain.epoch
    }

    pub(crate) fn is_past(&self, epoch: Epoch) -> bool {
        self.chain.is_past(epoch, &self.left)
    }

    pub(crate) fn enter(&mut self, chain: EpochChain) {
        self.left.push(self.own());
        self.left.retain(|left| *left != chain.epoch);
        self.chain = chain;
        self.refused.clear();
    }

    pub(crate) fn status(&self, now: Instant) -> EpochStatus {
        EpochStatus {
            chain: self.chain.clone(),
            age: self
                .memory
                .known_since
                .map_or(Duration::ZERO, |since| now - since),
            leader_silence: self.memory.last_leader_message.map(|time| now - time),
            is_contested: !self.refused.is_empty(),
        }
    }
}
