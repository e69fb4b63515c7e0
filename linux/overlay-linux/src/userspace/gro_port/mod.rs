//! Decides when encrypted datagrams go to a peer's [GRO port](super::TunnelSockets::gro_port).
//!
//! ```text
//!   a burst of data ─▶ probe to the GRO port   ─▶ ack ─┬─▶ a lease of one second
//!                      probe to the VXLAN port ─▶ ack ─┘
//! ```
//!
//! Nothing has to detect a failure: whatever stops the acks lets the lease expire, and traffic
//! returns to the VXLAN port. That port must answer too, so that blocking it still blocks the
//! tunnel. Only bursts cause probes, so there is no timer and quiet peers cost nothing.

mod probe;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::mem;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use overlay_core::Vni;

pub(super) use self::probe::{Probe, Target};

/// The peers of one network that have a GRO port, and which of them may currently be sent data there.
#[derive(Debug, Default)]
pub(super) struct Leases {
    peers: BTreeMap<IpAddr, Peer>,
    /// Randomly keyed, so that an off-path attacker cannot guess nonces and forge acks.
    nonces: RandomState,
}

/// Encrypted datagrams that were sent in one message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Burst {
    pub(super) vni: Vni,
    pub(super) datagrams: usize,
    pub(super) datagram_len: usize,
}

#[derive(Debug, Default)]
struct Peer {
    lease_end: Option<Instant>,
    next_round: Option<Instant>,
    round: Option<Round>,
    /// The longest datagram since the last round, which is what the next probes have to match.
    longest: usize,
    /// One bit for each recent round, set if the GRO port lost data, or was alone in losing its probe.
    failures: u16,
    /// Datagrams to the peer's GRO port, and from the peer to ours. Both wrap around.
    sent: u32,
    received: u32,
    /// The last ack for the GRO port, and `sent` at the time of its probe.
    last_ack: Option<(Probe, u32)>,
}

/// One probe to each port.
#[derive(Clone, Copy, Debug)]
struct Round {
    start: Instant,
    nonce: u64,
    has_vxlan_ack: bool,
    has_gro_ack: bool,
    sent: u32,
    has_lost_data: bool,
}

impl Leases {
    pub(super) fn set_peers(&mut self, vteps: &BTreeSet<IpAddr>) {
        self.peers.retain(|vtep, _| vteps.contains(vtep));
        for vtep in vteps {
            self.peers.entry(*vtep).or_default();
        }
    }

    /// Where to send encrypted datagrams for a peer.
    pub(super) fn target(&self, now: Instant, vtep: IpAddr) -> Target {
        match self.peers.get(&vtep).and_then(|peer| peer.lease_end) {
            Some(end) if now < end => Target::GroPort,
            Some(_) | None => Target::VxlanPort,
        }
    }

    /// Counts encrypted datagrams that were sent to the current [`target`](Self::target).
    pub(super) fn count_sent(&mut self, now: Instant, vtep: IpAddr, datagrams: usize) {
        if self.target(now, vtep) == Target::GroPort
            && let Some(peer) = self.peers.get_mut(&vtep)
        {
            add(&mut peer.sent, datagrams);
        }
    }

    /// Counts datagrams that have arrived at this node's GRO port.
    pub(super) fn count_received(&mut self, from: IpAddr, datagrams: usize) {
        if let Some(peer) = self.peers.get_mut(&from) {
            add(&mut peer.received, datagrams);
        }
    }

