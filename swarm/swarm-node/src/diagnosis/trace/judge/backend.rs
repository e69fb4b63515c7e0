//! The virtual IP or published port, and the backends behind it.

use super::Evidence;
use crate::diagnosis::trace::{
    Remedy, Step, StepKind,
    path::{Backend, Route},
    text::list,
};

/// The step that translates the address; `None` if the source connects to the backends directly.
pub(super) fn judge_address(evidence: &Evidence) -> Option<Step> {
    let path = &evidence.path;
    let service = &path.service.as_ref()?.name;
    let attempt = evidence.client_attempts().next()?;

    let (kind, configured) = match &path.route {
        Route::Vip { name, .. } => (
            StepKind::Vip,
            format!(
                "{} is the virtual IP of {service} in network {name}",
                path.addr.ip()
            ),
        ),
        Route::Mesh { .. } | Route::HostPort => (
            StepKind::Port,
            format!(
                "{service} publishes its port {} as {}",
                evidence.target_port(),
                path.addr.port()
            ),
        ),
        Route::Direct | Route::Outside => return None,
    };
    let step = |observed: &str| Step::new(kind, &configured, observed).on(&path.entry.name);

    let dnat = attempt.tracked_to.filter(|to| *to != attempt.to);
    let selected = path.backends.iter().find(|it| it.addr == dnat);
    if let Some((to, backend)) = dnat.zip(selected) {
        let observed = format!("conntrack: DNAT to {to}, which is {}", backend.workload);
        return Some(step(&observed));
    }

    let mut attempts = evidence.client_attempts();
    Some(match attempts.find_map(|it| evidence.receiver(it)) {
        Some(backend) => step(&format!("conntrack: it arrives in {}", backend.workload)),
        None => step(&format!("no conntrack entry; {}", attempt.reply)).skipped(),
    })
}

pub(super) fn judge(evidence: &Evidence) -> Option<Step> {
    let path = &evidence.path;
    let serving = evidence.serving();

    let mut configured = match path.backends.as_slice() {
        [] => "no task runs".to_owned(),
        backends => list(backends.iter().map(|it| &it.workload)),
    };
    if path.omitted > 0 {
        configured += &format!("; {} further ones are not probed", path.omitted);
    }
    let step = |observed: &str| Step::new(StepKind::Backend, &configured, observed);

    if path.balanced_network().is_none() {
        return Some(step("no load balancer is on the way"));
    }
    let entry = &path.entry.name;
    if !evidence.inspections.contains_key(&path.entry.id) {
        return Some(step(&format!("{entry} does not tell which are ready")).skipped());
    }
    if !serving.is_empty() {
        let (ready, all) = (serving.len(), path.backends.len());
        return Some(step(&format!("{entry} has {ready} of {all} as ready")));
    }

    // A task waits for its published port before it is ready. Then the port is the cause.
    let none_ready = format!("{entry} has none as ready");
    let is_published = matches!(path.route, Route::Mesh { .. });
    if is_published && super::socket::has_wrong_socket(evidence) {
        return Some(step(&none_ready).skipped());
    }

    let (reason, remedy) = path.service.as_ref()?.absence.clone();
    let remedy = match path.backends.iter().find(|it| is_unannounced(evidence, it)) {
        Some(backend) => Remedy::command(
            format!(
                "{} is ready, but the gossip has not told {entry}. Allow 7946/tcp and 7946/udp \
                 between both nodes, and check them",
                backend.workload
            ),
            "swarm-bin doctor",
        ),
        None => remedy,
    };
    Some(step(&format!("{none_ready}; {reason}")).failed(remedy))
}

/// Whether a backend of another node counts as ready there, although not at the entry node.
fn is_unannounced(evidence: &Evidence, backend: &Backend) -> bool {
    let own_node = evidence.inspections.get(&backend.workload.host.id);
    own_node.is_some_and(|it| it.ready.contains(&backend.workload.id))
}
