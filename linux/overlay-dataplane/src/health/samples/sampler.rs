//! Decides when a tunnel is checked, and when a loss is persistent enough to report.
//!
//! A check consists of eight samples, and of the other probes of that tunnel. It takes place as soon as a
//! count goes unanswered or does not add up, and in the tunnel's [turn](super::turns) while the pace is quick. If a
//! sample is lost, full surveys repeat the same flows until the loss is confirmed or has gone away.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    net::{IpAddr, SocketAddr},
    time::Instant,
};

use overlay_linux::{link::Vxlan, nft::Counter};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    environment::Environment,
    message::Message,
    outcome::{Loss, LostSamples},
    packet::{self, Template},
    responder::Responder,
    survey::{End, Survey},
    traffic::{Reading, TrafficCheck},
    turns::{Turns, rotate},
};

#[derive(Debug)]
pub(crate) struct Sampler {
    peers: BTreeMap<IpAddr, Peer>,
    turns: Turns,
    counts: BTreeMap<IpAddr, Count>,
    /// The peers that are silent or have lost packets, in the order of their next surveys.
    watched: VecDeque<IpAddr>,
    surveys: BTreeMap<u32, Survey>,
    responder: Responder,
    events: VecDeque<(IpAddr, Event)>,
    rng: StdRng,
}

/// What has happened to the tunnel to a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    /// It has carried real traffic lately.
    Used,
    /// It is being checked, so its other probes are due too.
    Checking,
    Surveyed(PeerStatus),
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
    /// How many rounds late the last count was answered.
    lateness: u8,
    /// The real traffic that had been sent when the last survey began.
    sent_before: Option<Counter>,
}

/// A count that has not been answered yet.
#[derive(Debug)]
struct Count {
    id: u32,
    /// In rounds.
    age: u8,
    /// The real traffic that was sent before it; `None` once a survey has overtaken it.
    sent_before: Option<Counter>,
}

