//! Selection of members: in the order of probes, or at random.

use rand::Rng;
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

    /// Up to `count` different random members, other than this node, that match.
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

        // Searches from a random position, and from a new one after each match, so that neighbours
        // are not selected together.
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
