//! Detects tasks that clients cannot reach because they listen on the wrong port or address.
//!
//! | the task | its sockets | it is reported after |
//! |---|---|---|
//! | has a target port | that port only on loopback | 7 s |
//! | has a target port | other ports, or the other protocol | 15 s: the program may still start |
//! | has a target port | none | 20 s |
//! | has only networks | TCP ports, but all on loopback | 15 s, unless the service has the label `loopback-only` |
//!
//! While an update is waiting for a task, the task is reported only if its sockets differ from its
//! predecessor's.

use std::{collections::BTreeSet, fmt, net::SocketAddr, time::Duration};

use overlay_dataplane::health::list_names;
use swarm_state::{
    object::TaskPort,
    spec::{PortConfig, Protocol},
};

use super::{Cause, Finding};
use crate::wording::wording;

/// Marks a service that intentionally listens only on loopback.
pub(crate) const LOOPBACK_LABEL: &str = "loopback-only";

/// A listening socket.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct ListeningSocket {
    pub(crate) addr: SocketAddr,
    pub(crate) protocol: Protocol,
}

/// What is wrong with the sockets of one task.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Unreachable {
    /// The published ports whose target port is not open to clients.
    closed: Vec<PortConfig>,
    /// At most [`MAX_KEPT_SOCKETS`] of the `listener_count` sockets.
    listeners: Vec<ListeningSocket>,
    listener_count: usize,
    /// The ports that clients could use, and that are not the target of a published port.
    unused: BTreeSet<TaskPort>,
    /// Whether another published port works.
    is_serving: bool,
}

/// Returns `None` if the task listens on the target of every published port. A task without published ports
/// is fine unless all its sockets are on loopback.
pub(crate) fn examine(
    published: &[PortConfig],
    mut listeners: Vec<ListeningSocket>,
) -> Option<Unreachable> {
    // SCTP sockets are not listed, so their ports cannot be checked.
    let mut closed = published.to_vec();
    closed.retain(|port| port.protocol() != Protocol::Sctp);

    let reachable = listeners.iter().filter(|listener| !listener.is_loopback());
    let mut unused: BTreeSet<TaskPort> = reachable.map(ListeningSocket::port).collect();

    // Ignore ephemeral ports here, because they probably belong to a UDP client or a debugger, not to a server.
    let is_loopback_only = unused.iter().all(|port| is_ephemeral_udp(*port))
        && listeners
            .iter()
            .any(|listener| listener.protocol == Protocol::Tcp && !is_ephemeral(listener.port()));

    let is_serving = published.iter().any(|port| unused.contains(&target(port)));
    closed.retain(|port| !unused.contains(&target(port)));
    if closed.is_empty() && !(published.is_empty() && is_loopback_only) {
        return None;
    }

    // A UDP client's socket looks like a server's, so leave out ephemeral ports.
    let targets: BTreeSet<TaskPort> = published.iter().map(target).collect();
    listeners.retain(|listener| {
        !is_ephemeral_udp(listener.port()) || targets.contains(&listener.port())
    });
    unused.retain(|port| !is_ephemeral_udp(*port) && !targets.contains(port));

    // The result lives as long as the problem, and a task can open any number of sockets. Keep those that
    // explain a closed port, and make no guess about which of so many ports was meant.
    let listener_count = listeners.len();
    if listener_count > MAX_KEPT_SOCKETS {
        let closed_targets: BTreeSet<TaskPort> = closed.iter().map(target).collect();
        listeners.sort_by_key(|listener| !closed_targets.contains(&listener.port()));
        listeners.truncate(MAX_KEPT_SOCKETS);
        unused.clear();
    }
    listeners.shrink_to_fit();

    Some(Unreachable {
        closed,
        listeners,
        listener_count,
        unused,
        is_serving,
    })
}

impl Unreachable {
    /// How long the problem must persist before it is reported.
    pub(crate) fn grace(&self) -> Duration {
        if self.target_on_loopback().is_some() {
            Duration::from_secs(7)
        } else if self.listeners.is_empty() {
            Duration::from_secs(20)
        } else {
            Duration::from_secs(15)
        }
    }

