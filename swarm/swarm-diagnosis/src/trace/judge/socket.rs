//! The listening sockets of the backends.

use std::{collections::BTreeSet, net::SocketAddr};

use swarm_state::spec::{PortConfig, Protocol};

use super::Evidence;
use crate::{
    trace::{Remedy, Step, StepKind, destination::Destination, path::Backend, text::list},
    wording::Command,
};

pub(super) fn judge(evidence: &Evidence) -> Option<Step> {
    let configured = format!(
        "the backends must listen on port {}",
        evidence.target_port()
    );
    let step = Step::new(StepKind::Socket, &configured);

    let examined = examined(evidence);
    let faulty: Vec<&Backend> = faulty(evidence).collect();
    let Some(backend) = faulty.first() else {
        let sockets: BTreeSet<SocketAddr> = examined
            .iter()
            .flat_map(|backend| fitting(evidence, backend))
            .collect();
        return Some(if sockets.is_empty() {
            step.seen("no listening socket could be read").skipped()
        } else {
            step.seen(&format!("listening at {}", list(sockets)))
        });
    };

    let (problem, remedy) = explain(evidence, backend);
    let mut observed = format!("{} {problem}", backend.workload);
    if examined.len() > 1 {
        observed += &format!(
            "; {} of {} backends lack the socket",
            faulty.len(),
            examined.len()
        );
    }

    let node = &backend.workload.host.name;
    Some(step.seen(&observed).on(node).failed(remedy))
}

/// Whether a backend has a socket that accepts the connections.
pub(super) fn listens(evidence: &Evidence, backend: &Backend) -> bool {
    fitting(evidence, backend).next().is_some()
}

/// Whether a backend listens, but not where it should.
pub(super) fn has_wrong_socket(evidence: &Evidence) -> bool {
    faulty(evidence).any(|backend| !sockets(evidence, backend).is_empty())
}

/// The backends that receive connections, or all of them if none is ready.
fn examined(evidence: &Evidence) -> Vec<&Backend> {
    let serving = evidence.serving();
    if serving.is_empty() {
        return evidence.path.backends.iter().collect();
    }
    serving
}

fn faulty(evidence: &Evidence) -> impl Iterator<Item = &Backend> {
    // A backend that responded is fine even without a socket, because it may forward the port.
    examined(evidence).into_iter().filter(|backend| {
        let is_known = evidence.namespace(&backend.workload).is_some();
        is_known && !evidence.has_answered(backend) && !listens(evidence, backend)
    })
}

fn sockets<'a>(evidence: &'a Evidence, backend: &Backend) -> &'a [(Protocol, SocketAddr)] {
    let namespace = evidence.namespace(&backend.workload);
    namespace.map_or(&[], |namespace| &namespace.sockets)
}

/// The sockets of a backend with the right protocol and port, at any address.
fn at_port(evidence: &Evidence, backend: &Backend) -> Vec<SocketAddr> {
    let path = &evidence.path;
    let wanted = (path.destination.protocol, path.target_port);

    let at_port = sockets(evidence, backend)
        .iter()
        .filter(|(protocol, addr)| (*protocol, addr.port()) == wanted);
    at_port.map(|(_, addr)| *addr).collect()
}

fn fitting(evidence: &Evidence, backend: &Backend) -> impl Iterator<Item = SocketAddr> + use<> {
    let is_ipv4 = evidence.path.addr.is_ipv4();
    let direct = backend.addr;

    at_port(evidence, backend)
        .into_iter()
        .filter(move |socket| {
            // `[::]` usually accepts both IP versions.
            if socket.ip().is_unspecified() {
                return socket.is_ipv6() || is_ipv4;
            }
            match direct {
                Some(addr) => socket.ip() == addr.ip(),
                None => !socket.ip().is_loopback() && socket.is_ipv4() == is_ipv4,
            }
        })
}

