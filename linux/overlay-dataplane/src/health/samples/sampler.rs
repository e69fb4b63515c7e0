//! Decides which peers to survey, and when a loss is persistent enough to report.
//!
//! Each round spot-checks one peer with eight samples, however large the cluster is. If any is lost,
//! full surveys repeat the same flows until the loss is confirmed or has gone away.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use overlay_linux::{link::Vxlan, nft::Counter};
use rand::{Rng, SeedableRng, rngs::StdRng};

use super::{
    environment::Environment,
    message::Message,
    outcome::{Loss, LostSamples},
    packet::{self, Template},
    responder::Responder,
    survey::{End, Survey},
    traffic::{Reading, TrafficCheck},
};

#[derive(Debug)]
pub(crate) struct Sampler {
    peers: BTreeMap<IpAddr, Peer>,
    /// All peers, in the order of their next spot checks.
    turns: VecDeque<IpAddr>,
    /// The peers that are silent or have lost packets, in the order of their next surveys.
    watched: VecDeque<IpAddr>,
    surveys: BTreeMap<u32, Survey>,
    responder: Responder,
    next_round: Instant,
    updates: VecDeque<(IpAddr, PeerStatus)>,
    rng: StdRng,
}

/// What the surveys show about the tunnel to one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerStatus {
    /// Whether the peer answers surveys even though it does not answer the path MTU probes.
    pub(crate) answers_on_other_ports: bool,
    /// Whether every sample of the last survey arrived; `None` if there was no report.
    pub(crate) has_passed: Option<bool>,
    pub(crate) loss: Option<Loss>,
}

#[derive(Debug, Default)]
struct Peer {
    status: PeerStatus,
    is_silent: bool,
    is_surveyed: bool,
    /// The flows in which samples were lost.
    suspect: Option<Template>,
    /// The number of consecutive full surveys that lost samples.
    confirmations: u8,
    traffic: TrafficCheck,
    /// The real traffic that had been sent when the running survey began.
    sent_before: Option<Counter>,
}

impl Sampler {
    pub(crate) fn new(now: Instant, seed: u64) -> Self {
        Self {
            peers: BTreeMap::new(),
            turns: VecDeque::new(),
            watched: VecDeque::new(),
            surveys: BTreeMap::new(),
            responder: Responder::default(),
            next_round: now + ROUND,
            updates: VecDeque::new(),
            rng: StdRng::seed_from_u64(seed),
        }
    }

    pub(crate) fn configure(&mut self, vteps: &BTreeSet<IpAddr>) {
        if self.peers.keys().eq(vteps) {
            return;
        }
        self.peers.retain(|vtep, _| vteps.contains(vtep));
        self.turns.retain(|vtep| vteps.contains(vtep));
        self.watched.retain(|vtep| vteps.contains(vtep));

        // A random order keeps the hosts of a cluster from all surveying the same peer at once.
        for &vtep in vteps {
            self.peers.entry(vtep).or_insert_with(|| {
                self.turns
                    .insert(self.rng.random_range(0..=self.turns.len()), vtep);
                Peer::default()
            });
        }
    }

    /// Records whether a peer's path MTU probes go unanswered. They all use one source port, so it
    /// takes a survey to tell a dead tunnel from one dead link among several.
    pub(crate) fn set_silent(&mut self, vtep: IpAddr, is_silent: bool) {
        if let Some(peer) = self.peers.get_mut(&vtep)
            && mem::replace(&mut peer.is_silent, is_silent) != is_silent
        {
            peer.status.answers_on_other_ports = false;
            self.publish(vtep);
        }
    }

