//! Looks for the cause of a loss, but only at the hop where the packets disappeared.

use std::{
    mem,
    net::{IpAddr, SocketAddr},
};

use overlay_dataplane::host::GATEWAY_BRIDGE;
use overlay_linux::{shell, shell::CommandLine};
use swarm_state::spec::Protocol;

use super::{
    Evidence, LossQuestion, Topic,
    hops::{Journey, Stop},
};
use crate::{
    trace::{
        Checkpoint, Direction, Remedy,
        cause::LossCause,
        path::{Path, Route},
        probe::{Filter, Header, HostPacket, PacketKind, Passage, ProbeReply, Tap},
        remedies,
        text::{is_plain, list},
    },
    wording::wording,
};

/// Returns the questions about a lost packet for the hosts between its last sighting and the first stop that missed it.
pub(super) fn questions(path: &Path, journey: &Journey<'_>) -> Vec<LossQuestion> {
    let gap = journey.gap();
    let mut questions = Vec::new();

    for (from, to) in gap.iter().zip(gap.iter().skip(1)) {
        let captured = from.header.cloned();
        if let Some(header) = captured.or_else(|| expected_header(path, journey, from)) {
            questions.extend(questions_at_hop(path, journey, from, to, header));
        }

        // The host sends the encapsulated packet itself, so it also has to pass the host's routes and output rules.
        if to.tap == Tap::TunnelOut
            && let Some(header) = expected_header(path, journey, to)
        {
            questions.push(question(path, to, Passage::Sent, header));
        }
    }
    questions
}

/// The questions about a packet that had this header at `from`, and should have gone on to `to`.
fn questions_at_hop(
    path: &Path,
    journey: &Journey<'_>,
    from: &Stop<'_>,
    to: &Stop<'_>,
    mut header: Header,
) -> Vec<LossQuestion> {
    let uses_gateway = !matches!(path.route, Route::Vip { .. } | Route::Direct);
    let is_request = from.direction == Direction::Request;
    let arrival = if path.is_published() && from.host.id == path.entry.id {
        Passage::Published
    } else {
        Passage::Received
    };

    // Firewall rules are evaluated for a new connection, which says nothing about later packets.
    let is_first = journey.kind == PacketKind::Opening || journey.attempt.opening().is_none();

    let passage = match (from.workload, from.tap) {
        (None, Tap::Out | Tap::TunnelOut) => {
            // If the next stop is on the same host, the packet left the swarm and a reply is missing.
            let mut expected = Header {
                device: None,
                ..header
            };
            if to.host.id == from.host.id {
                mem::swap(&mut expected.from, &mut expected.to);
            }
            return vec![
                question(path, from, Passage::Departed, header),
                question(path, to, Passage::Expected, expected),
            ];
        }
        (None, Tap::TunnelIn) => Passage::Received,
        (None, Tap::In) if !is_request => Passage::Returning,
        (None, Tap::In) if is_first => arrival,
        (None, Tap::Sent) if is_first && is_request && to.tap != Tap::TunnelOut => Passage::Sent,
        (Some(_), Tap::Out) if is_first && is_request && uses_gateway => {
            // To its host, a packet that leaves a workload for the outside arrives on the gateway bridge.
            header.device = Some(GATEWAY_BRIDGE.to_owned());
            arrival
        }
        _ => return Vec::new(),
    };
    vec![question(path, from, passage, header)]
}

fn question(path: &Path, at: &Stop<'_>, passage: Passage, header: Header) -> LossQuestion {
    let is_tunnel = matches!(at.tap, Tap::TunnelIn | Tap::TunnelOut);
    let protocol = if is_tunnel {
        Protocol::Udp
    } else {
        path.destination.protocol
    };
    LossQuestion {
        topic: Topic::Loss,
        host: at.host.clone(),
        packet: HostPacket {
            passage,
            header,
            protocol,
            is_tunnel,
        },
    }
}

/// The header that a packet should have at a stop that has not captured it.
fn expected_header(path: &Path, journey: &Journey<'_>, stop: &Stop<'_>) -> Option<Header> {
    let (from, to) = match stop.tap {
        Tap::TunnelIn | Tap::TunnelOut => (
            SocketAddr::new(
                vtep(journey, stop.direction, Tap::TunnelOut)?,
                TUNNEL_SOURCE_PORT,
            ),
            SocketAddr::new(
                vtep(journey, stop.direction, Tap::TunnelIn)?,
                path.vxlan_port,
            ),
        ),
        Tap::Sent => (
            SocketAddr::new(stop.host.addr?, journey.attempt.client_port),
            path.addr,
        ),
        Tap::In | Tap::Out | Tap::Delivered => return None,
    };
    (from.is_ipv4() == to.is_ipv4() && !to.ip().is_loopback()).then_some(Header {
        from,
        to,
        device: None,
    })
}

