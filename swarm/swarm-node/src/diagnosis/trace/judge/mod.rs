//! Turns what the probes have seen into steps. Each module judges one of them.

mod backend;
mod firewall;
mod host_firewall;
mod reply;
mod socket;
#[cfg(test)]
mod tests;
mod tunnel;

use std::collections::{BTreeMap, BTreeSet};

use swarm_state::{NodeId, spec::Protocol};

use super::{
    Remedy, Step, StepKind,
    path::{Backend, Path, Route},
    probe::{Attempt, InspectRequest, Inspection, Namespace, Reply},
    remedies,
    workload::{Host, Workload},
};
use crate::diagnosis::findings::Cause;

/// A path, and everything that was seen on it.
#[derive(Debug)]
pub(crate) struct Evidence {
    pub(crate) path: Path,
    pub(crate) attempts: Vec<Attempt>,
    /// Nodes that have not answered are missing.
    pub(crate) inspections: BTreeMap<NodeId, Inspection>,
}

/// What each node on the path is asked after these attempts.
pub(crate) fn questions(path: &Path, attempts: &[Attempt]) -> BTreeMap<NodeId, InspectRequest> {
    let backends = path.backends.iter().map(|backend| &backend.workload);
    let workloads = backends.clone().chain(&path.source.workload);
    let backend_nodes: BTreeSet<NodeId> = backends.clone().map(|it| it.host.id).collect();

    let mut questions = BTreeMap::new();
    for &node in backend_nodes
        .iter()
        .chain([&path.entry.id, &path.source.host.id])
    {
        let own = workloads.clone().filter(|it| it.host.id == node);
        let mut request = InspectRequest {
            workloads: own.map(|it| it.id).collect(),
            protocol: path.destination.protocol,
            client_ports: attempts.iter().map(|it| it.client_port).collect(),
            target_port: path.target_port,
            packets: host_firewall::packets_at(path, node),
            ..InspectRequest::default()
        };

        if node == path.entry.id {
            request.peers = &backend_nodes - &BTreeSet::from([node]);
        }
        if let Some(network) = path.balanced_network() {
            request.endpoints = backends.clone().map(|it| (it.id, network)).collect();
        }
        questions.insert(node, request);
    }
    questions
}

impl Evidence {
    /// The steps after DNS, up to the first one that has failed.
    pub(crate) fn judge(&self) -> Vec<Step> {
        if let Some(step) = self
            .denial()
            .or_else(|| self.silent_entry())
            .or_else(|| self.restriction())
        {
            return vec![step];
        }

        let judges: &[fn(&Self) -> Option<Step>] = match self.path.route {
            Route::HostProgram | Route::Outside => &[firewall::judge, reply::judge],
            Route::Vip { .. } | Route::Direct | Route::Mesh { .. } | Route::HostPort => &[
                backend::judge_address,
                backend::judge,
                tunnel::judge,
                tunnel::judge_mtu,
                firewall::judge,
                socket::judge,
                reply::judge,
            ],
        };

        let audited = self.path.denial.iter().filter(|it| it.is_audit);
        let mut steps: Vec<Step> = audited.map(|it| it.step("")).collect();
        for step in judges.iter().filter_map(|judge| judge(self)) {
            let has_failed = step.has_failed();
            steps.push(step);
            if has_failed {
                break;
            }
        }
        steps
    }

    /// The failed step, if a policy denies the connection and nothing has passed it.
    fn denial(&self) -> Option<Step> {
        let denial = self.path.denial.as_ref().filter(|it| !it.is_audit)?;
        if self.path.source.client.is_some() {
            return Some(denial.step("no probe can have this client's address"));
        }

        let attempt = self.attempts.first()?;
        (!self.has_any_passed()).then(|| denial.step(&format!("{}: {}", attempt.to, attempt.reply)))
    }

    /// The failed step, if the destination is a node that answers neither the source nor the managers.
    fn silent_entry(&self) -> Option<Step> {
        let entry = &self.path.entry;
        let attempt = self.attempts.first()?;
        if entry.id == self.path.source.host.id
            || self.inspections.contains_key(&entry.id)
            || attempt.reply == Reply::Refused
            || self.has_any_passed()
        {
            return None;
        }

        let configured = format!("{} is node {}", attempt.to.ip(), entry.name);
        let observed = format!("{}, and it does not answer the managers", attempt.reply);
        let remedy = remedies::check_node(&entry.name);
        let step = Step::new(StepKind::Port, &configured).on(&entry.name);
        Some(step.seen(&observed).failed(remedy))
    }

    /// A restriction is the cause only if nothing has passed it.
    fn restriction(&self) -> Option<Step> {
        let step = self.path.restriction.clone()?;
        if self.has_any_passed() {
            return None;
        }

        // A backend has sent this refusal. Restrictions of its port drop packets.
        let attempt = self.attempts.first()?;
        if self.path.is_published() && attempt.reply == Reply::Refused {
            return None;
        }

        // A port that no service publishes may be open, but behind the host's firewall.
        if matches!(self.path.route, Route::HostProgram)
            && step.kind == StepKind::Port
            && let Some(dropped) = host_firewall::judge(self)
        {
            return Some(dropped);
        }

        Some(step.seen(&format!("{}: {}", attempt.to, attempt.reply)))
    }

