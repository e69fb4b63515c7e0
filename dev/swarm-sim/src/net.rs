//! The simulated network: determines which messages arrive, and when.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::{Link, NodeIndex};

#[derive(Debug)]
pub(crate) struct Net {
    pub(crate) link: Link,
    rng: StdRng,
    /// Blocked directions: from, to.
    cuts: BTreeSet<(NodeIndex, NodeIndex)>,
    /// The arrival of the last message of each stream. The next one does not arrive earlier.
    streams: BTreeMap<(NodeIndex, NodeIndex), Instant>,
}

impl Net {
    pub(crate) fn new(link: Link, seed: u64) -> Self {
        Self {
            link,
            rng: StdRng::seed_from_u64(seed),
            cuts: BTreeSet::new(),
            streams: BTreeMap::new(),
        }
    }

    pub(crate) fn cut(&mut self, from: NodeIndex, to: NodeIndex) {
        if from != to {
            self.cuts.insert((from, to));
        }
    }

    pub(crate) fn heal_network(&mut self) {
        self.cuts.clear();
    }

    pub(crate) fn is_cut(&self, from: NodeIndex, to: NodeIndex) -> bool {
        self.cuts.contains(&(from, to))
    }

    /// The times at which copies of a datagram arrive; none if it is lost.
    pub(crate) fn datagram(
        &mut self,
        now: Instant,
        from: NodeIndex,
        to: NodeIndex,
    ) -> Vec<Instant> {
        if self.is_cut(from, to) || self.happens(self.link.loss) {
            return Vec::new();
        }
        let copies = if self.happens(self.link.duplication) {
            2
        } else {
            1
        };
        let mut arrivals = Vec::new();
        for _ in 0..copies {
            let reordering = if self.happens(self.link.reordering) {
                self.random_duration(Duration::from_millis(30))
            } else {
                Duration::ZERO
            };
            arrivals.push(now + self.delay(from, to) + reordering);
        }
        arrivals
    }

    /// The time at which the next message of a stream arrives; `None` if it does not.
    pub(crate) fn stream(
        &mut self,
        now: Instant,
        from: NodeIndex,
        to: NodeIndex,
    ) -> Option<Instant> {
        if self.is_cut(from, to) {
            return None;
        }
        let again = if self.happens(self.link.loss) {
            Duration::from_millis(200)
        } else {
            Duration::ZERO
        };
        let at = now + self.delay(from, to) + again;
        let last = self.streams.entry((from, to)).or_insert(at);
        *last = at.max(*last);
        Some(*last)
    }

    fn delay(&mut self, from: NodeIndex, to: NodeIndex) -> Duration {
        if from == to {
            return Duration::from_micros(20);
        }
        self.link.latency + self.random_duration(self.link.jitter)
    }

    fn happens(&mut self, part: f64) -> bool {
        part > 0.0 && self.rng.random_bool(part.min(1.0))
    }

    fn random_duration(&mut self, most: Duration) -> Duration {
        most.mul_f64(self.rng.random_range(0.0..=1.0))
    }
}
