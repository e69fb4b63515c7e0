//! The loop that tells the supervisor what has happened on the node, and starts what it asks for.

use std::{collections::BTreeMap, sync::Arc};

use swarm_diagnosis::wording::wording;
use swarm_io::{Spawner, Task};
use swarm_state::{
    Assignment, TaskId,
    worker::attachments::{
        AttachmentAction, AttachmentOutput, CallId, DataPlaneState, GrantRequest,
    },
};

use super::{
    endpoints,
    entry::{Attached, Settings},
    owner::Attachments,
    steps,
};
use crate::worker::network::endpoint_io::{Pending, complete, until};

struct Driver {
    attachments: Arc<Attachments>,
    spawner: Spawner,
    assignment: Option<Arc<Assignment>>,
    /// The attachments in networks that are in effect, each with the task that publishes its endpoints.
    published: BTreeMap<TaskId, (Arc<Attached>, Task<()>)>,
    settling: BTreeMap<CallId, Task<()>>,
}

/// Publishes the adopted attachments, and returns the loop, which runs until the worker stops.
pub(super) fn run(attachments: Arc<Attachments>, spawner: Spawner) -> impl Future<Output = ()> {
    let mut driver = Driver {
        attachments,
        spawner,
        assignment: None,
        published: BTreeMap::new(),
        settling: BTreeMap::new(),
    };

    driver.set_assignment(driver.attachments.cluster.assignment());
    for adopted in driver.attachments.select(|_| true) {
        driver.publish(adopted, true);
    }
    driver.run()
}

impl Driver {
    async fn run(mut self) {
        let attachments = Arc::clone(&self.attachments);
        let mut assignments = attachments.cluster.assignment.subscribe();
        let mut saved = attachments.cluster.saved_assignment.subscribe();
        let mut obstacles = attachments.network.watch_obstacle();
        assignments.mark_changed();
        saved.mark_changed();
        obstacles.mark_changed();

        let network = Arc::clone(&attachments.network);
        let mut first_pass: Option<Pending<()>> = Some(Box::pin(async move {
            network.wait_until_enabled().await;
            network.data_plane.sync().await;
        }));

        loop {
            let session_changed = attachments.leader.changed();
            let has_session = attachments.leader.has_session();
            attachments.with(|supervisor, now| supervisor.set_session(now, has_session));

            while let Some(output) = attachments.with(|supervisor, now| supervisor.poll_output(now))
            {
                self.handle(output);
            }
            let deadline = attachments.with(|supervisor, _| supervisor.poll_timeout());

            tokio::select! {
                () = assignments.changed() => self.set_assignment(assignments.get()),
                () = saved.changed() => {
                    let saved = saved.get();
                    attachments.with(|supervisor, now| supervisor.set_saved_assignment(now, saved));
                }
                () = obstacles.changed(), if first_pass.is_some() => {
                    self.set_data_plane(DataPlaneState::Paused(obstacles.get()));
                }
                () = complete(&mut first_pass) => self.set_data_plane(DataPlaneState::Running),
                () = attachments.input.notified() => {}
                () = session_changed => {}
                () = until(deadline) => {}
            }
        }
    }

    fn set_data_plane(&self, state: DataPlaneState) {
        self.attachments
            .with(|supervisor, now| supervisor.set_data_plane(now, state));
    }

    fn set_assignment(&mut self, assignment: Option<Arc<Assignment>>) {
        let Some(assignment) = assignment else {
            return;
        };
        let is_own = self.attachments.network.config.owns(&assignment);
        let mut changed = self
            .attachments
            .with(|supervisor, now| supervisor.set_assignment(now, &assignment, is_own));

        // A member's endpoints also depend on the ports of its service.
        let former = self.assignment.replace(Arc::clone(&assignment));
        if former.is_some_and(|former| former.services != assignment.services) {
            let published = self.published.values().map(|(attached, _)| attached);
            let members = published.filter(|attached| attached.request.service.is_some());
            changed.extend(members.map(|attached| attached.id()));
        }

        for (attached, _) in changed.iter().filter_map(|id| self.published.get(id)) {
            let endpoints = endpoints::of(Some(&assignment), attached.id());
            let entry = &attached.settings.entry;
            entry.change(|state| state.endpoints = Some(endpoints));
        }
    }

