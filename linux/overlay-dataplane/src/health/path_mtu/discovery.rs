//! Probes the other hosts, answers their probes, and computes the path MTU of the cluster.
//!
//! Only peers that are new, silent or behind a narrow path are probed unasked. For the others,
//! the [sampler](crate::health::samples) sets the pace.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    net::IpAddr,
    time::{Duration, Instant},
};

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    message::{Kind, Message},
    search::{MIN_SIZE, Outcome, Search},
    tunnel::{History, Tunnel, TunnelState},
};
use crate::pace::Pace;

/// The path MTU discovery state machine of one host.
#[derive(Debug)]
pub(crate) struct Discovery {
    interface_mtu: u16,
    peers: BTreeMap<IpAddr, Peer>,
    /// The peers with a search in progress, ordered by the end of their current round.
    rounds: BTreeSet<(Instant, IpAddr)>,
    /// The peers that wait for a search, ordered by its start.
    checks: BTreeSet<(Instant, IpAddr)>,
    /// The earliest time at which the next round may start.
    next_round: Instant,
    round_spacing: Duration,
    former: Option<FormerResult>,
    /// The smallest MTU that this host has measured itself.
    limit: u16,
    /// The last [`Output::PathMtu`].
    path_mtu: Option<u16>,
    outputs: VecDeque<Output>,
    rng: StdRng,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Output {
    Transmit {
        to: IpAddr,
        message: Message,
    },
    /// The MTU of the path to a peer differs from what was assumed.
    Measured {
        peer: IpAddr,
        mtu: u16,
    },
    /// A check of a peer has completed, or one of its probes has arrived.
    Observed {
        peer: IpAddr,
        tunnel: Tunnel,
    },
    /// The cluster's path MTU has changed. `None` means that it equals this host's interface MTU.
    PathMtu(Option<u16>),
}

/// What is known about a peer. The MTUs are kept while it does not respond.
#[derive(Debug)]
struct Peer {
    /// The measured MTU of the path to this peer.
    measured: Option<u16>,
    /// The smallest MTU that the peer has measured itself, from the first ack of the last search.
    limit: Option<u16>,
    /// The MTU of its interface, from its last ack.
    interface_mtu: Option<u16>,
    history: History,
    search: Option<Search>,
    /// Its entry in `rounds` if it has a search, or in `checks` if it waits for one.
    deadline: Instant,
    /// Whether another check was requested during the current search, and should start right after it.
    is_check_due: bool,
}

/// The path MTU from before a restart, which stays in force until the peers have had time to respond.
#[derive(Clone, Copy, Debug)]
struct FormerResult {
    mtu: u16,
    expires: Instant,
}

impl Discovery {
    /// Creates the state machine. `path_mtu` is the result currently in use, such as one saved before a restart.
    pub(crate) fn new(path_mtu: Option<u16>, now: Instant, seed: u64) -> Self {
        let expires = now + FORMER_RESULT_LIFETIME;
        Self {
            interface_mtu: u16::MAX,
            peers: BTreeMap::new(),
            rounds: BTreeSet::new(),
            checks: BTreeSet::new(),
            next_round: now,
            round_spacing: ROUND_SPACING,
            former: path_mtu.map(|mtu| FormerResult { mtu, expires }),
            limit: u16::MAX,
            path_mtu,
            outputs: VecDeque::new(),
            rng: StdRng::seed_from_u64(seed),
        }
    }