/// The tunnel address of the host at which a packet enters or leaves its tunnel.
fn vtep(journey: &Journey<'_>, direction: Direction, tap: Tap) -> Option<IpAddr> {
    journey
        .stops
        .iter()
        .find(|stop| stop.tap == tap && stop.direction == direction)?
        .host
        .vtep
}

/// The cause of the losses at one hop with its remedy, if there is evidence for one.
pub(super) fn cause(evidence: &Evidence, lost: &[&Journey<'_>]) -> Option<(&'static str, Remedy)> {
    // After a prompt reply there is no drop to explain: either the captures lost track of the packet, or another
    // machine responded.
    let journey = lost.first().filter(|journey| !journey.reply.is_prompt())?;
    let [last, .., missed] = journey.gap() else {
        return None;
    };

    // Only blame corruption if it explains most of the losses.
    let corrupt = lost
        .iter()
        .filter(|journey| journey.gap().iter().any(|stop| stop.is_corrupt))
        .count();
    if corrupt * 2 > lost.len() {
        let packets = corrupt as u64;
        return Some(found_at(missed, &LossCause::Corruption { packets }));
    }
    if *journey.reply == ProbeReply::NoRoute {
        let to = journey.attempt.to.ip();
        return Some(found_at(last, &LossCause::NoRoute { to }));
    }

    for (question, examination) in evidence.answers(Topic::Loss) {
        if let Some(cause) = &examination.cause {
            return Some((
                cause.name(),
                cause.remedy(&question.host.name, &CommandLine::default()),
            ));
        }
    }

    // The hosts found nothing, which leaves the kernel's drop counters as the last source of evidence.
    let is_syn =
        journey.kind == PacketKind::Opening && evidence.path.destination.protocol == Protocol::Tcp;
    let cause = if last.tap == Tap::TunnelIn {
        let packets = drops(last, "UdpInCsumErrors", lost.len())?;
        LossCause::Corruption { packets }
    } else if last.checkpoint == Checkpoint::ServerSocket && is_syn {
        let overflows = drops(last, "ListenOverflows", lost.len())?;
        LossCause::FullAcceptQueue { overflows }
    } else {
        return None;
    };
    Some(found_at(last, &cause))
}

fn found_at(stop: &Stop<'_>, cause: &LossCause) -> (&'static str, Remedy) {
    (cause.name(), cause.remedy(&stop.place(), &enter(stop)))
}

/// The increase of a kernel counter. It includes other traffic, so it is only evidence if it accounts
/// for every lost packet.
fn drops(stop: &Stop<'_>, counter: &str, lost: usize) -> Option<u64> {
    let increase = *stop.recording?.drops.get(counter)?;
    (increase >= lost as u64).then_some(increase)
}

/// Further observations at the hop, none of which proves a cause.
pub(super) fn clues(evidence: &Evidence, gap: &[Stop<'_>]) -> Vec<String> {
    let mut clues = Vec::new();
    for (question, examination) in evidence.answers(Topic::Loss) {
        clues.extend(
            examination
                .clue
                .iter()
                .map(|clue| format!("{} {clue}", question.host.name)),
        );
    }

    for stop in gap {
        let node = &stop.host.name;
        match evidence.inspections.get(&stop.host.id) {
            Some(inspection) => clues.extend(
                inspection
                    .findings
                    .first()
                    .map(|finding| format!("{node} reports: {finding}")),
            ),
            None => clues.push(format!("{node} does not answer the managers")),
        }

        match stop.recording {
            None => clues.push(format!("packets could not be captured in {}", stop.name())),
            Some(_) if stop.count.is_none() => clues.push(format!(
                "{node} could not decrypt all tunnel packets, which happens in a busy network"
            )),
            Some(_) => {}
        }

        let drops = stop
            .recording
            .into_iter()
            .flat_map(|recording| &recording.drops);
        clues.extend(
            drops.map(|(name, count)| format!("{name} rose by {count} in {}", stop.name())),
        );
    }
    clues.sort();
    clues.dedup();
    clues
}

/// What to check when the cause is unknown. `pattern` lists suspects that fit the kind of loss.
pub(super) fn what_to_check(evidence: &Evidence, journey: &Journey<'_>, pattern: &str) -> Remedy {
    let path = &evidence.path;
    let gap @ [last, .., missed] = journey.gap() else {
        return Remedy::advice("Run the trace again");
    };

    if let Some(silent) = gap
        .iter()
        .find(|stop| !evidence.inspections.contains_key(&stop.host.id))
    {
        return remedies::check_node(&silent.host.name);
    }

    let place = last.place();
    let to = journey.attempt.to;
    let has_left_swarm = last.direction != missed.direction;
    let is_in_one_workload = last.workload.is_some() && last.name() == missed.name();

    Remedy::advice(if journey.reply.is_prompt() {
        format!(
            "Check {place} and the next hop for NAT rules, transparent proxies and other owners of {to}"
        )
    } else if *journey.reply == ProbeReply::Refused
        && (matches!(path.route, Route::Outside) || last.checkpoint == Checkpoint::ServerSocket)
    {
        format!(
            "Check that a server listens at {to} for this IP version, and that no firewall rejects the connection"
        )
    } else if has_left_swarm && path.destination.protocol == Protocol::Udp {
        wording().send_real_request()
    } else if has_left_swarm {
        format!(
            "Check {pattern}the server at {to}, and the routes and firewalls between it and {place} in both directions"
        )
    } else if last.host.id != missed.host.id {
        let hosts = if gap.len() > 2 { "both hosts and " } else { "" };
        let is_tunnel = gap.iter().any(|stop| stop.tap == Tap::TunnelOut);
        let traffic = if is_tunnel {
            format!("VXLAN on {}/udp", path.vxlan_port)
        } else {
            format!("port {}", to.port())
        };
        format!(
            "Check {pattern}how {hosts}the routers, firewalls and virtual switches from {} to {} treat {traffic}",
            last.host.name, missed.host.name
        )
    } else if *journey.reply == ProbeReply::Refused
        && last.checkpoint == Checkpoint::ClientSocket
        && matches!(path.route, Route::Vip { .. })
    {
        format!(
            "If the service has only just changed, try again. Otherwise check the firewall inside {place}"
        )
    } else if is_in_one_workload {
        return check_own_firewall(evidence, last, missed)
            .unwrap_or_else(|| Remedy::advice(wording().check_inside(&place)));
    } else {
        format!(
            "Check the firewall, routes, tc filters and eBPF programs of {}",
            last.host.name
        )
    })
}

/// A workload's rules are untrusted and not evaluated, so its chains are only suspects.
fn check_own_firewall(evidence: &Evidence, last: &Stop<'_>, missed: &Stop<'_>) -> Option<Remedy> {
    let path = &evidence.path;
    let other_family = if path.addr.is_ipv4() { "ip6" } else { "ip" };
    let mut filters = Vec::from_iter(&evidence.namespace(last.workload?)?.filters);
    filters.retain(|filter| {
        filter.is_inbound == (missed.tap == Tap::Delivered) && filter.family != other_family
    });
    if filters.is_empty() {
        return None;
    }

    let protocol = path.destination.protocol;
    let field = if last.direction == Direction::Reply {
        "sport"
    } else {
        "dport"
    };

    // The source's rules see the port that it connects to, whereas the backend's see the target port.
    let port = if last.checkpoint <= Checkpoint::ClientInterface {
        path.addr.port()
    } else {
        path.target_port
    };

    let enter = enter(last);
    let commands = filters.iter().take(MAX_COMMANDS).map(|filter| {
        let Filter {
            family,
            table,
            chain,
            ..
        } = filter;

        // The workload chose these names, and nft parses its arguments again, whatever their quotes.
        if ![family, table, chain].iter().all(|name| is_plain(name)) {
            shell!("{enter}nft list ruleset", enter)
        } else if filter.is_legacy {
            let program = if family == "ip6" { "ip6" } else { "ip" };
            shell!(
                "{enter}{program}tables-legacy -I {chain} -p {protocol} --{field} {port} -j ACCEPT",
                enter,
                program,
                chain,
                protocol,
                field,
                port
            )
        } else {
            shell!(
                "{enter}nft insert rule {family} {table} {chain} {protocol} {field} {port} accept",
                enter,
                family,
                table,
                chain,
                protocol,
                field,
                port
            )
        }
    });

    let advice = format!(
        "{} has its own firewall at that point ({}). To see whether it is responsible, run on {}",
        last.name(),
        list(&filters),
        last.host.name
    );
    let command = commands.reduce(|first, next| shell!("{first} && {next}", first, next))?;
    Some(Remedy::command(advice, command))
}

fn enter(stop: &Stop<'_>) -> CommandLine {
    let prefix = stop
        .workload
        .map(|workload| wording().enter(&workload.name));
    prefix.unwrap_or_default()
}

const MAX_COMMANDS: usize = 4;
/// The real source port is a hash of the inner flow, so use the first port of the range as a stand-in.
const TUNNEL_SOURCE_PORT: u16 = overlay_linux::link::Vxlan::SOURCE_PORTS.start;
