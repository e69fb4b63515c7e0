//! The listening sockets of the backends.

use std::{collections::BTreeSet, net::SocketAddr};

use swarm_state::spec::{PortConfig, Protocol};

use super::Evidence;
use crate::diagnosis::trace::{
    Remedy, Step, StepKind,
    destination::Destination,
    path::{Backend, Route},
    text::list,
};

pub(super) fn judge(evidence: &Evidence) -> Option<Step> {
    let configured = format!("connections arrive at port {}", evidence.target_port());
    let step = |observed: &str| Step::new(StepKind::Socket, &configured, observed);

    let examined = examined(evidence);
    let faulty: Vec<&Backend> = faulty(evidence).collect();
    let Some(backend) = faulty.first() else {
        let sockets = examined.iter().flat_map(|it| fitting(evidence, it));
        let sockets: BTreeSet<SocketAddr> = sockets.collect();
        return Some(if sockets.is_empty() {
            step("no listening socket could be read").skipped()
        } else {
            step(&format!("listening at {}", list(sockets)))
        });
    };

    let (problem, remedy) = explain(evidence, backend);
    let mut observed = format!("{} {problem}", backend.workload);
    if examined.len() > 1 {
        let (faulty, all) = (faulty.len(), examined.len());
        observed += &format!("; {faulty} of {all} backends lack the socket");
    }

    let node = &backend.workload.host.name;
    Some(step(&observed).on(node).failed(remedy))
}

/// Whether a backend has a socket that accepts the connections.
pub(super) fn listens(evidence: &Evidence, backend: &Backend) -> bool {
    fitting(evidence, backend).next().is_some()
}

/// Whether a backend listens, but not where it should.
pub(super) fn has_wrong_socket(evidence: &Evidence) -> bool {
    faulty(evidence).any(|backend| !sockets(evidence, backend).is_empty())
}

/// The backends that get connections; if there are none, those that are not ready.
fn examined(evidence: &Evidence) -> Vec<&Backend> {
    let serving = evidence.serving();
    if serving.is_empty() {
        return evidence.path.backends.iter().collect();
    }
    serving
}

fn faulty(evidence: &Evidence) -> impl Iterator<Item = &Backend> {
    // An answer counts more than the list: a workload may forward the port elsewhere.
    examined(evidence).into_iter().filter(|backend| {
        let is_known = evidence.namespace(&backend.workload).is_some();
        is_known && !evidence.has_answered(backend) && !listens(evidence, backend)
    })
}

fn sockets<'a>(evidence: &'a Evidence, backend: &Backend) -> &'a [(Protocol, SocketAddr)] {
    let namespace = evidence.namespace(&backend.workload);
    namespace.map_or(&[], |it| &it.sockets)
}

/// The sockets of a backend with the right protocol and port, at any address.
fn at_port(evidence: &Evidence, backend: &Backend) -> Vec<SocketAddr> {
    let path = &evidence.path;
    let wanted = (path.destination.protocol, path.target_port);

    let sockets = sockets(evidence, backend).iter();
    let at_port = sockets.filter(|(protocol, addr)| (*protocol, addr.port()) == wanted);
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
    let path = &evidence.path;
    let port = path.target_port;

    let bound = at_port(evidence, backend);
    if !bound.is_empty() {
        let everywhere = if path.addr.is_ipv4() {
            "0.0.0.0"
        } else {
            "[::]"
        };
        let advice = format!("Let its program listen at {everywhere}:{port}");
        if !bound.iter().all(|socket| socket.ip().is_loopback()) {
            let problem = format!("listens only at {}", list(bound));
            return (problem, Remedy::advice(advice));
        }

        let service = path.service.as_ref().filter(|_| path.addr.is_ipv4());
        let remedy = match service.and_then(|it| it.listen_everywhere.as_ref()) {
            Some(command) => Remedy::command(advice, command),
            None => Remedy::advice(advice),
        };
        return (
            format!("listens only on loopback, at {}", list(bound)),
            remedy,
        );
    }

    let all = sockets(evidence, backend);
    let open = all.iter().filter(|(_, addr)| !addr.ip().is_loopback());
    let open: BTreeSet<(Protocol, u16)> = open.map(|it| (it.0, it.1.port())).collect();
    let Some(remedy) = use_other_port(evidence, &open) else {
        let advice = format!("Let its program listen on port {port}, at all addresses");
        let remedy = match &path.service {
            Some(service) => Remedy::command(
                format!("{advice}. Its output may tell why it does not"),
                format!("docker service logs --tail 20 {}", service.name),
            ),
            None => Remedy::advice(advice),
        };
        let problem = match list(
            all.iter()
                .map(|(protocol, addr)| format!("{addr}/{protocol}")),
        ) {
            others if others.is_empty() => "listens on no port".to_owned(),
            others => format!("does not listen there, but at {others}"),
        };
        return (problem, remedy);
    };

    let open = open
        .iter()
        .map(|(protocol, port)| format!("{port}/{protocol}"));
    let problem = format!("does not listen there, but on {}", list(open));
    (problem, remedy)
}

/// Lets the client or the published port use one of the ports that are open.
fn use_other_port(evidence: &Evidence, open: &BTreeSet<(Protocol, u16)>) -> Option<Remedy> {
    let path = &evidence.path;
    let (port, protocol) = (path.destination.port, path.destination.protocol);

    let service = path.service.as_ref();
    let mut ports = service.into_iter().flat_map(|service| &service.ports);
    let published = ports.find(|it| it.published_port == port && it.protocol() == protocol);
    let first_open = open.iter().find(|it| it.0 == protocol).map(|it| it.1);

    if matches!(path.route, Route::Mesh { .. } | Route::HostPort) {
        return Some(republish(&service?.name, published?, first_open?));
    }

    if let Some(published) = published
        && open.contains(&(protocol, published.target_port))
    {
        let meant = path.destination.with_port(published.target_port);
        return Some(Remedy::command(
            format!("{port} is the published port, which only nodes have. Use the target port"),
            path.source.trace_command(&meant),
        ));
    }

    let meant = match first_open {
        Some(open) => path.destination.with_port(open),
        None => Destination {
            protocol: open.iter().find(|it| it.1 == port)?.0,
            ..path.destination.clone()
        },
    };
    let command = path.source.trace_command(&meant);
    Some(Remedy::command("Use a port on which it listens", command))
}

fn republish(service: &str, published: &PortConfig, target: u16) -> Remedy {
    let (protocol, mode) = (published.protocol(), published.mode());
    let port = |target| {
        let published = published.published_port;
        format!("published={published},target={target},protocol={protocol},mode={mode}")
    };

    let (old, new) = (port(published.target_port), port(target));
    Remedy::command(
        "Publish the port on which it listens",
        format!("docker service update --publish-rm {old} --publish-add {new} {service}"),
    )
}