    /// Sets the MTU of this host's interface, and the VTEPs of the other hosts.
    pub(crate) fn configure(&mut self, now: Instant, interface_mtu: u16, vteps: &BTreeSet<IpAddr>) {
        let had_peers = !self.peers.is_empty();
        if !had_peers {
            self.limit = self
                .former
                .map_or(interface_mtu, |former| former.mtu.min(interface_mtu));
        }

        self.peers.retain(|vtep, _| vteps.contains(vtep));
        self.rounds.retain(|(_, vtep)| vteps.contains(vtep));
        self.checks.retain(|(_, vtep)| vteps.contains(vtep));

        let added: Vec<IpAddr> = vteps
            .iter()
            .copied()
            .filter(|vtep| !self.peers.contains_key(vtep))
            .collect();
        for (position, vtep) in (0_u32..).zip(added) {
            // Spread out the first checks when joining a large cluster: peers ignore this host until they
            // learn of it, and then probe it themselves. After a restart, however, the stored result must
            // be confirmed before it expires.
            let mut deadline = now;
            if self.former.is_none() {
                deadline += SHORT_SPACING * position.saturating_sub(FIRST_CHECKS_AT_ONCE);
            }
            let peer = Peer {
                measured: None,
                limit: None,
                interface_mtu: None,
                history: History::default(),
                search: None,
                deadline,
                is_check_due: false,
            };
            self.peers.insert(vtep, peer);
            self.checks.insert((deadline, vtep));
        }

        let former_mtu = mem::replace(&mut self.interface_mtu, interface_mtu);
        if former_mtu != interface_mtu && had_peers {
            self.check_all_soon(now);
        }
        self.update_results(now);
    }

    /// Spaces out the probes of an overloaded host, which are otherwise sent in bursts.
    pub(crate) fn set_slowdown(&mut self, factor: u32) {
        // A restarted host has to confirm its stored result before that expires.
        let steps = if self.former.is_some() { 0 } else { factor - 1 };
        self.round_spacing = ROUND_SPACING + SHORT_SPACING * steps;
    }

    /// Handles a probe or an ack. Messages from unknown senders are ignored.
    pub(crate) fn handle_input(&mut self, now: Instant, from: IpAddr, message: Message) {
        match message.kind {
            Kind::Probe => self.handle_probe(now, from, message),
            Kind::Ack | Kind::Warning => self.handle_ack(now, from, message),
        }
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        let expired = self.former.take_if(|former| former.expires <= now);
        if expired.is_some() {
            self.update_results(now);
        }

        // Advance running searches before starting new ones, so that few run at once and each finishes quickly.
        while self.next_round <= now {
            if let Some(vtep) = pop_due(&mut self.rounds, now) {
                self.end_round(now, vtep);
            } else if let Some(vtep) = pop_due(&mut self.checks, now) {
                self.start_search(now, vtep);
            } else {
                break;
            }
        }
    }

    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let deadlines = self
            .rounds
            .first()
            .into_iter()
            .chain(self.checks.first())
            .map(|(deadline, _)| self.next_round.max(*deadline));
        deadlines
            .chain(self.former.map(|former| former.expires))
            .min()
    }

    /// A probe that belongs to no search, so its ack is ignored here.
    pub(crate) const fn probe(&self, size: u16, nonce: u64) -> Message {
        Message {
            kind: Kind::Probe,
            size,
            limit: self.limit,
            interface_mtu: self.interface_mtu,
            nonce,
        }
    }

    fn handle_probe(&mut self, now: Instant, from: IpAddr, probe: Message) {
        let interval = outage_interval(self.peers.len());
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };

        // Read the state before recording the probe, which would end the silence.
        let has_returned = peer.history.state(now, interval) == TunnelState::Silent;
        peer.history.handle_probe(now);

        // A probe's source address may be forged, so a new limit in it only triggers a check of our own.
        // That is unnecessary if the first search is already running, as it is when two new hosts probe
        // each other.
        let is_asking = peer.limit.is_none() && peer.search.is_some();
        if has_returned || (peer.limit != Some(probe.limit) && !is_asking) {
            self.check_soon(now, from);
        }
        self.report_tunnel(now, from);

