//! The virtual IP or published port, and the backends behind it.

use super::Evidence;
use crate::trace::{
    Step, StepKind,
    path::{Backend, Route},
    remedies,
    text::list,
};

/// Returns the step for the VIP or published port, or `None` if the source connects to the backends directly.
pub(super) fn judge_address(evidence: &Evidence) -> Option<Step> {
    let path = &evidence.path;
    let service = &path.service.as_ref()?.name;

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
        Route::Direct | Route::HostProgram | Route::Outside => return None,
    };
    let step = Step::new(kind, &configured).on(&path.entry.name);

    Some(
        match evidence
            .attempts
            .iter()
            .filter(|attempt| attempt.to == path.addr)
            .find_map(|attempt| evidence.receiver(attempt))
        {
            Some(backend) => step.seen(&format!(
                "a connection to it arrived at {}",
                backend.workload
            )),
            None => step
                .seen("no connection to it was seen at a backend")
                .skipped(),
        },
    )
}

pub(super) fn judge(evidence: &Evidence) -> Option<Step> {
    let path = &evidence.path;
    let serving = evidence.serving();

    let mut configured = match path.backends.as_slice() {
        [] => "no task is running".to_owned(),
        backends => list(backends.iter().map(|backend| &backend.workload)),
    };
    if path.omitted > 0 {
        configured += &format!("; {} more are not probed", path.omitted);
    }
    let step = Step::new(StepKind::Backend, &configured);

    if path.balanced_network().is_none() {
        return Some(step.seen("no load balancer is involved"));
    }
    let entry = &path.entry.name;
    if !evidence.inspections.contains_key(&path.entry.id) {
        return Some(
            step.seen(&format!("{entry} did not report which are ready"))
                .skipped(),
        );
    }
    if !serving.is_empty() {
        let ready = serving.len();
        let all = path.backends.len();
        return Some(step.seen(&format!("{entry} considers {ready} of {all} ready")));
    }

    // A task only becomes ready once it listens on its target port, so a wrong port is the real cause.
    let none_ready = format!("{entry} considers none ready");
    let is_published = matches!(path.route, Route::Mesh { .. });
    if is_published && super::socket::has_wrong_socket(evidence) {
        return Some(step.seen(&none_ready).skipped());
    }

    // It takes the managers a few seconds to notice that a node is down.
    if let Some(host) = path
        .backends
        .iter()
        .map(|backend| &backend.workload.host)
        .find(|host| !evidence.inspections.contains_key(&host.id))
    {
        let observed = format!("{none_ready}; {} does not answer the managers", host.name);
        return Some(
            step.seen(&observed)
                .failed(remedies::check_node(&host.name)),
        );
    }

    let (reason, remedy) = path.service.as_ref()?.absence.clone();
    let remedy = match path
        .backends
        .iter()
        .find(|backend| is_unannounced(evidence, backend))
    {
        Some(backend) => remedies::check_gossip(&backend.workload, &path.entry),
        None => remedy,
    };
    Some(step.seen(&format!("{none_ready}; {reason}")).failed(remedy))
}

/// Whether the backend's own node considers it ready, although the entry node does not.
fn is_unannounced(evidence: &Evidence, backend: &Backend) -> bool {
    let own_node = evidence.inspections.get(&backend.workload.host.id);
    own_node.is_some_and(|inspection| inspection.ready.contains(&backend.workload.id))
}