    fn handle(&mut self, output: AttachmentOutput<Settings>) {
        let attachments = Arc::clone(&self.attachments);
        match output {
            AttachmentOutput::Act(owner, action) => {
                let mut endpoints = None;
                if let AttachmentAction::Disconnect(attached) = &action {
                    endpoints = self.withdraw(attached);
                }
                let step = steps::act(attachments, owner, action, endpoints);
                self.spawner.spawn("attachment step", step);
            }
            AttachmentOutput::Publish(attached) => self.publish(attached, false),
            AttachmentOutput::Settle {
                call,
                attached,
                introduces,
            } => {
                let settled = steps::settle(attachments, call, attached, introduces);
                let task = self.spawner.spawn("attachment introduction", settled);
                self.settling.insert(call, task);
            }
            AttachmentOutput::Answer(call, answer) => {
                if let Some(task) = self.settling.remove(&call) {
                    task.abort();
                }
                attachments.answer(call, answer);
            }
            AttachmentOutput::SaveVoidGrants(void) => {
                let saved = steps::save_void_grants(attachments, void);
                self.spawner.spawn("void grants file", saved);
            }
            AttachmentOutput::Ask(request) => {
                self.log_request(&request);
                let asked = steps::ask_leader(attachments, request);
                self.spawner.spawn("attachment request", asked);
            }
            AttachmentOutput::Rejected {
                attached,
                error,
                is_displaced,
            } => {
                let attachment = &attached.request.name;
                let error = wording().message(&error);
                if is_displaced {
                    tracing::warn!(
                        attachment,
                        error,
                        "removing an attachment that another workload has replaced"
                    );
                } else {
                    tracing::warn!(
                        attachment,
                        error,
                        "the managers rejected a running attachment"
                    );
                }
            }
        }
    }

    fn publish(&mut self, attached: Arc<Attached>, is_adopted: bool) {
        let id = attached.id();
        let endpoints = endpoints::of(self.assignment.as_deref(), id);
        attached.settings.entry.change(|state| {
            state.endpoints = Some(endpoints);
            state.is_ready = attached.is_ready;
        });

        if let Some((published, _)) = self.published.get_mut(&id) {
            *published = attached;
        } else if let Some(placement) = &attached.placement {
            if !is_adopted {
                let attachment = &attached.request.name;
                let network = &placement.network;
                let span = self.attachments.span_of(&attached.request.owner);
                span.in_scope(|| tracing::info!(attachment, network, %id, "attached"));
                warn_about_missing_aliases(&attached, self.assignment.as_deref());
            }
            let published = endpoints::publish(&self.attachments, &attached, is_adopted);
            let task = self.spawner.spawn("attachment endpoints", published);
            self.published.insert(id, (attached, task));
        }
        self.attachments.changes.notify();
    }

    /// Returns the task that ends once the attachment's gossip records are withdrawn, if it has any.
    fn withdraw(&mut self, attached: &Attached) -> Option<Task<()>> {
        attached.settings.entry.change(|state| {
            state.endpoints = None;
            state.is_drained = false;
            state.is_held_back = false;
        });
        self.attachments.changes.notify();

        let (_, task) = self.published.remove(&attached.id())?;
        let attachment = &attached.request.name;
        let network = &attached.request.network;
        let span = self.attachments.span_of(&attached.request.owner);
        span.in_scope(|| tracing::info!(attachment, network, "detached"));
        Some(task)
    }

    fn log_request(&self, request: &GrantRequest) {
        let GrantRequest::Update { attach, .. } = request else {
            return;
        };
        for request in attach {
            let attachment = &request.name;
            let network = &request.network;
            let id = request.id;
            let span = self.attachments.span_of(&request.owner);
            span.in_scope(|| tracing::debug!(attachment, network, %id, "waiting for an address"));
        }
    }
}

fn warn_about_missing_aliases(attached: &Attached, assignment: Option<&Assignment>) {
    let Some(grant) = assignment.and_then(|assignment| assignment.attachment(attached.id())) else {
        return;
    };

    let attachment = &attached.request.name;
    // The first requested name is the attachment's own, and the others are its aliases.
    for alias in grant.requested_names.iter().skip(1) {
        if !grant.interface.aliases.contains(alias) && grant.service_name.as_ref() != Some(alias) {
            tracing::warn!(
                attachment,
                alias,
                "leaving out an alias that belongs to a service"
            );
        }
    }
}