        let message = Message {
            kind: Kind::Ack,
            limit: self.limit,
            interface_mtu: self.interface_mtu,
            ..probe
        };
        self.outputs
            .push_back(Output::Transmit { to: from, message });
    }

    fn handle_ack(&mut self, now: Instant, from: IpAddr, ack: Message) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let Some(search) = peer
            .search
            .as_mut()
            .filter(|search| search.nonce == ack.nonce)
        else {
            peer.history.handle_late_ack(now, ack.nonce);
            return;
        };
        peer.history.handle_ack(now);
        peer.interface_mtu = Some(ack.interface_mtu);

        // An ack shows that the peer is responding, so shorten the round from the full timeout to the time that
        // reordered acks need.
        let is_first = !search.has_ack();
        if search.handle_ack(ack.size) {
            self.rounds.remove(&(peer.deadline, from));
            peer.deadline = now + REORDER_WINDOW;
            self.rounds.insert((peer.deadline, from));
        }
        let is_complete = search.is_complete();
        let deadline = peer.deadline;

        // Use only the first ack of a search, since a reordered one could carry an outdated limit.
        if is_first && peer.limit.replace(ack.limit) != Some(ack.limit) {
            self.update_results(now);
        }

        // Usually the largest probe passes, and there is no need to wait for more acks.
        if is_complete {
            self.rounds.remove(&(deadline, from));
            self.end_round(now, from);
        }
    }

    fn start_search(&mut self, now: Instant, vtep: IpAddr) {
        let Some(peer) = self.peers.get_mut(&vtep) else {
            return;
        };

        peer.history.start_check(now);
        let expected = peer.measured.unwrap_or(self.interface_mtu);
        peer.search = Some(Search::new(self.rng.random(), expected, self.interface_mtu));
        self.start_round(now, vtep);
    }

    fn start_round(&mut self, now: Instant, vtep: IpAddr) {
        let Some(peer) = self.peers.get_mut(&vtep) else {
            return;
        };
        let Some(search) = &peer.search else {
            return;
        };

        for &size in search.sizes() {
            let message = Message {
                kind: Kind::Probe,
                size,
                limit: self.limit,
                interface_mtu: self.interface_mtu,
                nonce: search.nonce,
            };
            self.outputs
                .push_back(Output::Transmit { to: vtep, message });
        }

        peer.deadline = now + peer.history.ack_timeout();
        self.rounds.insert((peer.deadline, vtep));
        self.next_round = now + self.round_spacing;
    }

    fn end_round(&mut self, now: Instant, vtep: IpAddr) {
        let Some(peer) = self.peers.get_mut(&vtep) else {
            return;
        };
        let Some(search) = &mut peer.search else {
            return;
        };

        match search.end_round() {
            Outcome::NextRound => return self.start_round(now, vtep),
            Outcome::NoAnswer => self.end_search(now, vtep),
            Outcome::Found(mtu) => {
                self.set_measured(now, vtep, mtu);
                self.end_search(now, vtep);
            }
        }
        self.report_tunnel(now, vtep);
    }

    fn end_search(&mut self, now: Instant, vtep: IpAddr) {
        let silent_peers = self
            .peers
            .values()
            .filter(|peer| !peer.history.is_answering())
            .count();
        let rank = (1..)
            .zip(self.narrow_paths())
            .find(|&(_, peer)| peer == vtep);

        let Some(peer) = self.peers.get_mut(&vtep) else {
            return;
        };
        if let Some(search) = peer.search.take() {
            peer.history.end_check(now, search.nonce);
        }

        // Check again immediately if that was requested, or if a lost check has yet to be confirmed as an outage.
        peer.deadline = now;
        let is_check_due = mem::take(&mut peer.is_check_due);
        if !is_check_due && !peer.history.is_in_doubt() {
            let interval = if !peer.history.is_answering() {
                outage_interval(silent_peers)
            } else if let Some((rank, _)) = rank {
                // Traffic keeps to the measured MTU, so it would never show that the path has been repaired.
                // The narrowest one sets the limit, so the others can wait longer.
                Pace::SLOW * rank
            } else {
                return;
            };

            // The jitter keeps hosts that have started together from probing together.
            peer.deadline += interval.mul_f32(self.rng.random_range(0.75..1.0));
        }
        self.checks.insert((peer.deadline, vtep));
    }

    /// The answering peers whose path MTU is below that of our interface, the narrowest first.
    fn narrow_paths(&self) -> Vec<IpAddr> {
        let paths: BTreeSet<(u16, IpAddr)> = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.history.is_answering())
            .filter_map(|(&vtep, peer)| Some((peer.measured?, vtep)))
            .filter(|&(mtu, _)| mtu < self.interface_mtu)
            .collect();
        paths.into_iter().map(|(_, vtep)| vtep).collect()
    }

    fn report_tunnel(&mut self, now: Instant, vtep: IpAddr) {
        let Some(peer) = self.peers.get(&vtep) else {
            return;
        };

        let tunnel = Tunnel {
            state: peer.history.state(now, outage_interval(self.peers.len())),
            round_trip: peer.history.round_trip(),
            mtu: peer.measured,
            interface_mtu: peer.interface_mtu.map(|mtu| mtu.min(self.interface_mtu)),
            last_heard: peer.history.last_heard(),
            ..Tunnel::default()
        };
        self.outputs
            .push_back(Output::Observed { peer: vtep, tunnel });
    }

    fn set_measured(&mut self, now: Instant, vtep: IpAddr, mtu: u16) {
        let Some(peer) = self.peers.get_mut(&vtep) else {
            return;
        };

        let assumed = peer.measured.replace(mtu).unwrap_or(self.interface_mtu);
        if mtu != assumed {
            self.outputs.push_back(Output::Measured { peer: vtep, mtu });
            self.update_results(now);
        }

        // Narrow paths often have a common cause.
        if mtu > assumed {
            for other in self.narrow_paths() {
                self.check_soon(now, other);
            }
        }
    }

    /// Recomputes this host's limit and the cluster's path MTU.
    fn update_results(&mut self, now: Instant) {
        let measured = self.peers.values().filter_map(|peer| peer.measured);
        let limit = measured
            .chain(self.former.map(|former| former.mtu))
            .fold(self.interface_mtu, u16::min);

        // Announce the new limit: a peer that sees it in a probe will verify it with a check of its own.
        if mem::replace(&mut self.limit, limit) != limit {
            self.check_all_soon(now);
        }

        // Peers' limits affect the result but are never re-advertised, or a small one would circulate
        // forever.
        let smallest = self
            .peers
            .values()
            .filter_map(|peer| peer.limit)
            .fold(limit, u16::min)
            .max(MIN_SIZE);

        let path_mtu = (smallest < self.interface_mtu).then_some(smallest);
        if mem::replace(&mut self.path_mtu, path_mtu) != path_mtu {
            self.outputs.push_back(Output::PathMtu(path_mtu));
        }
    }

    fn check_all_soon(&mut self, now: Instant) {
        let vteps: Vec<IpAddr> = self.peers.keys().copied().collect();
        for vtep in vteps {
            self.check_soon(now, vtep);
        }
    }

    /// Schedules a check of the peer now, or right after the current search if there is one.
    pub(crate) fn check_soon(&mut self, now: Instant, vtep: IpAddr) {
        let Some(peer) = self.peers.get_mut(&vtep) else {
            return;
        };
        if peer.search.is_some() {
            peer.is_check_due = true;
            return;
        }

        if !self.checks.remove(&(peer.deadline, vtep)) || peer.deadline > now {
            peer.deadline = now;
        }
        self.checks.insert((peer.deadline, vtep));
    }
}

/// The time between two checks of a peer that does not answer. All such peers together get at most ten per second.
fn outage_interval(silent_peers: usize) -> Duration {
    RETRY_INTERVAL.max(SHORT_SPACING * u32::try_from(silent_peers).unwrap_or(u32::MAX))
}

fn pop_due(queue: &mut BTreeSet<(Instant, IpAddr)>, now: Instant) -> Option<IpAddr> {
    let &(deadline, vtep) = queue.first()?;
    if deadline > now {
        return None;
    }

    queue.pop_first();
    Some(vtep)
}

const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The time per host between checks of those that are new or are not responding.
const SHORT_SPACING: Duration = Duration::from_millis(100);

/// How many new peers are checked immediately before `SHORT_SPACING` applies.
const FIRST_CHECKS_AT_ONCE: u32 = 16;
/// The minimum time between any two rounds, across all peers, which limits the burst of probes after a change.
const ROUND_SPACING: Duration = Duration::from_millis(5);
/// A round ends this long after its first ack. Later acks still count for its search.
const REORDER_WINDOW: Duration = Duration::from_millis(30);
const FORMER_RESULT_LIFETIME: Duration = Duration::from_secs(10);
