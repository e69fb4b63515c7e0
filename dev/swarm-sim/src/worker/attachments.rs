//! Drives the real [`AttachmentSupervisor`] with a simulated disk, data plane and kernel.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngExt;
use swarm_state::object::NetworkAttachment;
use swarm_state::worker::attachments::{
    Attached, AttachmentAction, AttachmentOutput, AttachmentSupervisor, CallId, DataPlaneState,
    GrantRequest, Wish,
};
use swarm_state::worker::{Grants, VoidGrants};
use swarm_state::{AttachRequest, Operation, RequestError, RequestErrorKind, TaskId};

use super::{Worker, WorkerOutput};
use crate::message::WorkerMessage;
use crate::{Flaw, Mutation, Sandbox};

/// What outlasts a daemon.
#[derive(Clone, Debug, Default)]
pub(crate) struct AttachmentHost {
    records: BTreeMap<TaskId, Attached<Sandbox>>,
    void: VoidGrants,
    pub(crate) interfaces: BTreeMap<TaskId, Interface>,
    /// Whether the next daemon's data plane cannot start, as when its gossip port is taken.
    pub(crate) is_blocked: bool,
}

/// An interface in the kernel.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Interface {
    pub(crate) owner: String,
    pub(crate) sandbox: Sandbox,
    pub(super) network: NetworkAttachment,
    /// A new interface has a new index.
    pub(crate) index: u64,
}

#[derive(Debug)]
pub(super) struct Attachments {
    pub(super) supervisor: AttachmentSupervisor<Sandbox>,
    /// The desired state of the data plane.
    described: BTreeMap<TaskId, Arc<Attached<Sandbox>>>,
    is_running: bool,
    /// What the disk and the kernel are doing, and when it is due.
    steps: VecDeque<(Instant, Step)>,
    /// Whether a request to the leader is unanswered.
    is_asking: bool,
}

/// A step takes effect halfway through its time, so that a crash can come before or after that.
#[derive(Debug)]
enum Step {
    Act(String, AttachmentAction<Sandbox>),
    Report(String, Result<(), RequestError>),
    Settle(String, CallId),
    SaveVoidGrants(VoidGrants),
}

impl AttachmentHost {
    /// The namespaces are gone, so the next daemon would delete their records.
    pub(super) fn power_off(&mut self) {
        self.records.clear();
        self.interfaces.clear();
    }
}

impl Attachments {
    pub(super) fn new(now: Instant, host: &AttachmentHost) -> Self {
        let records = host.records.values().cloned().collect();
        let supervisor = AttachmentSupervisor::new(now, Grants::new(host.void.clone()), records);
        let adopted = supervisor
            .attached()
            .map(|attached| (attached.id(), Arc::clone(attached)));
        Self {
            described: adopted.collect(),
            supervisor,
            is_running: false,
            steps: VecDeque::new(),
            is_asking: false,
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let step = self.steps.front().map(|(time, _)| *time);
        step.into_iter().chain(self.supervisor.poll_timeout()).min()
    }
}

impl Worker {
    /// Attaches the sandbox to the network, or with `None` detaches the owner's.
    pub(crate) fn wish(
        &mut self,
        now: Instant,
        (owner, network): (&str, &str),
        sandbox: Option<Sandbox>,
    ) -> CallId {
        let wish = match sandbox {
            Some(settings) => {
                let id = TaskId::from_random(self.rng.random());
                let mut request = Box::new(AttachRequest::new(id, owner, network));
                request.addresses.extend(settings.address);
                request.service = (settings.flaw == Some(Flaw::Refused)).then(|| "none".into());
                Wish::Attach {
                    request,
                    settings,
                    is_ready: true,
                }
            }
            None => Wish::Detach(network.to_owned()),
        };

        let call = self.attachments.supervisor.call(now, owner, wish);
        self.drive_attachments(now);
        call
    }

    /// The attachments that are in effect.
    pub(crate) fn attached(&self) -> impl Iterator<Item = &Arc<Attached<Sandbox>>> {
        self.attachments.supervisor.attached()
    }

    pub(crate) const fn attachment_host(&self) -> &AttachmentHost {
        &self.disk.attachments
    }