/// What is wrong with the sockets of a faulty backend, and the remedy.
fn explain(evidence: &Evidence, backend: &Backend) -> (String, Remedy) {
    let bound = at_port(evidence, backend);
    if !bound.is_empty() {
        return explain_address(evidence, &bound);
    }

    let all = sockets(evidence, backend);
    let open: BTreeSet<(Protocol, u16)> = all
        .iter()
        .filter(|(_, addr)| !addr.ip().is_loopback())
        .map(|socket| (socket.0, socket.1.port()))
        .collect();
    if let Some(remedy) = use_other_port(evidence, &open) {
        let ports = open
            .iter()
            .map(|(protocol, port)| format!("{port}/{protocol}"));
        return (
            format!("does not listen there, but on {}", list(ports)),
            remedy,
        );
    }

    let problem = if all.is_empty() {
        "does not listen on any port".to_owned()
    } else {
        let others = all
            .iter()
            .map(|(protocol, addr)| format!("{addr}/{protocol}"));
        format!("does not listen there, but at {}", list(others))
    };

    let path = &evidence.path;
    let advice = format!(
        "Make the application listen on port {} on all addresses",
        path.target_port
    );
    let remedy = match &path.service {
        Some(service) => Remedy::suggest(
            format!("{advice}. Its logs may show why it does not"),
            &[Command::ShowLogs(&service.name)],
        ),
        None => Remedy::advice(advice),
    };
    (problem, remedy)
}

/// Explains sockets that have the right port but are bound to the wrong addresses.
fn explain_address(evidence: &Evidence, bound: &[SocketAddr]) -> (String, Remedy) {
    let path = &evidence.path;
    let everywhere = if path.addr.is_ipv4() {
        "0.0.0.0"
    } else {
        "[::]"
    };
    let advice = format!(
        "Make the application listen on {everywhere}:{}",
        path.target_port
    );

    if !bound.iter().all(|socket| socket.ip().is_loopback()) {
        let problem = format!("listens only at {}", list(bound));
        return (problem, Remedy::advice(advice));
    }

    let problem = format!("listens only on loopback, at {}", list(bound));
    if path.addr.is_ipv4()
        && let Some(service) = &path.service
        && let Some(command) = &service.listen_everywhere
    {
        return (problem, Remedy::command(advice, command.clone()));
    }
    (problem, Remedy::advice(advice))
}

/// Suggests pointing the client, or the published port, at a port that is open.
fn use_other_port(evidence: &Evidence, open: &BTreeSet<(Protocol, u16)>) -> Option<Remedy> {
    let path = &evidence.path;
    let Destination { port, protocol, .. } = path.destination;

    let service = path.service.as_ref();
    let published = service.and_then(|service| path.destination.find_published(&service.ports));
    let first_open = open
        .iter()
        .find(|socket| socket.0 == protocol)
        .map(|socket| socket.1);

    // Outside clients use the published port, so it is the mapping that has to change.
    if path.is_published() {
        return Some(republish(&service?.name, published?, first_open?));
    }

    // A common mistake is to use the published port from inside the swarm.
    if let Some(published) = published
        && open.contains(&(protocol, published.target_port))
    {
        let meant = path.destination.with_port(published.target_port);
        return Some(path.source.redirect(
            format!(
                "{port} is the published port, which is only open on the nodes. Use the target port"
            ),
            &meant,
        ));
    }

    // Otherwise suggest another open port, or the same number with the other protocol.
    let meant = match first_open {
        Some(open) => path.destination.with_port(open),
        None => Destination {
            protocol: open.iter().find(|socket| socket.1 == port)?.0,
            ..path.destination.clone()
        },
    };
    Some(
        path.source
            .redirect("Use a port that it listens on", &meant),
    )
}

fn republish(service: &str, published: &PortConfig, target: u16) -> Remedy {
    Remedy::suggest(
        "Publish the port that it listens on",
        &[Command::ChangeTarget {
            service,
            port: published,
            target,
        }],
    )
}
