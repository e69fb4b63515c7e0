//! The result of the connections. It fails if they do, although no earlier step has a cause.

use swarm_state::spec::Protocol;

use super::Evidence;
use crate::diagnosis::trace::{
    Remedy, Step, StepKind,
    path::{Backend, Route},
    probe::{Attempt, Reply},
    text::shell_word,
};

pub(super) fn judge(evidence: &Evidence) -> Option<Step> {
    let path = &evidence.path;
    let configured = if path.destination.protocol == Protocol::Udp {
        format!("a datagram to {}", path.addr)
    } else {
        format!("a TCP connection to {}", path.addr)
    };
    let step = Step::new(StepKind::Reply, &configured).on(&path.source.host.name);

    let serving = evidence.serving();
    for backend in &serving {
        if let Some(attempt) = evidence.failed_attempt(backend) {
            let observed = format!("{}: {}", backend.workload, attempt.reply);
            return Some(
                step.seen(&observed)
                    .failed(remedy(evidence, Some(backend), attempt)),
            );
        }
    }

    if let Some(attempt) = evidence.failed_client_attempts().next() {
        let observed = attempt.reply.to_string();
        return Some(step.seen(&observed).failed(remedy(evidence, None, attempt)));
    }

    let mut observed = match &evidence.attempts.first()?.reply {
        reply @ Reply::Answered { .. } => reply.to_string(),
        Reply::Refused | Reply::TimedOut | Reply::Error(_) => {
            "delivered to the socket; the program has not answered this datagram".to_owned()
        }
    };
    if serving.len() > 1 {
        let reached = serving.iter().filter(|it| evidence.is_reached(it)).count();
        observed += &format!("; {reached} of {} backends were reached", serving.len());
    }
    Some(step.seen(&observed))
}

fn remedy(evidence: &Evidence, backend: Option<&Backend>, attempt: &Attempt) -> Remedy {
    let path = &evidence.path;
    let addr = path.addr;
    let node = &path.source.host.name;

    let mut hosts = vec![&path.source.host, &path.entry];
    hosts.extend(backend.map(|it| &it.workload.host));
    if attempt.reply != Reply::Refused
        && let Some(remedy) = hosts.iter().find_map(|host| evidence.finding(host))
    {
        return remedy;
    }

    // Without a conntrack entry, the packet has not left the source.
    if path.source.namespace().is_some()
        && matches!(attempt.reply, Reply::Error(_))
        && attempt.tracked_to.is_none()
    {
        let source = path.source.name();
        return Remedy::command(
            format!(
                "{source} cannot send there. Its program may have changed its routes. On {node}, run"
            ),
            format!("swarm-bin enter {} -- ip route", shell_word(source)),
        );
    }

    let is_udp = path.destination.protocol == Protocol::Udp;
    Remedy::advice(match (&path.route, &attempt.reply) {
        (Route::Outside, Reply::Refused) => {
            format!("The host is reached. Start the server at {addr}, or correct the port")
        }
        (Route::Outside, Reply::TimedOut) if is_udp => format!(
            "The server at {addr} may only ignore this datagram. Send a real request with its \
             client, in a task with \"swarm-bin enter\""
        ),
        (Route::Outside, _) => format!(
            "The cause is outside of the swarm. Check the routes of {node}, and the firewalls \
             between it and {addr}"
        ),
        (_, Reply::Refused) => {
            "Its socket may accept only the other IP version, or has just been closed".to_owned()
        }
        _ => "The program may be too busy to accept connections, or may have changed its \
              interfaces. Watch the packets with \"swarm-bin enter TASK -- tcpdump -ni any\" at \
              both ends"
            .to_owned(),
    })
}