    /// Whether any attempt was answered, or has arrived in a backend.
    fn has_any_passed(&self) -> bool {
        let mut attempts = self.attempts.iter();
        attempts.any(|it| it.reply.is_answered() || self.receiver(it).is_some())
    }

    /// The backends that get connections. Without the word of the entry node, all count.
    fn serving(&self) -> Vec<&Backend> {
        let mut backends = Vec::from_iter(&self.path.backends);
        if self.path.balanced_network().is_some()
            && let Some(entry) = self.inspections.get(&self.path.entry.id)
        {
            backends.retain(|backend| entry.ready.contains(&backend.workload.id));
        }
        backends
    }

    /// The attempts to the address that an ordinary client uses.
    fn client_attempts(&self) -> impl Iterator<Item = &Attempt> {
        self.attempts.iter().filter(|it| it.to == self.path.addr)
    }

    fn failed_client_attempts(&self) -> impl Iterator<Item = &Attempt> {
        self.client_attempts().filter(|it| !self.has_succeeded(it))
    }

    fn direct_attempt(&self, backend: &Backend) -> Option<&Attempt> {
        self.attempts.iter().find(|it| Some(it.to) == backend.addr)
    }

    /// The backend that has a conntrack entry of this attempt.
    fn receiver(&self, attempt: &Attempt) -> Option<&Backend> {
        let mut backends = self.path.backends.iter();
        backends.find(|backend| self.arrival(backend, attempt).is_some())
    }

    /// Whether the backend has answered an attempt; `None` if that has not arrived.
    fn arrival(&self, backend: &Backend, attempt: &Attempt) -> Option<bool> {
        let namespace = self.namespace(&backend.workload)?;
        namespace.arrivals.get(&attempt.client_port).copied()
    }

    /// A UDP server need not answer a datagram that it does not understand. Its arrival is enough.
    fn has_succeeded(&self, attempt: &Attempt) -> bool {
        let is_ignored = self.path.destination.protocol == Protocol::Udp
            && attempt.reply == Reply::TimedOut
            && self
                .receiver(attempt)
                .is_some_and(|backend| self.arrival(backend, attempt) == Some(false));
        attempt.reply.is_answered() || is_ignored
    }

    /// Whether an attempt has succeeded at this backend.
    fn is_reached(&self, backend: &Backend) -> bool {
        match self.direct_attempt(backend) {
            Some(attempt) => self.has_succeeded(attempt),
            None => self
                .client_attempts()
                .any(|it| self.has_succeeded(it) && self.arrival(backend, it).is_some()),
        }
    }

    /// Whether an answer of this backend has reached the source.
    fn has_answered(&self, backend: &Backend) -> bool {
        let mut answered = self.attempts.iter().filter(|it| it.reply.is_answered());
        answered.any(|it| Some(it.to) == backend.addr || self.arrival(backend, it).is_some())
    }

    /// A failed attempt that was, or may have been, for this backend.
    fn failed_attempt(&self, backend: &Backend) -> Option<&Attempt> {
        if self.is_reached(backend) {
            return None;
        }

        if let Some(attempt) = self.direct_attempt(backend) {
            return Some(attempt);
        }

        // An attempt that has arrived nowhere may have been for any backend.
        let arrived = self
            .failed_client_attempts()
            .find(|it| self.arrival(backend, it).is_some());
        arrived.or_else(|| {
            self.failed_client_attempts()
                .find(|it| self.receiver(it).is_none())
        })
    }

    fn namespace(&self, workload: &Workload) -> Option<&Namespace> {
        let inspection = self.inspections.get(&workload.host.id)?;
        inspection.namespaces.get(&workload.id)
    }

    /// A finding of a host that can explain lost packets, as a remedy.
    fn finding(&self, host: &Host) -> Option<Remedy> {
        let mut findings = self.inspections.get(&host.id)?.report.findings.iter();
        let finding = findings.find(|it| CAUSES_OF_LOSS.contains(&it.cause))?;
        Some(Remedy::advice(format!("{} reports: {finding}", host.name)))
    }

    /// Such as `5432/tcp`: the port in the backends.
    fn target_port(&self) -> String {
        let path = &self.path;
        format!("{}/{}", path.target_port, path.destination.protocol)
    }
}

/// Findings about a tunnel are not among them: they may be about another peer.
const CAUSES_OF_LOSS: &[Cause] = &[
    Cause::HostFirewall,
    Cause::ForwardingDisabled,
    Cause::FullConntrack,
    Cause::FullNeighbourTable,
    Cause::DataPlaneFailure,
];
