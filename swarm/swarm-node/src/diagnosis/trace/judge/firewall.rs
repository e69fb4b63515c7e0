//! Firewalls in the namespaces of both ends, in the hosts, and in front of a published port.
//!
//! The rules of workloads are not interpreted. The conntrack entries tell in which half of the way a
//! packet was lost, and a chain of another program in that half is blamed.

use std::net::IpAddr;

use super::{Evidence, host_firewall, socket};
use crate::diagnosis::trace::{
    Remedy, Step, StepKind,
    path::Backend,
    probe::{Attempt, Direction, Filter, Reply},
    text::{is_plain, list, shell_word},
    workload::Workload,
};

/// A place at which a packet can be dropped.
#[derive(Clone, Copy)]
struct Place<'a> {
    workload: &'a Workload,
    direction: Direction,
    /// Whether the reply passes it, and not the request.
    is_reply: bool,
}

pub(super) fn judge(evidence: &Evidence) -> Option<Step> {
    let serving = evidence.serving();
    if serving.is_empty() && evidence.path.balanced_network().is_some() {
        return None;
    }
    if let Some(step) = host_firewall::judge(evidence) {
        return Some(step);
    }

    for backend in &serving {
        // Without a socket, the kernel refuses. That needs no firewall.
        if let Some(attempt) = evidence.failed_attempt(backend)
            && (attempt.reply != Reply::Refused || socket::listens(evidence, backend))
            && let Some(step) = blame(evidence, Some(backend), attempt)
        {
            return Some(step);
        }
    }

    if let Some(attempt) = evidence.failed_client_attempts().next()
        && attempt.reply != Reply::Refused
        && let Some(step) = blame(evidence, None, attempt)
    {
        return Some(step);
    }

    if let Some(step) = blame_entry_node(evidence) {
        return Some(step);
    }

    let backends = serving.iter().map(|backend| &backend.workload);
    let ends = evidence.path.source.workload.iter().chain(backends);
    let filtering = ends.filter(|it| {
        evidence
            .namespace(it)
            .is_some_and(|it| !it.filters.is_empty())
    });
    let configured = match list(filtering.map(|it| &it.name)).as_str() {
        "" => "no workload on the way has a firewall of its own".to_owned(),
        names => format!("these have a firewall of their own: {names}"),
    };

    let step = Step::new(StepKind::Firewall, &configured);
    let mut attempts = evidence.attempts.iter();
    if attempts.all(|it| evidence.has_succeeded(it) || it.reply == Reply::Refused) {
        return Some(step.seen("no packet was dropped"));
    }
    Some(
        step.seen("no rule was found that explains the loss")
            .skipped(),
    )
}

/// The failed step, if no connection to a published port has arrived although the tunnels work.
fn blame_entry_node(evidence: &Evidence) -> Option<Step> {
    let path = &evidence.path;
    let is_refused = evidence
        .attempts
        .iter()
        .any(|it| it.reply == Reply::Refused);
    if !path.is_published() || is_refused || evidence.has_any_passed() {
        return None;
    }

    let entry = &path.entry.name;
    let port = format!("{}/{}", path.addr.port(), path.destination.protocol);
    let remedy = evidence.finding(&path.entry).unwrap_or_else(|| {
        Remedy::advice(format!(
            "Allow {port} to {entry} in its firewall, and in those in front of it"
        ))
    });

    let configured = format!("{entry} forwards {port} to the backends");
    let observed = format!(
        "no connection has arrived in one: {}",
        evidence.attempts.first()?.reply
    );
    let step = Step::new(StepKind::Firewall, &configured).seen(&observed);
    Some(step.on(entry).failed(remedy))
}

/// The failed step, if one of the two ends has a chain that the lost packet has to pass.
fn blame(evidence: &Evidence, backend: Option<&Backend>, attempt: &Attempt) -> Option<Step> {
    let source = evidence.path.source.workload.as_ref();
    let server = backend.map(|backend| &backend.workload);
    let has_arrived = backend.is_some_and(|it| evidence.arrival(it, attempt).is_some());

    // A conntrack entry is stored only after its first packet has passed the filters.
    let has_left = attempt.tracked_to.is_some() || attempt.reply == Reply::Refused;
    let suspects = if has_arrived {
        vec![(server, Direction::Output), (source, Direction::Input)]
    } else if has_left {
        vec![(server, Direction::Input)]
    } else {
        vec![(source, Direction::Output), (server, Direction::Input)]
    };

    suspects.into_iter().find_map(|(workload, direction)| {
        let place = Place {
            workload: workload?,
            direction,
            is_reply: has_arrived,
        };
        blame_place(evidence, place, attempt)
    })
}

fn blame_place(evidence: &Evidence, place: Place<'_>, attempt: &Attempt) -> Option<Step> {
    let workload = place.workload;
    let mut filters = Vec::from_iter(&evidence.namespace(workload)?.filters);
    filters.retain(|it| it.direction == place.direction && applies_to(it, attempt.to.ip()));
    if filters.is_empty() {
        return None;
    }

    let name = &workload.name;
    let configured = format!("{name} has a firewall of its own: {}", list(&filters));
    let packet = if place.is_reply { "reply" } else { "request" };
    let verb = match place.direction {
        Direction::Input => "enter",
        Direction::Output => "leave",
    };
    let observed = format!("the {packet} does not {verb} {name}: {}", attempt.reply);

    let step = Step::new(StepKind::Firewall, &configured)
        .seen(&observed)
        .on(&workload.host.name);
    Some(step.failed(accept(evidence, place, &filters)))
}

fn applies_to(filter: &Filter, addr: IpAddr) -> bool {
    let other_family = if addr.is_ipv4() { "ip6" } else { "ip" };
    filter.family != other_family
}

/// Inserts a rule at the beginning of each chain.
fn accept(evidence: &Evidence, place: Place<'_>, filters: &[&Filter]) -> Remedy {
    let path = &evidence.path;
    let protocol = path.destination.protocol;
    let field = if place.is_reply { "sport" } else { "dport" };

    // The source sees the port to which it connects, which may be a published one.
    let is_source = (place.direction == Direction::Output) != place.is_reply;
    let port = if is_source {
        path.addr.port()
    } else {
        path.target_port
    };

    let enter = format!("swarm-bin enter {} --", shell_word(&place.workload.name));
    let commands = filters.iter().map(|filter| {
        let Filter {
            family,
            table,
            chain,
            ..
        } = filter;

        // The task has chosen these names, and the operator runs the command as root.
        if ![family, table, chain].iter().all(|name| is_plain(name)) {
            return format!("{enter} nft list ruleset");
        }
        if filter.is_legacy {
            let program = if family == "ip6" { "ip6" } else { "ip" };
            return format!(
                "{enter} {program}tables-legacy -I {chain} -p {protocol} --{field} {port} -j ACCEPT"
            );
        }
        format!("{enter} nft insert rule {family} {table} {chain} {protocol} {field} {port} accept")
    });

    Remedy::command(
        format!(
            "Change the program that sets these rules. Until then, accept the port on {}",
            place.workload.host.name
        ),
        commands.take(MAX_COMMANDS).collect::<Vec<_>>().join(" && "),
    )
}

const MAX_COMMANDS: usize = 4;
