//! Faults of the network and of nodes.

use std::time::{Duration, Instant};

use super::World;

/// What stops when a node stalls.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Stall {
    /// The process, with its timers.
    Process,
    /// Everything that it sends and receives. The process runs.
    Traffic,
}

impl World {
    /// Drops everything from one node to the other, but not in the other direction.
    pub fn cut_one_way(&mut self, from: usize, to: usize) {
        self.network.cut_one_way(from, to);
    }

    /// Drops everything between two nodes.
    pub fn cut(&mut self, a: usize, b: usize) {
        self.network.cut(a, b);
    }

    /// Drops everything between the first `size` nodes and the others.
    pub fn partition(&mut self, size: usize) {
        let island: Vec<usize> = (0..size).collect();
        self.network.partition(&island, 0..self.nodes.len());
    }

    /// Drops datagrams between two nodes, but not TCP.
    pub fn block_udp(&mut self, a: usize, b: usize) {
        self.network.block_udp(a, b);
    }

    /// Repairs the network between all nodes.
    pub fn heal(&mut self) {
        self.network.heal();
    }

    /// Stalls a node for this time.
    pub fn stall(&mut self, node: usize, time: Duration, stall: Stall) {
        self.stalled.insert(node, (self.now + time, stall));
    }

    /// End of the time in which a node receives nothing.
    pub(super) fn stalled_until(&self, node: usize) -> Option<Instant> {
        self.stalled
            .get(&node)
            .map(|(until, _)| *until)
            .filter(|until| *until > self.now)
    }

    /// End of the time in which a node's timers do not run.
    pub(super) fn process_stalled_until(&self, node: usize) -> Option<Instant> {
        let (until, stall) = self.stalled.get(&node)?;
        (*stall == Stall::Process && *until > self.now).then_some(*until)
    }

    /// Time until a message that is sent now leaves the node.
    pub(super) fn send_delay(&self, node: usize) -> Duration {
        self.stalled_until(node)
            .map_or(Duration::ZERO, |until| until - self.now)
    }

    pub(super) fn is_reachable(&self, from: usize, to: usize) -> bool {
        self.nodes[to].is_powered && self.nodes[from].is_powered && !self.network.is_cut(from, to)
    }
}
