//! Turns the observations of a trace into its steps.

mod backend;
mod client;
mod explain;
mod hops;
mod socket;
#[cfg(test)]
mod tests;
mod traffic;

use std::collections::BTreeMap;

use swarm_state::{NodeId, TaskId};

use super::{
    Checkpoint, Step, StepKind,
    path::{Backend, Path, Route},
    probe::{Attempt, Examination, HostPacket, Inspection, Namespace, ProbeReply, Recording, Tap},
    remedies,
    workload::{Host, Workload},
};

/// A path, and everything that was observed along it.
#[derive(Debug)]
pub(crate) struct Evidence {
    pub(crate) path: Path,
    pub(crate) attempts: Vec<Attempt>,
    /// Nodes that did not respond are missing.
    pub(crate) inspections: BTreeMap<NodeId, Inspection>,
    /// The answers to [`questions`](Self::questions).
    pub(crate) examinations: Vec<(LossQuestion, Examination)>,
}

/// A packet to ask a host about.
#[derive(Debug)]
pub(crate) struct LossQuestion {
    topic: Topic,
    pub(crate) host: Host,
    pub(crate) packet: HostPacket,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Topic {
    Loss,
    Client,
    /// The node that connects in place of an outside client.
    StandIn,
}

impl Evidence {
    /// The follow-up questions that the observations raise.
    pub(crate) fn questions(&self) -> Vec<LossQuestion> {
        let port = self
            .attempts
            .first()
            .map_or(0, |attempt| attempt.client_port);
        let mut questions = client::questions(&self.path, port);

        let journeys = hops::journeys(self);
        if let Some(journey) = hops::worst_hop(&journeys).first() {
            questions.extend(explain::questions(&self.path, journey));
        }

        // Don't wait again for nodes that have already failed to respond.
        questions.retain(|question| self.inspections.contains_key(&question.host.id));
        questions
    }

    /// The steps after DNS, up to the first one that failed.
    pub(crate) fn judge(&self) -> Vec<Step> {
        let [request, reply] = traffic::judge(self, &hops::journeys(self));

        // Each of these explains the failure on its own, so the other steps would only distract from it.
        if let Some(step) = self
            .denial()
            .or_else(|| self.silent_entry())
            .or_else(|| self.restriction(&request))
        {
            return vec![step];
        }

        let audited = self.path.denial.iter().filter(|denial| denial.is_audit);
        let mut steps: Vec<Step> = audited.map(|denial| denial.step("")).collect();
        steps.extend(client::judge(self));

        // Without a backend or a socket, it does not matter what became of the packets.
        if !matches!(self.path.route, Route::HostProgram | Route::Outside) {
            steps.extend(backend::judge_address(self));
            steps.extend(backend::judge(self));
            steps.extend(socket::judge(self));
        }
        steps.extend([request, reply]);

        if let Some(failed) = steps.iter().position(Step::has_failed) {
            steps.truncate(failed + 1);
        }
        steps
    }

    /// The failed step, if a policy denies the connection and no packet got through.
    fn denial(&self) -> Option<Step> {
        let denial = self
            .path
            .denial
            .as_ref()
            .filter(|denial| !denial.is_audit)?;

        // The probes came from a stand-in, so their success says nothing about the real client.
        if self.path.source.client.is_some() {
            return Some(denial.step("no probe can use this client's address"));
        }

        let reply = self.attempts.first()?.opening()?;
        (!self.has_any_passed()).then(|| denial.step(&format!("{}: {reply}", self.path.addr)))
    }

    /// The failed step, if the destination is a node that answers neither the source nor the managers.
    fn silent_entry(&self) -> Option<Step> {
        let entry = &self.path.entry;
        let reply = self.attempts.first()?.opening()?;
        if entry.id == self.path.source.host.id
            || self.inspections.contains_key(&entry.id)
            || *reply == ProbeReply::Refused
            || self.has_any_passed()
        {
            return None;
        }

        let configured = format!("{} is node {}", self.path.addr.ip(), entry.name);
        let observed = format!("{reply}, and the node does not answer the managers");
        let remedy = remedies::check_node(&entry.name);
        let step = Step::new(StepKind::Port, &configured).on(&entry.name);
        Some(step.seen(&observed).failed(remedy))
    }