    /// Whether the application may simply be slow to start, given that its predecessors listened on the
    /// `expected` ports. Such applications often open a monitoring port well before the others.
    pub(crate) fn may_be_starting(&self, expected: &BTreeSet<TaskPort>) -> bool {
        let has_moved = self.listeners.iter().any(|listener| {
            let port = listener.port();
            if listener.is_loopback() {
                expected.contains(&port)
            } else {
                !expected.contains(&port) && !is_ephemeral(port)
            }
        });
        !has_moved && self.target_on_loopback().is_none()
    }

    /// The finding of a service whose `tasks` on this node have this problem.
    pub(crate) fn finding(&self, service: &str, tasks: &[&str]) -> Finding {
        // Proxies often publish ports that their configuration does not use, such as 443/udp for HTTP/3.
        if self.is_serving && self.target_on_loopback().is_none() {
            let text = format!(
                "service {service} does not use all its ports in {}: {self}",
                list_names(tasks)
            );
            return Finding::new(Cause::ClosedTargetPort, text, self.remedy(service))
                .about(service)
                .into_note();
        }

        let problem = format!(
            "clients cannot reach service {service} in {}: {self}",
            list_names(tasks)
        );
        let cause = if self.closed.is_empty() || self.target_on_loopback().is_some() {
            Cause::LoopbackOnly
        } else {
            Cause::ClosedTargetPort
        };
        Finding::new(cause, problem, self.remedy(service)).about(service)
    }

    fn remedy(&self, service: &str) -> String {
        let Some(port) = self.closed.first() else {
            return wording().allow_loopback(LISTEN_EVERYWHERE, service, LOOPBACK_LABEL);
        };
        if self.target_on_loopback().is_some() {
            return LISTEN_EVERYWHERE.to_owned();
        }

        match self.likely_target(port) {
            Some(likely) => wording().change_target_port(service, port, target(port), likely),
            None => wording().open_target_port(service, port, target(port)),
        }
    }

    fn target_on_loopback(&self) -> Option<TaskPort> {
        self.closed.iter().map(target).find(|port| {
            self.listeners
                .iter()
                .any(|listener| listener.port() == *port)
        })
    }

    /// The only other port with the same protocol, or else the only other port.
    fn likely_target(&self, port: &PortConfig) -> Option<TaskPort> {
        let mut candidates = self.unused.clone();
        if candidates
            .iter()
            .any(|candidate| candidate.protocol == port.protocol())
        {
            candidates.retain(|candidate| candidate.protocol == port.protocol());
        }
        if candidates.len() > 1 {
            return None;
        }
        candidates.pop_first()
    }
}

/// The task's error. `docker service ps` shows its first 29 characters.
impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let targets: BTreeSet<TaskPort> = self.closed.iter().map(target).collect();
        if let Some(port) = self.target_on_loopback() {
            write!(f, "only loopback listens on the target port {port}")?;
        } else if targets.is_empty() {
            write!(f, "only loopback ports are open")?;
        } else {
            let ports = list_names(targets.iter().map(ToString::to_string));
            write!(f, "nothing listens on {ports} (target port)")?;
        }

        if self.listeners.is_empty() {
            return write!(f, "; the task has no listening socket");
        }
        if self.listener_count > self.listeners.len() {
            let count = self.listener_count;
            return write!(f, "; the task has {count} listening sockets");
        }

        let sockets = self
            .listeners
            .iter()
            .map(|listener| format!("{}/{}", listener.addr, listener.protocol));
        write!(f, "; the task listens on {}", list_names(sockets))
    }
}

impl ListeningSocket {
    const fn port(&self) -> TaskPort {
        TaskPort {
            number: self.addr.port(),
            protocol: self.protocol,
        }
    }

    const fn is_loopback(&self) -> bool {
        self.addr.ip().is_loopback()
    }
}

fn target(port: &PortConfig) -> TaskPort {
    TaskPort {
        number: port.target_port,
        protocol: port.protocol(),
    }
}

/// Whether the port was probably assigned by the kernel, whose default `ip_local_port_range` starts at 32768.
const fn is_ephemeral(port: TaskPort) -> bool {
    port.number >= 32_768
}

fn is_ephemeral_udp(port: TaskPort) -> bool {
    port.protocol == Protocol::Udp && is_ephemeral(port)
}

