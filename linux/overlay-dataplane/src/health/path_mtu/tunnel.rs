//! Derives the state and round-trip time of a tunnel from its probes and acks.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use crate::health::samples::{Loss, PeerStatus};

/// The tunnel to another host, from [`DataPlane::tunnels`](crate::DataPlane::tunnels).
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Tunnel {
    /// In which directions packets pass.
    pub state: TunnelState,
    /// The round-trip time of the last probe that was answered. It includes the delays of both
    /// processes.
    pub round_trip: Option<Duration>,
    /// The largest IP packet that arrives at the other host, with the headers of the tunnel.
    pub mtu: Option<u16>,
    /// The smaller MTU of the two hosts' interfaces. If [`mtu`](Self::mtu) is less than this, the
    /// network between them drops large packets.
    pub interface_mtu: Option<u16>,
    /// Whether real traffic, or test packets that look like it, are repeatedly lost on the way to the other host.
    pub is_lossy: bool,
    /// Whether all of the latest test packets arrived. `None` if the other host has not reported on
    /// them, for example because it has not had its turn yet.
    pub passes_traffic: Option<bool>,
    pub(crate) loss: Option<Loss>,
    /// When the other host's last probe or ack arrived, which proves that its data plane was running then.
    pub last_heard: Option<Instant>,
}

/// In which directions packets pass through a [`Tunnel`]. Only a running data plane answers probes.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum TunnelState {
    /// The first probes have not completed yet.
    #[default]
    Unknown,
    /// At least one of the last three checks was answered.
    Up,
    /// The other host's probes arrive, but this host's probes go unanswered.
    ReceiveOnly,
    /// Nothing arrives from the other host.
    Silent,
}

impl Tunnel {
    /// Adds the results of the surveys to those of the path MTU probes.
    pub(crate) const fn with_samples(mut self, status: PeerStatus) -> Self {
        // The probes all use one source port, so a single dead link in a bond can silence them while the tunnel still
        // works.
        if status.answers_on_other_ports {
            self.state = TunnelState::Up;
        }
        self.is_lossy = status.loss.is_some();
        self.passes_traffic = status.has_passed;
        self.loss = status.loss;
        self
    }
}

/// The recent probes and acks of one peer.
#[derive(Debug, Default)]
pub(super) struct History {
    /// When the current check started. Cleared by its first ack.
    check_started: Option<Instant>,
    last_ack: Option<Instant>,
    last_probe: Option<Instant>,
    round_trip: Option<Duration>,
    outage: Option<Outage>,
    /// The checks that have ended without an ack, by nonce and start. The newest comes first.
    unanswered: VecDeque<(u64, Instant)>,
}

/// A run of consecutive checks that received no ack.
#[derive(Clone, Copy, Debug)]
struct Outage {
    since: Instant,
    checks: u8,
}

impl History {
    pub(super) fn start_check(&mut self, now: Instant) {
        self.check_started = Some(now);
    }

    pub(super) fn end_check(&mut self, now: Instant, nonce: u64) {
        // An ack clears `check_started`, so this check was answered.
        let Some(started) = self.check_started.take() else {
            return;
        };
        self.unanswered.push_front((nonce, started));
        self.unanswered.truncate(REMEMBERED_CHECKS);

        let outage = self.outage.get_or_insert(Outage {
            since: now,
            checks: 0,
        });
        outage.checks = outage.checks.saturating_add(1);
    }

    /// Records an ack for the current check.
    pub(super) fn handle_ack(&mut self, now: Instant) {
        if let Some(started) = self.check_started.take() {
            self.round_trip = Some(now.duration_since(started));
        }
        self.last_ack = Some(now);
        self.outage = None;
    }

    /// Records an ack that arrived after its check timed out, so that a slow tunnel is not considered
    /// broken.
    pub(super) fn handle_late_ack(&mut self, now: Instant, nonce: u64) {
        let position = self.unanswered.iter().position(|(sent, _)| *sent == nonce);
        if let Some((_, started)) = position.and_then(|position| self.unanswered.remove(position)) {
            self.round_trip = Some(now.duration_since(started));
            self.outage = None;
            self.last_ack = Some(now);
        }
    }

    pub(super) fn handle_probe(&mut self, now: Instant) {
        self.last_probe = Some(now);
    }

    /// Whether checks have been lost, but too few to call the tunnel broken.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.outage
            .is_some_and(|outage| outage.checks < LOST_CHECKS)
    }

    pub(super) const fn is_answering(&self) -> bool {
        self.outage.is_none()
    }

    /// `interval` is the longest time between two checks of the peer.
    pub(super) fn state(&self, now: Instant, interval: Duration) -> TunnelState {
        let Some(outage) = self.outage.filter(|outage| outage.checks >= LOST_CHECKS) else {
            return match self.last_ack {
                Some(_) => TunnelState::Up,
                None => TunnelState::Unknown,
            };
        };

        // Only probes received during the outage count. Allow three intervals, so that a single lost probe
        // does not flip the state.
        let is_heard = self
            .last_probe
            .is_some_and(|at| at > outage.since && now < at + interval * 3);
        if is_heard {
            TunnelState::ReceiveOnly
        } else {
            TunnelState::Silent
        }
    }

    /// How long to wait for an ack. Giving up too early would repeat the probes, and add to the queue that delays them.
    pub(super) fn ack_timeout(&self) -> Duration {
        (2 * self.round_trip.unwrap_or_default()).clamp(MIN_ACK_TIMEOUT, MAX_ACK_TIMEOUT)
    }

    pub(super) const fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }

    pub(super) fn last_heard(&self) -> Option<Instant> {
        self.last_ack.max(self.last_probe)
    }
}

/// A tunnel is broken after this many checks in a row without an ack. Each has two probes.
const LOST_CHECKS: u8 = 3;
const REMEMBERED_CHECKS: usize = 8;
const MIN_ACK_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_ACK_TIMEOUT: Duration = Duration::from_secs(8);