    /// Handles a UDP payload, ignoring everything but the samples and messages of known peers.
    pub(crate) fn handle_datagram(
        &mut self,
        now: Instant,
        env: &impl Environment,
        from: SocketAddr,
        payload: &[u8],
    ) {
        let vtep = from.ip();
        if !self.peers.contains_key(&vtep) {
            return;
        }
        let Some((id, message)) = Message::parse(payload) else {
            if let Some((short_id, sample)) = packet::parse(payload) {
                self.responder.record(vtep, short_id, sample);
            }
            return;
        };

        let reply = match message {
            Message::Open { vni, is_full } => {
                Some(self.responder.open(env, vtep, id, vni, is_full))
            }
            Message::Query { is_final } => self.responder.report(env, vtep, id, is_final),
            Message::Ready { .. } | Message::Report { .. } => {
                let survey = self
                    .surveys
                    .get_mut(&id)
                    .filter(|survey| survey.peer == vtep);
                if let Some(end) = survey.and_then(|survey| survey.handle_reply(now, env, message))
                {
                    self.finish(now, env, id, end);
                }
                None
            }
        };

        // Mirroring the source port makes each retry try a different path in both directions.
        if let Some(reply) = reply {
            let port = Some(from.port()).filter(|port| Vxlan::SOURCE_PORTS.contains(port));
            env.send(port, vtep, &reply.emit(id));
        }
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant, env: &impl Environment) {
        if self.next_round <= now {
            self.next_round = now + ROUND;

            // Two watched peers and one in regular rotation, so that faulty tunnels cannot starve the spot checks.
            let due = [
                rotate(&mut self.watched),
                rotate(&mut self.watched),
                rotate(&mut self.turns),
            ];
            for vtep in due.into_iter().flatten() {
                self.start(now, env, vtep);
            }
        }

        let ended: Vec<_> = self
            .surveys
            .iter_mut()
            .filter_map(|(id, survey)| Some((*id, survey.handle_timeout(now, env)?)))
            .collect();
        for (id, end) in ended {
            self.finish(now, env, id, end);
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let round = (!self.peers.is_empty()).then_some(self.next_round);
        self.surveys
            .values()
            .map(|survey| survey.deadline)
            .chain(round)
            .min()
    }

    pub(crate) fn poll_output(&mut self) -> Option<(IpAddr, PeerStatus)> {
        self.updates.pop_front()
    }

    fn start(&mut self, now: Instant, env: &impl Environment, vtep: IpAddr) {
        let Some(peer) = self.peers.get_mut(&vtep).filter(|peer| !peer.is_surveyed) else {
            return;
        };

        // After a loss, repeat exactly the same flows, since the fault may affect only those.
        let Some(template) = peer.suspect.or_else(|| env.choose_template(vtep)) else {
            return;
        };

        peer.is_surveyed = true;
        peer.sent_before = env.sent_to(vtep);
        let id = self.rng.random();
        self.surveys.insert(
            id,
            Survey::new(now, id, vtep, template, peer.suspect.is_some()),
        );
    }

    fn finish(&mut self, now: Instant, env: &impl Environment, id: u32, end: End) {
        let Some(survey) = self.surveys.remove(&id) else {
            return;
        };
        let Some(peer) = self.peers.get_mut(&survey.peer) else {
            return;
        };

        let had_loss = peer.status.loss.is_some();
        peer.record_samples(&survey, end);
        peer.record_traffic(now, end, env.sent_to(survey.peer));

        // One repair often fixes many tunnels, so look at the next ones right away.
        if had_loss && peer.status.loss.is_none() {
            self.next_round = now;
        }
        self.publish(survey.peer);
    }

    /// Reports a peer's status, and queues its next survey if it needs one out of turn.
    fn publish(&mut self, vtep: IpAddr) {
        let Some(peer) = self.peers.get(&vtep) else {
            return;
        };
        self.updates.push_back((vtep, peer.status));

        // An unconfirmed loss goes first, so that a fault of many tunnels is reported just as quickly.
        self.watched.retain(|watched| *watched != vtep);
        if peer.suspect.is_some() && peer.status.loss.is_none() {
            self.watched.push_front(vtep);
        } else if peer.suspect.is_some() || peer.is_silent || peer.traffic.is_suspect() {
            self.watched.push_back(vtep);
        }
    }
}

impl Peer {
    fn record_samples(&mut self, survey: &Survey, end: End) {
        self.is_surveyed = false;
        self.status.answers_on_other_ports = self.is_silent && !matches!(end, End::Unanswered);
        self.status.has_passed = None;

        match end {
            End::Reported { lost, .. } => {
                self.status.has_passed = Some(lost.is_none());
                match lost {
                    Some(lost) => self.record_lost_samples(survey, lost),
                    None => self.clear(),
                }
            }
            // A lossy tunnel loses control messages too, which must not end its finding.
            End::Unanswered if self.confirmations >= CONFIRMATIONS => {}
            End::Unanswered | End::Skipped => self.clear(),
        }
    }

    fn record_lost_samples(&mut self, survey: &Survey, lost: LostSamples) {
        // It takes more loss to raise a finding than to keep it, so that it does not flap.
        if survey.is_full && lost.count < MIN_LOST && self.confirmations < CONFIRMATIONS {
            return self.clear();
        }

        // A spot check only raises the suspicion. It has too few samples to count as a confirmation.
        self.suspect = Some(survey.template);
        self.confirmations = self.confirmations.saturating_add(survey.is_full.into());
        self.status.loss = (self.confirmations >= CONFIRMATIONS).then_some(Loss::Samples {
            vni: survey.template.vni,
            lost,
        });
    }

    fn record_traffic(&mut self, now: Instant, end: End, sent_after: Option<Counter>) {
        match end {
            End::Reported { received, .. } if self.suspect.is_none() => {
                if let (Some(sent_before), Some(received), Some(sent_after)) =
                    (self.sent_before, received, sent_after)
                {
                    let reading = Reading {
                        sent_before,
                        received,
                        sent_after,
                    };
                    self.traffic.record(now, reading);
                } else {
                    self.traffic = TrafficCheck::default();
                }
            }
            // An outage, a restart or lost samples already explain any missing traffic, and more precisely, so restart
            // the comparison.
            End::Reported { .. } | End::Unanswered | End::Skipped => {
                self.traffic = TrafficCheck::default()
            }
        }

        if let Some(percent) = self.traffic.lost_percent() {
            self.status.loss = Some(Loss::Traffic { percent });
        }
    }

    const fn clear(&mut self) {
        self.suspect = None;
        self.confirmations = 0;
        self.status.loss = None;
    }
}

/// Moves the first peer to the back of the queue, and returns it.
fn rotate(queue: &mut VecDeque<IpAddr>) -> Option<IpAddr> {
    let first = queue.pop_front()?;
    queue.push_back(first);
    Some(first)
}

const ROUND: Duration = Duration::from_secs(2);
/// Three rounds outlast a short outage, and give the networks time to adapt to a smaller path MTU.
const CONFIRMATIONS: u8 = 3;

/// A full survey must lose at least this many samples to count towards a new finding.
const MIN_LOST: u32 = 2;