    pub(crate) fn block_data_plane(&mut self, now: Instant, is_blocked: bool) {
        self.disk.attachments.is_blocked = is_blocked;
        self.drive_attachments(now);
    }

    /// Gives the assignment to the data plane, and then to the supervisor.
    pub(super) fn assign_attachments(&mut self, now: Instant) {
        let Some(assignment) = self.assignment.clone().map(Arc::new) else {
            return;
        };
        self.run_pass();

        let supervisor = &mut self.attachments.supervisor;
        supervisor.set_assignment(now, &assignment, assignment.is_for(self.ip));
        supervisor.set_saved_assignment(now, self.disk.assignment.clone().map(Arc::new));
        self.drive_attachments(now);
    }

    pub(super) fn handle_grant_response(
        &mut self,
        now: Instant,
        refused: Option<Vec<(TaskId, RequestError)>>,
    ) {
        if std::mem::take(&mut self.attachments.is_asking) {
            self.attachments.supervisor.handle_response(now, refused);
        }
    }

    pub(super) fn drive_attachments(&mut self, now: Instant) {
        let has_session = self.is_registered && self.session.manager().is_some();
        self.attachments.supervisor.set_session(now, has_session);
        if !has_session {
            self.handle_grant_response(now, None);
        }
        self.start_data_plane(now);

        let is_due = |(time, _): &mut (Instant, Step)| *time <= now;
        while let Some((_, step)) = self.attachments.steps.pop_front_if(is_due) {
            self.take_step(now, step);
        }
        while let Some(output) = self.attachments.supervisor.poll_output(now) {
            self.handle_attachment_output(now, output);
        }
    }

    fn start_data_plane(&mut self, now: Instant) {
        if self.attachments.is_running || self.assignment.is_none() {
            return;
        }

        let mut state = DataPlaneState::Paused(Some(failure("the gossip port is taken")));
        if !self.disk.attachments.is_blocked {
            self.attachments.is_running = true;
            self.run_pass();
            state = DataPlaneState::Running;
        }
        self.attachments.supervisor.set_data_plane(now, state);
    }

    fn handle_attachment_output(&mut self, now: Instant, output: AttachmentOutput<Sandbox>) {
        let step = match output {
            AttachmentOutput::Act(owner, action) => Step::Act(owner, action),
            AttachmentOutput::Settle { call, attached, .. } => {
                Step::Settle(attached.request.owner.clone(), call)
            }
            AttachmentOutput::SaveVoidGrants(void) => Step::SaveVoidGrants(void),
            AttachmentOutput::Ask(request) => return self.ask_leader(request),
            AttachmentOutput::Answer(..) if self.loses_answers() => return,
            AttachmentOutput::Answer(call, answer) => {
                return self
                    .out
                    .push_back(WorkerOutput::Answered(call, answer.map(drop)));
            }
            AttachmentOutput::Rejected {
                attached, error, ..
            } => {
                let owner = &attached.request.owner;
                return self.note(format!(
                    "the managers reject {owner} on {}: {error}",
                    self.me
                ));
            }
            AttachmentOutput::Publish(_) => return,
        };
        self.attachments.steps.push_back((now + HALF_STEP, step));
    }

    fn loses_answers(&self) -> bool {
        self.mutation == Some(Mutation::PausedCallsHang) && !self.attachments.is_running
    }

    fn ask_leader(&mut self, request: GrantRequest) {
        let node = self.me.node_id();
        let operation = match request {
            GrantRequest::Update { detach, attach } => Operation::UpdateAttachments {
                node,
                detach,
                attach,
            },
            GrantRequest::Reserve { dormant, spares } => {
                let with_id = |network| (TaskId::from_random(self.rng.random()), network);
                let spares = spares.into_iter().map(with_id).collect();
                Operation::Reserve {
                    node,
                    dormant,
                    spares,
                }
            }
            GrantRequest::Report(reports) => Operation::ReportAttachments { node, reports },
        };
        self.attachments.is_asking = true;
        self.send(WorkerMessage::Request(Box::new(operation)));
    }