    /// Returns the probes to send and their length, if a round is due.
    pub(super) fn handle_burst(
        &mut self,
        now: Instant,
        vtep: IpAddr,
        burst: Burst,
    ) -> Option<([Probe; 2], usize)> {
        let peer = self.peers.get_mut(&vtep)?;
        peer.longest = peer.longest.max(burst.datagram_len);
        if burst.datagrams < MIN_BURST || peer.next_round.is_some_and(|next| now < next) {
            return None;
        }

        // A rate limit passes probes again as soon as the data has left the port. Stay away for a
        // while, or traffic would flap and keep using up the allowance of the port's other user.
        peer.end_round();
        if peer.failures.count_ones() >= MAX_FAILURES {
            *peer = Peer {
                next_round: Some(now + HOLD_DOWN),
                received: peer.received,
                ..Peer::default()
            };
            return None;
        }

        let nonce = self.nonces.hash_one((now, vtep));
        peer.next_round = Some(now + ROUND_INTERVAL);
        peer.round = Some(Round {
            start: now,
            nonce,
            has_vxlan_ack: false,
            has_gro_ack: false,
            sent: peer.sent,
            has_lost_data: false,
        });

        // The GRO port goes first, so that a queue that fills up in between is not blamed on it.
        let probes = [Target::GroPort, Target::VxlanPort].map(|target| Probe {
            is_ack: false,
            target,
            vni: burst.vni,
            nonce,
            received: 0,
            overflows: 0,
        });
        Some((probes, mem::take(&mut peer.longest)))
    }

    /// Handles a probe or an ack, and returns the ack to send. Strangers are ignored.
    pub(super) fn handle_probe(&mut self, from: IpAddr, probe: Probe) -> Option<Probe> {
        let peer = self.peers.get_mut(&from)?;
        if probe.is_ack {
            peer.handle_ack(probe);
            return None;
        }

        Some(Probe {
            is_ack: true,
            received: peer.received,
            ..probe
        })
    }
}

impl Peer {
    fn end_round(&mut self) {
        let Some(round) = self.round.take() else {
            return;
        };

        // If both probes were lost, the peer is restarting or overloaded, and the port is not to blame.
        let has_failed = round.has_lost_data || (round.has_vxlan_ack && !round.has_gro_ack);
        self.failures = (self.failures << 1) | u16::from(has_failed);
    }

    fn handle_ack(&mut self, ack: Probe) {
        let Some(round) = self.round.as_mut().filter(|round| round.nonce == ack.nonce) else {
            return;
        };
        match ack.target {
            Target::VxlanPort => round.has_vxlan_ack = true,
            Target::GroPort => round.has_gro_ack = true,
        }

        // A rate limit passes most probes, because TCP backs off. Only the counts give it away. If
        // the peer's own socket has overflowed, though, the slower port would make things worse.
        if ack.target == Target::GroPort
            && let Some((last, sent_before)) = self.last_ack.replace((ack, round.sent))
            && last.overflows == ack.overflows
        {
            let sent = round.sent.wrapping_sub(sent_before);
            let lost = sent.saturating_sub(ack.received.wrapping_sub(last.received));
            round.has_lost_data |= lost >= MIN_LOST.max(sent / LOSS_DIVISOR);
        }

        // Count from the probe, because a late ack says nothing about the path as it is now.
        if round.has_vxlan_ack && round.has_gro_ack {
            self.lease_end = Some(round.start + LEASE);
        }
    }
}

fn add(counter: &mut u32, datagrams: usize) {
    *counter = counter.wrapping_add(u32::try_from(datagrams).unwrap_or(u32::MAX));
}

/// A round has lost data if this many datagrams are missing, and at least 5 % of all.
const MIN_LOST: u32 = 4;
const LOSS_DIVISOR: u32 = 20;
/// Shorter bursts gain too little from being merged.
const MIN_BURST: usize = 4;
/// Also the longest round-trip time at which a steady sender gets a lease.
const ROUND_INTERVAL: Duration = Duration::from_millis(300);
/// Outlasts two lost rounds, and bounds the outage when the port is suddenly blocked.
const LEASE: Duration = Duration::from_secs(1);
/// This many failures within 16 rounds start the hold-down.
const MAX_FAILURES: u32 = 2;
const HOLD_DOWN: Duration = Duration::from_secs(30);