impl Sampler {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            peers: BTreeMap::new(),
            turns: Turns::default(),
            counts: BTreeMap::new(),
            watched: VecDeque::new(),
            surveys: BTreeMap::new(),
            responder: Responder::default(),
            events: VecDeque::new(),
            rng: StdRng::seed_from_u64(seed),
        }
    }

    pub(crate) fn configure(&mut self, vteps: &BTreeSet<IpAddr>) {
        if self.peers.keys().eq(vteps) {
            return;
        }
        self.peers.retain(|vtep, _| vteps.contains(vtep));
        self.turns.retain(vteps);
        self.watched.retain(|vtep| vteps.contains(vtep));

        for &vtep in vteps {
            self.peers.entry(vtep).or_insert_with(|| {
                self.turns.add(vtep, &mut self.rng);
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
            Message::Count => Some(Message::Report {
                is_final: true,
                arrived: 0,
                checksum_errors: 0,
                received: env.received_from(vtep),
            }),
            Message::Report { received, .. }
                if self.counts.get(&vtep).is_some_and(|count| count.id == id) =>
            {
                self.finish_count(now, env, vtep, received);
                None
            }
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

    /// Call this every [`Pace::ROUND`](crate::pace::Pace::ROUND).
    pub(crate) fn start_round(&mut self, now: Instant, env: &impl Environment, is_quick: bool) {
        let mut overdue = Vec::new();
        self.counts.retain(|vtep, count| {
            if self
                .peers
                .get(vtep)
                .is_some_and(|peer| peer.lateness == count.age)
            {
                overdue.push(*vtep);
            }
            count.age += 1;
            count.age <= MAX_LATENESS
        });

        for vtep in overdue {
            self.start(now, env, vtep);
        }
        self.survey_watched(now, env);
        if is_quick && let Some(vtep) = self.turns.next_check() {
            self.start(now, env, vtep);
        }

        for vtep in self.turns.next_used(env.sent_bytes()) {
            self.events.push_back((vtep, Event::Used));
            self.start_count(env, vtep);
        }
        if let Some(vtep) = self.turns.next_count() {
            self.start_count(env, vtep);
        }
    }

    /// Refreshes the oldest results, which in a small cluster are all of them.
    pub(crate) fn catch_up(&mut self, now: Instant, env: &impl Environment) {
        for _ in 0..CHECKS_TO_CATCH_UP {
            if let Some(vtep) = self.turns.next_check() {
                self.start(now, env, vtep);
            }
        }
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant, env: &impl Environment) {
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
        self.surveys.values().map(|survey| survey.deadline).min()
    }

    pub(crate) fn poll_output(&mut self) -> Option<(IpAddr, Event)> {
        self.events.pop_front()
    }

    fn start_count(&mut self, env: &impl Environment, vtep: IpAddr) {
        // A survey has its own report, and a suspect will get one.
        let is_calm = self.peers.get(&vtep).is_some_and(Peer::is_calm);
        if is_calm && !self.counts.contains_key(&vtep) {
            let id = self.rng.random();
            self.counts.insert(
                vtep,
                Count {
                    id,
                    age: 0,
                    sent_before: env.sent_to(vtep),
                },
            );
            env.send(None, vtep, &Message::Count.emit(id));
        }
    }

    fn finish_count(
        &mut self,
        now: Instant,
        env: &impl Environment,
        vtep: IpAddr,
        received: Option<u64>,
    ) {
        let Some((count, peer)) = self.counts.remove(&vtep).zip(self.peers.get_mut(&vtep)) else {
            return;
        };
        peer.lateness = count.age;

        let sent = count.sent_before;
        if sent.is_none() {
            return;
        }
        peer.record_traffic(now, sent, received, env.sent_to(vtep));

        let bytes = |counter: Option<Counter>| counter.map_or(0, |counter| counter.bytes);
        let is_busy = bytes(sent).abs_diff(bytes(peer.sent_before)) > BYTES_PER_CHECK;
        if is_busy || peer.traffic.is_suspect() {
            self.start(now, env, vtep);
        }
    }

    fn survey_watched(&mut self, now: Instant, env: &impl Environment) {
        for _ in 0..WATCHED_PER_ROUND {
            if let Some(vtep) = rotate(&mut self.watched) {
                self.start(now, env, vtep);
            }
        }
    }

    fn start(&mut self, now: Instant, env: &impl Environment, vtep: IpAddr) {
        let Some(peer) = self.peers.get_mut(&vtep).filter(|peer| !peer.is_surveyed) else {
            return;
        };
        if let Some(count) = self.counts.get_mut(&vtep) {
            count.sent_before = None;
        }
        self.events.push_back((vtep, Event::Checking));
        peer.sent_before = env.sent_to(vtep);

        // After a loss, repeat exactly the same flows, since the fault may affect only those.
        let Some(template) = peer.suspect.or_else(|| env.choose_template(vtep)) else {
            // Without a shared network, there is no traffic left to worry about.
            peer.traffic = TrafficCheck::default();
            peer.clear();
            return self.publish(vtep);
        };

        peer.is_surveyed = true;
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

        // An outage, a restart or lost samples already explain any missing traffic, and more precisely.
        let received = match end {
            End::Reported { received, .. } if peer.suspect.is_none() => received,
            End::Reported { .. } | End::Unanswered | End::Skipped => None,
        };
        peer.record_traffic(now, peer.sent_before, received, env.sent_to(survey.peer));

        let is_repaired = had_loss && peer.status.loss.is_none();
        self.publish(survey.peer);

        // One repair often fixes many tunnels, so look at the next ones right away.
        if is_repaired {
            self.survey_watched(now, env);
        }
    }

    /// Reports a peer's status, and queues its next survey if it needs one out of turn.
    fn publish(&mut self, vtep: IpAddr) {
        let Some(peer) = self.peers.get(&vtep) else {
            return;
        };
        self.events.push_back((vtep, Event::Surveyed(peer.status)));

        // An unconfirmed loss goes first, so that a fault of many tunnels is reported just as quickly.
        self.watched.retain(|watched| *watched != vtep);
        if peer.suspect.is_some() && peer.status.loss.is_none() {
            self.watched.push_front(vtep);
        } else if peer.is_watched() {
            self.watched.push_back(vtep);
        }
    }
}

impl Peer {
    const fn is_watched(&self) -> bool {
        self.suspect.is_some() || self.is_silent || self.traffic.is_suspect()
    }

    const fn is_calm(&self) -> bool {
        !self.is_watched() && !self.is_surveyed
    }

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

    /// Restarts the comparison if a counter is missing.
    fn record_traffic(
        &mut self,
        now: Instant,
        sent_before: Option<Counter>,
        received: Option<u64>,
        sent_after: Option<Counter>,
    ) {
        let (Some(sent_before), Some(received), Some(sent_after)) =
            (sent_before, received, sent_after)
        else {
            self.traffic = TrafficCheck::default();
            return;
        };

        let reading = Reading {
            sent_before,
            received,
            sent_after,
        };
        self.traffic.record(now, reading);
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

/// Bounds the work during a partition.
const WATCHED_PER_ROUND: usize = 2;
/// A late answer shows that the link is slow, and that checking it every time would only fill its queue.
const MAX_LATENESS: u8 = 2;
const CHECKS_TO_CATCH_UP: usize = 4;
/// Segmentation makes the counts of bulk traffic too inexact to show a small loss, so a tunnel is also checked
/// whenever it has carried this much, which is 16 times the size of a check.
const BYTES_PER_CHECK: u64 = 128 << 10;
/// Three rounds outlast a short outage, and give the networks time to adapt to a smaller path MTU.
const CONFIRMATIONS: u8 = 3;

/// A full survey must lose at least this many samples to count towards a new finding.
const MIN_LOST: u32 = 2;
