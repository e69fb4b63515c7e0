//! Selects the healthy tunnels that a round looks at. Their number is bounded, however large the cluster is.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::IpAddr,
};

use rand::{Rng, RngExt};

#[derive(Debug, Default)]
pub(super) struct Turns {
    /// All peers, in the order of their next checks.
    checks: VecDeque<IpAddr>,
    /// All peers, in the order of their next counts.
    counts: VecDeque<IpAddr>,
    /// The tunnels that were used lately, each with the number of counts that it still gets.
    used: VecDeque<(IpAddr, u8)>,
    sent_bytes: BTreeMap<IpAddr, u64>,
}

impl Turns {
    pub(super) fn add(&mut self, vtep: IpAddr, rng: &mut impl Rng) {
        // A random order keeps the hosts of a cluster from all turning to the same peer at once.
        for queue in [&mut self.checks, &mut self.counts] {
            queue.insert(rng.random_range(0..=queue.len()), vtep);
        }
    }

    pub(super) fn retain(&mut self, vteps: &BTreeSet<IpAddr>) {
        self.checks.retain(|vtep| vteps.contains(vtep));
        self.counts.retain(|vtep| vteps.contains(vtep));
    }

    /// The tunnel whose turn it is to be checked with probes and samples.
    pub(super) fn next_check(&mut self) -> Option<IpAddr> {
        rotate(&mut self.checks)
    }

    /// The tunnels in use whose traffic is counted in this round.
    pub(super) fn next_used(&mut self, sent_bytes: BTreeMap<IpAddr, u64>) -> Vec<IpAddr> {
        for (vtep, bytes) in &sent_bytes {
            if self.sent_bytes.get(vtep).unwrap_or(&0) == bytes {
                continue;
            }
            match self.used.iter_mut().find(|(used, _)| used == vtep) {
                Some((_, counts)) => *counts = COUNTS_AFTER_USE,
                None => self.used.push_back((*vtep, COUNTS_AFTER_USE)),
            }
        }
        self.sent_bytes = sent_bytes;

        let due = Vec::from_iter(self.used.drain(..self.used.len().min(USED_PER_ROUND)));
        for &(vtep, counts) in &due {
            if counts > 1 {
                self.used.push_back((vtep, counts - 1));
            }
        }
        due.into_iter().map(|(vtep, _)| vtep).collect()
    }

    /// One more tunnel to count, used or not. A blocked tunnel looks unused at its far end, but only probes from
    /// both ends show which direction is blocked.
    pub(super) fn next_count(&mut self) -> Option<IpAddr> {
        rotate(&mut self.counts)
    }
}

/// Moves the first peer to the back of the queue, and returns it.
pub(super) fn rotate(queue: &mut VecDeque<IpAddr>) -> Option<IpAddr> {
    let first = queue.pop_front()?;
    queue.push_back(first);
    Some(first)
}

const USED_PER_ROUND: usize = 2;
/// A server falls silent when requests no longer reach it, so the end of traffic deserves a look too.
const COUNTS_AFTER_USE: u8 = 3;
