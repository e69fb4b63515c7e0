//! Detects when this node itself has lost contact with the cluster.
//!
//! A node that hears from no one has most likely been paused or lost its own network, so it should
//! not blame its peers. It holds off declaring members dead until messages have been arriving
//! steadily again, or until the silence has outlasted the maximum suspicion timeout.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::Membership;
use super::suspicion::SuspicionTimeouts;
use crate::NodeName;

#[derive(Debug)]
pub(super) struct Connectivity {
    last_received: Instant,
    /// When the last gap in incoming messages ended.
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
    /// Records the arrival of a valid datagram.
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
        if !self.config.tuning.detect_isolation {
            return true;
        }

        let silence = now.saturating_duration_since(self.connectivity.last_received);
        let connected_for = now.saturating_duration_since(self.connectivity.connected_since);
        silence <= self.max_gap() && connected_for >= self.max_gap()
    }

    /// Whether we have heard nothing since `then` and should still assume that the fault is ours.
    pub(super) fn is_isolated_since(&self, now: Instant, then: Instant) -> bool {
        // With one other member, its silence and this node's isolation look the same.
        if !self.config.tuning.detect_isolation || self.members.up() <= 2 {
            return false;
        }

        let last_received = self.connectivity.last_received;
        let timeouts = SuspicionTimeouts::new(self.members.up(), &self.config);
        last_received <= then && now.saturating_duration_since(last_received) < timeouts.max
    }

    /// The extra time that a slow link gets for one exchange. It allows for a queue that is still growing.
    pub(super) fn link_allowance(&self, addr: SocketAddr) -> Duration {
        let round_trip = self.round_trips.get(&addr.ip()).copied();
        round_trip.unwrap_or_default().min(MAX_ROUND_TRIP) * 2
    }

    /// Gives suspects another chance after a gap, during which we may have missed their
    /// refutations.
    fn probe_suspects(&mut self, now: Instant) {
        if !self.config.tuning.detect_isolation {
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

    /// The longest silence that is considered normal. A connected node receives an ack in every probe interval, so this
    /// tolerates one failed probe.
    fn max_gap(&self) -> Duration {
        self.config.probe_interval * 2
    }
}

const MAX_ROUND_TRIP: Duration = Duration::from_secs(60);
/// Limits the burst of probes after a gap.
const MAX_PROBED_SUSPECTS: usize = 16;