const MAX_KEPT_SOCKETS: usize = 64;
const LISTEN_EVERYWHERE: &str =
    "Configure the program to listen on 0.0.0.0 or :: instead of a loopback address";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::findings::Severity;

    #[test]
    fn only_tasks_that_clients_cannot_reach_are_reported() {
        let cases: [(&[u16], &str, &str); 10] = [
            (&[80], "[::]:80/tcp 127.0.0.1:9/tcp", ""),
            (
                &[80],
                "",
                "nothing listens on 80/tcp (target port); the task has no",
            ),
            (
                &[80],
                "[::1]:80/tcp",
                "only loopback listens on the target port 80/tcp",
            ),
            (
                &[80],
                "0.0.0.0:80/udp 0.0.0.0:40000/udp",
                "If 80/udp is the right one",
            ),
            (
                &[80],
                "[::]:81/tcp [::]:81/udp",
                "If 81/tcp is the right one",
            ),
            (&[80, 443], "[::]:80/tcp", "to listen on 443/tcp, or change"),
            (&[], "", ""),
            (&[], "127.0.0.1:40000/tcp", ""),
            (&[], "127.0.0.1:6060/tcp 0.0.0.0:80/tcp", ""),
            (
                &[],
                "127.0.0.1:80/tcp 0.0.0.0:40000/udp",
                "the task listens on 127.0.0.1:80/tcp.",
            ),
        ];

        for (targets, sockets, expected) in cases {
            let published: Vec<PortConfig> = targets.iter().copied().map(published).collect();
            let listeners = sockets.split_whitespace().map(listener).collect();

            let text = examine(&published, listeners)
                .map(|problem| problem.finding("web", &["web.1"]).to_string());
            assert_eq!(text.is_none(), expected.is_empty(), "{sockets}: {text:?}");
            assert!(text.as_deref().unwrap_or("").contains(expected), "{text:?}");
        }
    }

    #[test]
    fn a_task_may_still_start_unless_its_sockets_differ_from_those_before() {
        let expected = [TaskPort::tcp(80), TaskPort::tcp(9100)].into();

        for (sockets, may_be_starting) in [
            ("", true),
            ("[::]:9100/tcp [::]:40000/tcp 127.0.0.1:5005/tcp", true),
            ("[::]:9100/tcp [::]:8080/tcp", false),
            ("127.0.0.1:80/tcp", false),
        ] {
            let listeners = sockets.split_whitespace().map(listener).collect();
            let problem = examine(&[published(80)], listeners).unwrap();
            assert_eq!(
                problem.may_be_starting(&expected),
                may_be_starting,
                "{sockets}"
            );
        }
    }

    #[test]
    fn an_unused_port_beside_a_working_one_is_only_a_note() {
        for (sockets, expected) in [
            ("[::]:80/tcp", Severity::Note),
            ("[::]:81/tcp", Severity::Problem),
            ("[::]:80/tcp [::1]:443/tcp", Severity::Problem),
        ] {
            let listeners = sockets.split_whitespace().map(listener).collect();
            let problem = examine(&[80, 443].map(published), listeners).unwrap();
            assert_eq!(problem.finding("web", &["web.1"]).severity, expected);
        }
    }

    #[test]
    fn a_problem_keeps_few_of_a_tasks_sockets() {
        let mut listeners =
            Vec::from_iter((100..20_100).map(|port| listener(&format!("0.0.0.0:{port}/tcp"))));
        listeners.push(listener("127.0.0.1:80/tcp"));

        let problem = examine(&[published(80)], listeners).unwrap();
        assert!(problem.listeners.capacity() + problem.unused.len() <= MAX_KEPT_SOCKETS);
        assert_eq!(
            problem.to_string(),
            "only loopback listens on the target port 80/tcp; the task has 20001 listening sockets"
        );
    }

    fn published(target_port: u16) -> PortConfig {
        let mut port = PortConfig::default();
        port.target_port = target_port;
        port.published_port = 1;
        port
    }

    fn listener(text: &str) -> ListeningSocket {
        let (addr, protocol) = text.split_once('/').unwrap();
        ListeningSocket {
            addr: addr.parse().unwrap(),
            protocol: if protocol == "tcp" {
                Protocol::Tcp
            } else {
                Protocol::Udp
            },
        }
    }
}