    fn take_step(&mut self, now: Instant, step: Step) {
        let supervisor = &mut self.attachments.supervisor;
        match step {
            Step::Act(owner, AttachmentAction::Admit { settings, .. }) => {
                let is_valid = settings.flaw != Some(Flaw::Invalid);
                let admitted = is_valid
                    .then_some(settings)
                    .ok_or_else(|| failure("invalid"));
                supervisor.handle_admission(now, &owner, admitted);
            }
            Step::Act(owner, action) => {
                let report = Step::Report(owner, self.act(action));
                self.attachments.steps.push_back((now + HALF_STEP, report));
            }
            Step::Report(owner, result) => supervisor.handle_result(now, &owner, result),
            Step::Settle(owner, call) => supervisor.handle_settled(now, &owner, call),
            Step::SaveVoidGrants(void) => {
                if !self.is_disk_full && self.mutation != Some(Mutation::VoidGrantsNotSaved) {
                    self.disk.attachments.void = void;
                }
                supervisor.handle_void_grants_saved(now, !self.is_disk_full);
            }
        }
    }

    /// A full disk stands for one that is read-only.
    fn act(&mut self, action: AttachmentAction<Sandbox>) -> Result<(), RequestError> {
        let host = &mut self.disk.attachments;
        match action {
            AttachmentAction::Erase(_)
                if self.is_disk_full && self.mutation == Some(Mutation::FailedErasureIgnored) => {}
            AttachmentAction::Save(_) | AttachmentAction::Erase(_) if self.is_disk_full => {
                return Err(failure("the disk cannot be written"));
            }
            AttachmentAction::Save(attached) => {
                if self.mutation == Some(Mutation::PredecessorErasedEarly) {
                    let owner = &attached.request.owner;
                    host.records
                        .retain(|_, other| other.request.owner != *owner);
                }
                host.records
                    .insert(attached.id(), Attached::clone(&attached));
            }
            AttachmentAction::Erase(attached) => drop(host.records.remove(&attached.id())),
            AttachmentAction::Connect(attached)
                if attached.settings.flaw == Some(Flaw::Unconnectable) =>
            {
                return Err(failure("the kernel refuses"));
            }
            AttachmentAction::Connect(attached) => {
                self.attachments.described.insert(attached.id(), attached);
                self.run_pass();
            }
            AttachmentAction::Disconnect(attached) => {
                self.attachments.described.remove(&attached.id());
                self.set_interface(attached.id(), None);
            }
            AttachmentAction::Admit { .. } => {}
        }
        Ok(())
    }

    /// As in `swarm-node`, a workload has the addresses that the assignment gives it, and no interface without any.
    fn run_pass(&mut self) {
        let Some(assignment) = self
            .assignment
            .as_ref()
            .filter(|_| self.attachments.is_running)
        else {
            return;
        };

        let mut wanted = BTreeMap::new();
        for (id, attached) in &self.attachments.described {
            let is_connectable = attached.settings.flaw != Some(Flaw::Unconnectable);
            let Some(grant) = assignment.attachment(*id).filter(|_| is_connectable) else {
                continue;
            };
            let present = self.disk.attachments.interfaces.get(id);
            let kept = present.filter(|present| present.sandbox.device == attached.settings.device);
            let interface = Interface {
                owner: attached.request.owner.clone(),
                sandbox: attached.settings,
                network: grant.interface.clone(),
                index: kept.map_or_else(|| self.rng.random(), |kept| kept.index),
            };
            wanted.insert(*id, interface);
        }

        for id in Vec::from_iter(self.disk.attachments.interfaces.keys().copied()) {
            if !wanted.contains_key(&id) {
                self.set_interface(id, None);
            }
        }
        for (id, interface) in wanted {
            self.set_interface(id, Some(interface));
        }
    }

    fn set_interface(&mut self, task: TaskId, interface: Option<Interface>) {
        let interfaces = &mut self.disk.attachments.interfaces;
        if interfaces.get(&task) == interface.as_ref() {
            return;
        }

        if interfaces.remove(&task).is_some() {
            self.out.push_back(WorkerOutput::TaskEnded { task });
        }
        if let Some(interface) = interface {
            let networks = vec![interface.network.clone()];
            self.out
                .push_back(WorkerOutput::TaskStarted { task, networks });
            interfaces.insert(task, interface);
        }
    }
}

fn failure(text: &str) -> RequestError {
    RequestError::new(RequestErrorKind::Host, text)
}

const HALF_STEP: Duration = Duration::from_millis(1);
