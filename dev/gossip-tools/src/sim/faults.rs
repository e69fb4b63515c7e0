//! Faults of the network and of nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rand::Rng;

use super::World;

/// Quality of the network.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct NetworkQuality {
    /// Shortest delay in one direction; random delays are up to twice as long.
    pub delay: Duration,
    /// Share of lost datagrams. It also delays TCP: 200 ms for each lost segment, 1 s during
    /// connection setup.
    pub loss: f64,
    /// Share of datagrams that arrive twice.
    pub duplicate: f64,
    /// Share of datagrams that arrive up to 50 ms later, after others.
    pub reorder: f64,
}

impl Default for NetworkQuality {
    /// Delays of 0.4 to 0.8 ms and no faults.
    fn default() -> Self {
        Self {
            delay: Duration::from_micros(400),
            loss: 0.0,
            duplicate: 0.0,
            reorder: 0.0,
        }
    }
}

/// What stops when a node stalls.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Stall {
    /// The process, with its timers.
    Process,
    /// Everything that it sends and receives. The process runs.
    Traffic,
}

/// The present faults.
#[derive(Debug, Default)]
pub(super) struct Faults {
    /// Pairs of nodes; nothing passes from the first to the second one.
    cut: BTreeSet<(usize, usize)>,
    /// As `cut`, for datagrams only.
    udp_blocked: BTreeSet<(usize, usize)>,
    stalled: BTreeMap<usize, (Instant, Stall)>,
}

impl World {
    /// Drops everything from one node to the other, but not in the other direction.
    pub fn cut_one_way(&mut self, from: usize, to: usize) {
        self.faults.cut.insert((from, to));
    }

    /// Drops everything between two nodes.
    pub fn cut(&mut self, a: usize, b: usize) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }

    /// Drops everything between the first `size` nodes and the others.
    pub fn partition(&mut self, size: usize) {
        for a in 0..size {
            (size..self.len()).for_each(|b| self.cut(a, b));
        }
    }

    /// Drops datagrams between two nodes, but not TCP.
    pub fn block_udp(&mut self, a: usize, b: usize) {
        self.faults.udp_blocked.insert((a, b));
        self.faults.udp_blocked.insert((b, a));
    }

    /// Repairs the network between all nodes.
    pub fn heal(&mut self) {
        self.faults.cut.clear();
        self.faults.udp_blocked.clear();
    }

    /// Stalls a node for this time.
    pub fn stall(&mut self, node: usize, time: Duration, stall: Stall) {
        self.faults.stalled.insert(node, (self.now + time, stall));
    }

    /// End of the time in which a node receives nothing.
    pub(super) fn stalled_until(&self, node: usize) -> Option<Instant> {
        self.faults
            .stalled
            .get(&node)
            .map(|(until, _)| *until)
            .filter(|until| *until > self.now)
    }

    /// End of the time in which a node's timers do not run.
    pub(super) fn process_stalled_until(&self, node: usize) -> Option<Instant> {
        let (until, stall) = self.faults.stalled.get(&node)?;
        (*stall == Stall::Process && *until > self.now).then_some(*until)
    }

    /// Time until a message that is sent now leaves the node.
    pub(super) fn send_delay(&self, node: usize) -> Duration {
        self.stalled_until(node)
            .map_or(Duration::ZERO, |until| until - self.now)
    }

    pub(super) fn is_reachable(&self, from: usize, to: usize) -> bool {
        self.nodes[to].is_powered
            && self.nodes[from].is_powered
            && !self.faults.cut.contains(&(from, to))
    }

    pub(super) fn is_reachable_by_udp(&self, from: usize, to: usize) -> bool {
        self.is_reachable(from, to) && !self.faults.udp_blocked.contains(&(from, to))
    }

    /// The random delay of a datagram; `None`: it is lost.
    pub(super) fn datagram_delay(&mut self) -> Option<Duration> {
        let NetworkQuality {
            delay,
            loss,
            reorder,
            ..
        } = self.network;
        if loss > 0.0 && self.rng.random_bool(loss) {
            return None;
        }
        let is_late = reorder > 0.0 && self.rng.random_bool(reorder);
        let additional = if is_late {
            self.rng.random_range(0..50_000)
        } else {
            0
        };
        Some(delay.mul_f64(self.rng.random_range(1.0..2.0)) + Duration::from_micros(additional))
    }

    /// The random delay of a TCP message, with connection setup or without.
    pub(super) fn stream_delay(&mut self, with_setup: bool) -> Duration {
        let NetworkQuality { delay, loss, .. } = self.network;
        let (round_trips, retransmit_timeout) = if with_setup { (3, 1000) } else { (1, 200) };
        let delay = (delay * round_trips).mul_f64(self.rng.random_range(1.0..2.0));
        let mut retransmits = 0;
        while retransmits < MAX_RETRANSMITS && loss > 0.0 && self.rng.random_bool(loss) {
            retransmits += 1;
        }
        delay + Duration::from_millis(retransmit_timeout) * retransmits
    }
}

const MAX_RETRANSMITS: u32 = 6;
