//! Follows each packet from checkpoint to checkpoint, and finds where it was last seen.
//!
//! This module only establishes what happened. [`explain`](super::explain) looks for the reason.

use std::{collections::BTreeMap, fmt, net::SocketAddr};

use swarm_state::spec::Protocol;

use super::Evidence;
use crate::trace::{
    Checkpoint, Direction,
    path::{Backend, Path, Route},
    probe::{Attempt, Header, PacketId, PacketKind, ProbeReply, Recording, Tap},
    workload::{Host, Workload},
};

/// The round trip of one packet and its reply.
pub(super) struct Journey<'a> {
    pub(super) attempt: &'a Attempt,
    pub(super) kind: PacketKind,
    pub(super) reply: &'a ProbeReply,
    pub(super) stops: Vec<Stop<'a>>,
    pub(super) fate: Fate,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Fate {
    Completed,
    /// The packet or its reply was still on its way when the client gave up or tried again.
    Late,
    /// The indexes of the last stop that saw the packet, and of the first that is known not to have.
    Lost(usize, usize),
}

/// A checkpoint in one direction, and what was seen there.
#[derive(Clone, Copy)]
pub(super) struct Stop<'a> {
    pub(super) checkpoint: Checkpoint,
    pub(super) direction: Direction,
    pub(super) tap: Tap,
    pub(super) host: &'a Host,
    /// `None` in the namespace of the host.
    pub(super) workload: Option<&'a Workload>,
    pub(super) recording: Option<&'a Recording>,
    /// The number of intact copies, or `None` if this stop could not be observed.
    pub(super) count: Option<u8>,
    pub(super) is_corrupt: bool,
    is_late: bool,
    pub(super) header: Option<&'a Header>,
}

/// The journeys of all packets whose fate says something about the connection.
pub(super) fn journeys(evidence: &Evidence) -> Vec<Journey<'_>> {
    let serving = evidence.serving();
    let mut journeys = Vec::new();

    for attempt in &evidence.attempts {
        let backend = intended_backend(evidence, &serving, attempt);

        // A backend that is not ready receives no real traffic, so ignore the flows that addressed it directly.
        let is_idle = backend
            .is_some_and(|backend| !serving.iter().any(|other| std::ptr::eq(*other, backend)));
        if is_idle && attempt.to != evidence.path.addr {
            continue;
        }

        for (&kind, reply) in &attempt.replies {
            // A missing echo only means something if the backend's node was able to send one.
            if kind != PacketKind::Opening
                && !backend.is_some_and(|backend| can_echo(evidence, backend, attempt))
            {
                continue;
            }

            let stops = stops(evidence, backend, attempt.client_port, kind);
            let mut journey = Journey {
                attempt,
                kind,
                reply,
                stops,
                fate: Fate::Completed,
            };
            journey.fate = journey.find_fate(evidence.path.destination.protocol);
            journeys.push(journey);
        }
    }
    journeys
}

/// The journeys that end at the hop with the most losses.
pub(super) fn worst_hop<'j, 'a>(journeys: &'j [Journey<'a>]) -> Vec<&'j Journey<'a>> {
    let mut by_hop = BTreeMap::<_, Vec<_>>::new();
    for journey in journeys {
        if let [last, .., missed] = journey.gap() {
            let key = [last, missed].map(|stop| (stop.direction, stop.checkpoint, stop.name()));
            by_hop.entry(key).or_default().push(journey);
        }
    }
    by_hop
        .into_values()
        .max_by_key(Vec::len)
        .unwrap_or_default()
}

impl<'a> Journey<'a> {
    /// The stops from the last one that saw the packet to the first that did not. Any in between
    /// were not observed.
    pub(super) fn gap(&self) -> &[Stop<'a>] {
        let Fate::Lost(last, missed) = self.fate else {
            return &[];
        };
        let Some(gap) = self.stops.get(last..=missed) else {
            debug_assert!(false, "the packet was lost outside its journey");
            return &[];
        };
        gap
    }

    /// Whether the request vanished on its way to the entry node, where it may have passed through NAT.
    /// Captures recognise packets by their client port, so they lose track of one whose port changes.
    pub(super) fn may_be_translated(&self) -> bool {
        self.gap().last().is_some_and(|missed| {
            missed.direction == Direction::Request
                && matches!(
                    missed.checkpoint,
                    Checkpoint::ClientHost | Checkpoint::EntryHost
                )
        })
    }