    /// The failed step, if a setting forbids the connection and the packets stopped where it applies.
    fn restriction(&self, request: &Step) -> Option<Step> {
        let step = self.path.restriction.clone()?;
        let reply = self.attempts.first()?.opening()?;

        let has_stopped_at_entry = request.loss.is_some_and(|loss| {
            loss.last_seen <= Checkpoint::EntryHost && loss.first_missed > Checkpoint::EntryHost
        });
        let fits = if self.path.is_published() {
            has_stopped_at_entry
        } else {
            *reply == ProbeReply::Refused
        };

        if self.has_any_passed() {
            return None;
        }

        // Don't blame a closed port if the symptoms do not fit, or if there is evidence for a different cause.
        if step.kind == StepKind::Port && (!fits || request.cause.is_some()) {
            return None;
        }
        Some(step.seen(&format!("{}: {reply}", self.path.addr)))
    }

    /// Whether any flow was answered, or got past the firewall of a backend.
    fn has_any_passed(&self) -> bool {
        self.attempts.iter().any(|attempt| {
            attempt.replies.values().any(ProbeReply::is_answered)
                || self
                    .path
                    .backends
                    .iter()
                    .any(|backend| self.has_seen(backend, attempt, Tap::Delivered))
        })
    }

    /// The backends that receive connections, or all of them if the entry node did not respond.
    fn serving(&self) -> Vec<&Backend> {
        let mut backends = Vec::from_iter(&self.path.backends);
        if self.path.balanced_network().is_some()
            && let Some(entry) = self.inspections.get(&self.path.entry.id)
        {
            backends.retain(|backend| entry.ready.contains(&backend.workload.id));
        }
        backends
    }

    /// The backend that a flow arrived at. A real client may have used the same port for another
    /// backend, but has sent no echoes.
    fn receiver(&self, attempt: &Attempt) -> Option<&Backend> {
        attempt.requests().rev().find_map(|packet| {
            self.path.backends.iter().find(|backend| {
                self.recording_of(backend)
                    .is_some_and(|recording| recording.sighting(packet, Tap::In).is_some())
            })
        })
    }

    fn has_seen(&self, backend: &Backend, attempt: &Attempt, tap: Tap) -> bool {
        self.recording_of(backend).is_some_and(|recording| {
            attempt
                .requests()
                .any(|packet| recording.sighting(packet, tap).is_some())
        })
    }

    /// Whether a response from this backend's own server has reached the source.
    fn has_answered(&self, backend: &Backend) -> bool {
        self.attempts
            .iter()
            .filter(|attempt| attempt.opening().is_some_and(ProbeReply::is_answered))
            .any(|attempt| {
                Some(attempt.to) == backend.addr || self.has_seen(backend, attempt, Tap::In)
            })
    }

    fn recording(&self, node: NodeId, namespace: Option<TaskId>) -> Option<&Recording> {
        Some(
            &self
                .inspections
                .get(&node)?
                .recordings
                .iter()
                .find(|recording| recording.0 == namespace)?
                .1,
        )
    }

    fn recording_of(&self, backend: &Backend) -> Option<&Recording> {
        self.recording(backend.workload.host.id, Some(backend.workload.id))
    }

    fn answers(&self, topic: Topic) -> impl Iterator<Item = &(LossQuestion, Examination)> {
        self.examinations
            .iter()
            .filter(move |examination| examination.0.topic == topic)
    }

    fn namespace(&self, workload: &Workload) -> Option<&Namespace> {
        let inspection = self.inspections.get(&workload.host.id)?;
        inspection.namespaces.get(&workload.id)
    }

    /// The backends' port, such as `5432/tcp`.
    fn target_port(&self) -> String {
        let path = &self.path;
        format!("{}/{}", path.target_port, path.destination.protocol)
    }
}
