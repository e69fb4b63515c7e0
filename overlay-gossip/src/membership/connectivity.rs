//! Whether this node is connected to the cluster.
//!
//! A node that receives nothing most likely has a problem of its own: its process was paused, or
//! its network is down. It declares no member dead until it has received messages without a gap for
//! a while. If it receives nothing for longer than the longest suspicion, it declares the other
//! members dead.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::Membership;
use super::suspicion::SuspicionTimeouts;
use crate::NodeName;

#[derive(Debug)]
pub(super) struct Connectivity {
    last_received: Instant,
    /// Since then, messages have arrived without a gap.
    connected_since: Instant,
}

impl Connectivity {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            last_received: now,
            connected_since: now,
        }
    }
}

impl Membership {
    /// A datagram of the cluster arrived from this address.
    pub(super) fn on_received(&mut self, now: Instant, from: SocketAddr) {
        self.members.received_from_addr(now, from);

        let silence = now.saturating_duration_since(self.connectivity.last_received);
        self.connectivity.last_received = now;
        if silence > self.max_gap() {
            self.connectivity.connected_since = now;
            self.probe_suspects(now);
        }
    }

    /// Whether messages have arrived without a gap for a while.
    pub(super) fn is_connected(&self, now: Instant) -> bool {
        if !self.config.detect_isolation {
            return true;
        }

        let silence = now.saturating_duration_since(self.connectivity.last_received);
        let connected_for = now.saturating_duration_since(self.connectivity.connected_since);
        silence <= self.max_gap() && connected_for >= self.max_gap()
    }

    /// Whether nothing was received since `then`, and for less than the longest suspicion.
    pub(super) fn is_isolated_since(&self, now: Instant, then: Instant) -> bool {
        // With one other member, its silence and this node's isolation look the same.
        if !self.config.detect_isolation || self.members.up() <= 2 {
            return false;
        }

        let last_received = self.connectivity.last_received;
        let timeouts = SuspicionTimeouts::new(self.members.up(), &self.config);
        last_received <= then && now.saturating_duration_since(last_received) < timeouts.max
    }

    /// After a gap, suspects get another chance to refute.
    fn probe_suspects(&mut self, now: Instant) {
        if !self.config.detect_isolation {
            return;
        }

        let suspects: Vec<NodeName> = self
            .suspicions
            .names()
            .take(MAX_PROBED_SUSPECTS)
            .cloned()
            .collect();
        for name in &suspects {
            self.probe_out_of_turn(now, name, self.config.probe_timeout);
        }
    }

    fn max_gap(&self) -> Duration {
        self.config.probe_interval * 2
    }
}

const MAX_PROBED_SUSPECTS: usize = 16;