    fn find_fate(&self, protocol: Protocol) -> Fate {
        // The reply passes the same checkpoints as the request, so each takes up half of the stops.
        let (requests, replies) = self.stops.split_at(self.stops.len() / 2);

        // A response to a request that never reached the backend has come from somewhere else.
        let has_missed_backend = requests.iter().any(|request| {
            request.checkpoint == Checkpoint::ServerInterface && request.count == Some(0)
        });
        if self.reply.is_answered() && !has_missed_backend {
            if self.reply.is_prompt() {
                return Fate::Completed;
            }
            return first_shortfall(requests, 0)
                .or_else(|| first_shortfall(replies, requests.len()))
                .unwrap_or(Fate::Completed);
        }

        // If some other machine responded, its replies say nothing about how far the request got.
        let credible = if self.reply.is_answered() {
            requests
        } else {
            &self.stops
        };
        let Some((last, stop)) = credible
            .iter()
            .enumerate()
            .rfind(|(_, stop)| stop.count > Some(0))
        else {
            return Fate::Lost(0, 1);
        };

        // The trace itself may be the reason why a late echo got no further.
        if credible.iter().any(|stop| stop.is_late) {
            return Fate::Late;
        }

        // A UDP server need not respond to a datagram that it does not understand.
        let may_be_ignored = protocol == Protocol::Udp && self.kind == PacketKind::Opening;
        if may_be_ignored
            && *self.reply == ProbeReply::TimedOut
            && stop.checkpoint == Checkpoint::ServerSocket
            && stop.workload.is_some()
        {
            return Fate::Completed;
        }

        // The client's socket ignores a reply from any other address than the one it contacted.
        let end = self.stops.len() - 1;
        if last == end {
            let is_from_server = stop
                .header
                .is_none_or(|header| header.from == self.attempt.to);
            return if is_from_server {
                Fate::Late
            } else {
                Fate::Lost(end - 1, end)
            };
        }

        let next_observed = self
            .stops
            .iter()
            .enumerate()
            .skip(last + 1)
            .find(|(_, stop)| stop.count.is_some());
        Fate::Lost(last, next_observed.map_or(end, |(index, _)| index))
    }
}

/// For a handshake that succeeded after a retransmission: the hop that lost one of the copies.
fn first_shortfall(stops: &[Stop<'_>], offset: usize) -> Option<Fate> {
    let mut captured = (offset..)
        .zip(stops)
        .filter(|(_, stop)| stop.tap != Tap::Sent && stop.count > Some(0));
    let (mut last, first) = captured.next()?;

    for (index, stop) in captured {
        if stop.count < first.count {
            return Some(Fate::Lost(last, index));
        }
        last = index;
    }
    None
}

/// The backend that a flow reached, or was on its way to.
fn intended_backend<'a>(
    evidence: &'a Evidence,
    serving: &[&'a Backend],
    attempt: &Attempt,
) -> Option<&'a Backend> {
    let path = &evidence.path;
    let packet = attempt.requests().next()?;

    // The DNAT of a VIP happens inside the source's namespace, so the capture there already shows the backend's
    // address.
    let translated = captured_destination(
        evidence.recording(path.source.host.id, path.source.namespace()),
        packet,
        Tap::Out,
    );

    let addressed = path.backends.iter().find(|backend| {
        backend
            .addr
            .is_some_and(|addr| addr == attempt.to || Some(addr) == translated)
    });
    let known = addressed.or_else(|| evidence.receiver(attempt));
    if known.is_some() || path.omitted > 0 {
        return known;
    }

    // Otherwise take the backend that saw the fewest packets, on the node that the tunnel led to.
    let vtep = captured_destination(
        evidence.recording(path.entry.id, None),
        packet,
        Tap::TunnelOut,
    )
    .map(|addr| addr.ip());
    serving.iter().copied().min_by_key(|backend| {
        (
            backend.workload.host.vtep != vtep,
            evidence
                .recording_of(backend)
                .map(|recording| recording.sightings.len()),
        )
    })
}

fn captured_destination(
    recording: Option<&Recording>,
    packet: PacketId,
    tap: Tap,
) -> Option<SocketAddr> {
    Some(recording?.sighting(packet, tap)?.header.as_ref()?.to)
}

/// Whether this flow can expect replies to its echoes. There are none from a virtual machine, or from a workload that
/// forwards the port, which shows as packets that are answered without being delivered to a local socket.
fn can_echo(evidence: &Evidence, backend: &Backend, attempt: &Attempt) -> bool {
    let Some(recording) = evidence
        .recording_of(backend)
        .filter(|recording| !recording.cannot_echo)
    else {
        return false;
    };

    if attempt.opening().is_some() {
        return evidence.has_seen(backend, attempt, Tap::Delivered);
    }

    let has_delivered_any = recording
        .sightings
        .iter()
        .any(|((_, tap), _)| *tap == Tap::Delivered);
    has_delivered_any || !evidence.has_answered(backend)
}

