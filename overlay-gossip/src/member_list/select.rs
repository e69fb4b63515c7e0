//! Picks members, either in probe order or at random.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IteratorRandom, SliceRandom};

use super::{Entry, MemberList};
use crate::NodeName;

impl MemberList {
    pub(crate) fn shuffle_probe_order(&mut self, rng: &mut StdRng) {
        self.probe_order.shuffle(rng);
    }

    /// The member at a position of the probe order.
    pub(crate) fn in_probe_order(&self, position: usize) -> Option<&Entry> {
        self.probe_order
            .get(position)
            .and_then(|id| self.entry(*id))
    }

    /// Number of dead members.
    pub(crate) fn dead(&self) -> usize {
        self.dead.len()
    }

    /// A random dead member.
    pub(crate) fn random_dead(&self, rng: &mut StdRng) -> Option<NodeName> {
        self.dead.iter().choose(rng).cloned()
    }

    /// Picks up to `count` distinct members that satisfy `matches`, excluding this node.
    pub(crate) fn random(
        &self,
        rng: &mut StdRng,
        count: usize,
        mut matches: impl FnMut(&Entry) -> bool,
    ) -> Vec<NodeName> {
        let len = self.probe_order.len();
        let mut selected: Vec<NodeName> = Vec::with_capacity(count.min(len));
        if len == 0 {
            return selected;
        }

        // Jump to a new random position after each match. Otherwise members that are adjacent in
        // the probe order would always be picked together.
        let mut position = rng.random_range(0..len);
        let mut misses = 0;
        while selected.len() < count && misses < len {
            let candidate = self.in_probe_order(position % len);
            position += 1;
            misses += 1;
            let Some(entry) = candidate else { continue };
            if matches(entry) && !selected.contains(&entry.member.name) {
                selected.push(entry.member.name.clone());
                position = rng.random_range(0..len);
                misses = 0;
            }
        }

        selected
    }
}