fn stops<'a>(
    evidence: &'a Evidence,
    backend: Option<&'a Backend>,
    port: u16,
    kind: PacketKind,
) -> Vec<Stop<'a>> {
    let path = &evidence.path;
    let places = places(path, backend);

    let there = places.iter().map(|place| (Direction::Request, place));
    let back = places.iter().rev().map(|place| (Direction::Reply, place));

    let mut stops: Vec<Stop<'_>> = Vec::new();
    for (direction, &(checkpoint, host, workload)) in there.chain(back) {
        let tap = tap_at(checkpoint, direction);
        let recording = evidence.recording(host.id, workload.map(|workload| workload.id));
        let packet = PacketId {
            port,
            kind,
            direction,
        };
        let sighting = recording.and_then(|recording| recording.sighting(packet, tap));

        let count = match tap {
            // A reply is due for each request that was delivered.
            Tap::Sent => stops.last().map_or(Some(1), |stop| stop.count),
            Tap::TunnelIn | Tap::TunnelOut
                if path.is_encrypted
                    && !recording.is_some_and(|recording| recording.has_decrypted) =>
            {
                None
            }
            Tap::In | Tap::Out | Tap::TunnelIn | Tap::TunnelOut | Tap::Delivered => {
                recording.map(|_| sighting.map_or(0, |sighting| sighting.count))
            }
        };

        stops.push(Stop {
            checkpoint,
            direction,
            tap,
            host,
            workload,
            recording,
            count,
            is_corrupt: sighting.is_some_and(|sighting| sighting.count == 0),
            is_late: sighting.is_some_and(|sighting| sighting.is_late),
            header: sighting.and_then(|sighting| sighting.header.as_ref()),
        });
    }
    stops
}

/// The checkpoints that a request passes, in order, each with its host and the workload that it is in, if any.
fn places<'a>(
    path: &'a Path,
    backend: Option<&'a Backend>,
) -> Vec<(Checkpoint, &'a Host, Option<&'a Workload>)> {
    let client = path.source.namespace().and(path.source.workload.as_ref());
    let source = &path.source.host;
    let entry = &path.entry;

    let mut places = vec![(Checkpoint::ClientSocket, source, client)];
    if client.is_some() {
        places.push((Checkpoint::ClientInterface, source, client));
    }
    if entry.id != source.id || matches!(path.route, Route::Outside) {
        places.push((Checkpoint::ClientHost, source, None));
    }
    if entry.id != source.id {
        places.push((Checkpoint::EntryHost, entry, None));
    }

    if let Some(Backend { workload, .. }) = backend {
        if workload.host.id != entry.id {
            places.push((Checkpoint::EntryTunnel, entry, None));
            places.push((Checkpoint::ServerTunnel, &workload.host, None));
        }
        places.push((Checkpoint::ServerInterface, &workload.host, Some(workload)));
        places.push((Checkpoint::ServerSocket, &workload.host, Some(workload)));
    } else if matches!(path.route, Route::HostProgram) {
        places.push((Checkpoint::ServerSocket, entry, None));
    }
    places
}

const fn tap_at(checkpoint: Checkpoint, direction: Direction) -> Tap {
    let (request, reply) = match checkpoint {
        Checkpoint::ClientSocket => (Tap::Sent, Tap::Delivered),
        Checkpoint::ClientInterface | Checkpoint::ClientHost => (Tap::Out, Tap::In),
        Checkpoint::EntryTunnel => (Tap::TunnelOut, Tap::TunnelIn),
        Checkpoint::ServerTunnel => (Tap::TunnelIn, Tap::TunnelOut),
        Checkpoint::EntryHost | Checkpoint::ServerInterface => (Tap::In, Tap::Out),
        Checkpoint::ServerSocket => (Tap::Delivered, Tap::Sent),
    };
    match direction {
        Direction::Request => request,
        Direction::Reply => reply,
    }
}

impl<'a> Stop<'a> {
    pub(super) fn name(&self) -> &'a str {
        self.workload
            .map_or(&self.host.name, |workload| &workload.name)
    }

    /// For example `web.1 on node01`.
    pub(super) fn place(&self) -> String {
        self.workload
            .map_or_else(|| self.host.name.clone(), Workload::to_string)
    }
}

impl fmt::Display for Stop<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = self.place();
        match self.tap {
            Tap::Sent | Tap::Delivered => write!(f, "at the socket layer of {place}"),
            Tap::Out => write!(f, "leaving {place}"),
            Tap::In => write!(f, "arriving at {place}"),
            Tap::TunnelOut => write!(f, "leaving {place} in the tunnel"),
            Tap::TunnelIn => write!(f, "arriving at {place} in the tunnel"),
        }?;

        match self.header.and_then(|header| header.device.as_ref()) {
            Some(device) => write!(f, " ({device})"),
            None => Ok(()),
        }
    }
}
