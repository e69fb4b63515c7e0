//! Changes to tasks, which are created and assigned by plans and then reported on by their nodes.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::address::{attachments, task_networks, task_owner};
use super::{task_and_node_requests, task_requests};
use crate::object::{ContainerStatus, Meta, Service, Task, TaskState, TaskStatus};
use crate::spec::{NodeState, has_actions};
use crate::table::Key;
use crate::{
    Change, CreateTask, NodeId, ObjectKind, ReplyValue, State, TaskId, TaskStatusUpdate, Timestamp,
};

impl State {
    pub(super) fn update_task_statuses(
        &mut self,
        changes: &mut Vec<Change>,
        node: NodeId,
        updates: &[TaskStatusUpdate],
    ) -> ReplyValue {
        let mut skipped = 0;
        for update in updates {
            if !self.update_task_status(changes, node, update) {
                skipped += 1;
            }
        }
        ReplyValue::SkippedCount(skipped)
    }

    fn update_task_status(
        &mut self,
        changes: &mut Vec<Change>,
        node: NodeId,
        update: &TaskStatusUpdate,
    ) -> bool {
        let Some(task) = self.tasks.get(&update.task) else {
            return false;
        };

        // A node may only report on its own tasks.
        if task.node_id != Some(node) {
            return false;
        }

        // Only managers set `Remove` and the states up to `Assigned`. Reports can arrive late or twice,
        // so a task never moves backwards or leaves a terminal state.
        let state = update.status.state;
        let is_reportable = state > TaskState::Assigned && state != TaskState::Remove;
        if !is_reportable || state < task.status.state || task.has_ended() {
            return false;
        }

        let reported = update.status.truncated();
        if task.status == reported {
            return true;
        }

        let mut change = Change::updated(ObjectKind::Task, task.id, &task.name);
        change.add_detail_if_changed("state", task.status.state, state);
        changes.push(change);

        // Restarts and updates are timed by the state's clock, because the node's may be wrong.
        let has_ended = self.tasks.update(&update.task, |task| {
            debug_assert!(
                reported.state >= task.status.state,
                "a task never returns to an earlier state"
            );
            task.status = reported;
            if state == TaskState::Running {
                task.running_since.get_or_insert(self.now);
                task.expected_ports.clone_from(&task.status.listening);
            }
            if task.has_ended() {
                task.ended_at = Some(self.now);
            }
            task.meta.update(self.index, self.now, self.leader_clock);
            task.has_ended()
        });
        if has_ended == Some(true) {
            self.release_addresses(changes, update.task);
        }

        true
    }

    pub(super) fn create_task(&mut self, changes: &mut Vec<Change>, create: &CreateTask) -> bool {
        let Some(service) = self.services.share(&create.service) else {
            return false;
        };

        // The plan was made from an older state, so check that the step still applies.
        if service.spec_version != create.spec_version || self.tasks.contains_key(&create.task) {
            return false;
        }
        if !self.slot_is_valid(&service, create) || self.slot_is_taken(create) {
            return false;
        }

        let mut task = self.new_task(&service, create);
        self.set_expected_ports(&service, &mut task);
        task.may_complete = self.may_complete(&task);
        changes.push(Change::created(ObjectKind::Task, create.task, &task.name));
        self.allocate_addresses(&service, &mut task);
        self.tasks.insert(task.id, task);
        true
    }

    /// Retries allocating a new task's addresses, and returns whether that succeeded.
    pub(super) fn allocate_task(&mut self, changes: &mut Vec<Change>, id: TaskId) -> bool {
        let Some(task) = self.tasks.get(&id) else {
            return false;
        };
        let Some(service) = self.services.share(&task.service_id) else {
            return false;
        };
        if task.status.state != TaskState::New {
            return false;
        }

        let mut task = task.clone();
        self.allocate_addresses(&service, &mut task);
        if task.status.state != TaskState::Pending {
            return false;
        }

        task.meta.update(self.index, self.now, self.leader_clock);
        changes.push(Change::updated(ObjectKind::Task, id, &task.name));
        self.tasks.insert(id, task);
        true
    }

    /// Assigns a pending task to a node. If no address is left for the node, only the task's error is
    /// set. Returns whether anything has changed.
    pub(super) fn assign_task(
        &mut self,
        changes: &mut Vec<Change>,
        id: TaskId,
        node: NodeId,
    ) -> bool {
        let Some(task) = self.tasks.get(&id) else {
            return false;
        };
        let Some(target) = self.nodes.get(&node) else {
            return false;
        };
        if task.status.state != TaskState::Pending || !task.should_run() {
            return false;
        }

        // A task of a global service has its node from the beginning.
        let is_for_other_node = task.node_id.is_some_and(|preset| preset != node);
        if is_for_other_node || !target.is_schedulable() {
            return false;
        }

        let Some(generic_resources) = self.select_generic_resources(task, target) else {
            return false;
        };

        // The node needs an address of its own in each network of the task.
        let networks: Vec<_> = task
            .networks
            .iter()
            .map(|attachment| attachment.network_id)
            .collect();
        match self.attach_node(node, &networks) {
            Ok(true) => self.push_node_change(changes, node),
            Ok(false) => {}
            Err(error) => {
                let err = format!("no address for node {node}: {}", self.describe(&error));
                return self.set_status_text(changes, id, "pending task scheduling", &err);
            }
        }

        let date = self.date();
        self.change_task(changes, id, |task| {
            debug_assert!(
                task.status.state < TaskState::Assigned,
                "a task is assigned only once"
            );
            task.node_id = Some(node);
            task.generic_resources = generic_resources;
            task.status = status(date, TaskState::Assigned, "scheduler assigned task to node");
        });

        // A host name template can refer to the node, so it can only be expanded now.
        let hostname = self
            .tasks
            .get(&id)
            .and_then(|task| self.fill_hostname(task));
        if hostname.is_some() {
            self.tasks
                .update(&id, |task| task.filled_hostname = hostname);
        }
        true
    }

    /// Expands the host name template of an assigned task. Returns `None` if there is no template or it
    /// is invalid; in the latter case the node rejects the task and reports why.
    fn fill_hostname(&self, task: &Task) -> Option<String> {
        let template = task.specified_hostname();
        if !has_actions(template) {
            return None;
        }

        let service = &self.services.get(&task.service_id)?.spec;
        let node = &self.nodes.get(&task.node_id?)?.description;
        task.with_placeholders(&service.name, &service.labels, node, |values| {
            values.hostname(template).ok()
        })
    }

    /// Advances a task's desired state. Attempts to go backwards are ignored.
    pub(super) fn set_desired(
        &mut self,
        changes: &mut Vec<Change>,
        id: TaskId,
        state: TaskState,
    ) -> bool {
        let Some(task) = self.tasks.get(&id) else {
            return false;
        };
        let can_be_desired = matches!(
            state,
            TaskState::Ready | TaskState::Running | TaskState::Shutdown | TaskState::Remove
        );
        if !can_be_desired || state <= task.desired_state {
            return false;
        }

        if task.should_run() && state > TaskState::Running {
            self.record_data_node(id);
        }
        self.change_task(changes, id, |task| task.desired_state = state)
    }

    /// Sets the reason why a task has no node yet.
    pub(super) fn set_pending_reason(
        &mut self,
        changes: &mut Vec<Change>,
        id: TaskId,
        message: &str,
        err: &str,
    ) -> bool {
        let Some(task) = self.tasks.get(&id) else {
            return false;
        };
        if task.status.state > TaskState::Pending {
            return false;
        }

        self.set_status_text(changes, id, message, err)
    }

    /// Ends a task that no node reports, and releases its addresses.
    pub(super) fn end_unreported_task(
        &mut self,
        changes: &mut Vec<Change>,
        id: TaskId,
        state: TaskState,
        message: &str,
        err: &str,
    ) -> bool {
        let Some(task) = self.tasks.get(&id) else {
            return false;
        };

        // The managers end a task only if it never got a node, or if its node is down. Otherwise it
        // could still run while its addresses are assigned again.
        let can_end = match state {
            TaskState::Shutdown => task.status.state < TaskState::Assigned && !task.should_run(),
            TaskState::Orphaned => {
                task.status.state <= TaskState::Running && !self.node_is_up(task)
            }
            TaskState::Rejected => task.status.state < TaskState::Assigned,
            TaskState::New
            | TaskState::Pending
            | TaskState::Assigned
            | TaskState::Accepted
            | TaskState::Preparing
            | TaskState::Ready
            | TaskState::Starting
            | TaskState::Running
            | TaskState::Complete
            | TaskState::Failed
            | TaskState::Remove => false,
        };
        if !can_end {
            return false;
        }

        self.change_task(changes, id, |task| err.clone_into(&mut task.status.err));
        self.end_task(changes, id, state, message);
        self.release_addresses(changes, id);
        true
    }

    pub(super) fn remove_task(&mut self, changes: &mut Vec<Change>, id: TaskId) -> bool {
        let Some(task) = self.tasks.get(&id) else {
            return false;
        };
        let was_cancelled = task.status.state < TaskState::Assigned && !task.should_run();
        if !was_cancelled && !task.has_ended() {
            return false;
        }

        self.release_all(task_owner(id));
        if let Some(task) = self.tasks.remove(&id) {
            self.forget_service_if_stopped(task.service_id);
            changes.push(Change::removed(ObjectKind::Task, id, &task.name));
        }
        true
    }

    /// Sets a task's status message and error, and returns whether they have changed.
    fn set_status_text(
        &mut self,
        changes: &mut Vec<Change>,
        id: TaskId,
        message: &str,
        err: &str,
    ) -> bool {
        let Some(task) = self.tasks.get(&id) else {
            return false;
        };
        if task.status.message == message && task.status.err == err {
            return false;
        }

        self.change_task(changes, id, |task| {
            message.clone_into(&mut task.status.message);
            err.clone_into(&mut task.status.err);
        })
    }

    /// Edits a task and reports the change. Returns whether the task exists.
    fn change_task(
        &mut self,
        changes: &mut Vec<Change>,
        id: TaskId,
        edit: impl FnOnce(&mut Task),
    ) -> bool {
        let updated = self.tasks.update(&id, |task| {
            edit(task);
            task.meta.update(self.index, self.now, self.leader_clock);
            changes.push(Change::updated(ObjectKind::Task, id, &task.name));
        });
        updated.is_some()
    }

    /// Allocates an address for a new task in each of its networks. If one has no free address, the
    /// task gets none and waits.
    fn allocate_addresses(&mut self, service: &Service, task: &mut Task) {
        let networks = task_networks(self, service);
        let requests = task_requests(self, service, task);
        let has_fixed_address = requests.iter().any(|request| !request.addrs.is_empty());

        // Leave an address for the first node of each network, or the task could never run.
        let with_node = task_and_node_requests(self, service, task);
        let available = if with_node.len() > requests.len() {
            self.check_available(self.now, with_node)
        } else {
            Ok(())
        };

        match available.and_then(|()| self.acquire(requests)) {
            Ok(leases) => {
                task.networks = attachments(networks, &leases);
                task.has_fixed_address = has_fixed_address;
                for interface in &mut task.networks {
                    self.bind_mac(interface, service.id.as_str());
                }
                task.status = status(self.date(), TaskState::Pending, "pending task scheduling");
            }
            Err(error) => {
                task.status.timestamp = self.date();
                "created".clone_into(&mut task.status.message);
                task.status.err =
                    format!("could not find an available IP: {}", self.describe(&error));
            }
        }
    }

    /// Releases the addresses of an ended task, and those of its node that only this task needed.
    fn release_addresses(&mut self, changes: &mut Vec<Change>, id: TaskId) {
        self.release_all(task_owner(id));
        if let Some(task) = self.tasks.get(&id) {
            self.forget_service_if_stopped(task.service_id);
        }

        let node = self.tasks.update(&id, |task| {
            // Keep the addresses for display, but out of `networks`, from which assignments are built.
            task.former_networks.append(&mut task.networks);
            task.node_id
        });

        if let Some(node) = node.flatten()
            && self.detach_node(node)
        {
            self.push_node_change(changes, node);
        }
    }

    /// A task of a global service has a node and the slot 0. Other tasks have no node yet, and
    /// their slots start at 1, or at 0 for jobs.
    fn slot_is_valid(&self, service: &Service, create: &CreateTask) -> bool {
        let mode = &service.spec.mode;
        match create.node {
            Some(node) => mode.is_global() && create.slot == 0 && self.nodes.contains_key(&node),
            None => !mode.is_global() && (create.slot > 0 || mode.is_job()),
        }
    }

    /// Whether another task of the slot should run.
    fn slot_is_taken(&self, create: &CreateTask) -> bool {
        // All tasks of a global service have the slot 0, so their node tells them apart.
        let key = match create.node {
            Some(node) => Key::Node(node),
            None => Key::Slot(create.service, create.slot),
        };

        self.tasks
            .find(&key)
            .filter(|task| task.service_id == create.service && task.slot == create.slot)
            .any(|task| task.should_run() && Some(task.id) != create.runs_alongside)
    }

    /// The task shares its specification with the other tasks of its service.
    fn new_task(&self, service: &Service, create: &CreateTask) -> Task {
        // Reuse another task's `Arc`s, so that a service with many replicas holds its specification in memory
        // only once.
        let (spec, endpoint_spec) = match self
            .tasks
            .find(&Key::Service(service.id))
            .find(|other| other.spec_version == service.spec_version)
        {
            Some(other) => (Arc::clone(&other.spec), Arc::clone(&other.endpoint_spec)),
            None => (
                Arc::new(service.spec.task_template.clone()),
                Arc::new(service.endpoint.spec.clone()),
            ),
        };
        let suffix = match create.node {
            Some(node) => node.to_string(),
            None => create.slot.to_string(),
        };

        Task {
            id: create.task,
            meta: Meta::new(self.index, self.now, self.leader_clock),
            service_id: create.service,
            name: format!("{}.{suffix}", service.spec.name),
            slot: create.slot,
            node_id: create.node,
            spec,
            endpoint_spec,
            spec_version: service.spec_version,
            job_iteration: service.job_iteration(),
            status: TaskStatus::default(),
            desired_state: create.desired.clamp(TaskState::Ready, TaskState::Running),
            not_before: create.not_before,
            expected_ports: BTreeSet::new(),
            may_be_standby: false,
            may_complete: false,
            filled_hostname: None,
            generic_resources: Vec::new(),
            running_since: None,
            ended_at: None,
            networks: Vec::new(),
            has_fixed_address: false,
            former_networks: Vec::new(),
        }
    }

    fn node_is_up(&self, task: &Task) -> bool {
        let node = task.node_id.and_then(|node| self.nodes.get(&node));
        node.is_some_and(|node| node.status.state != NodeState::Down)
    }
}

impl TaskStatus {
    /// Maximum number of listening ports that are stored for one task.
    pub(crate) const MAX_LISTENING_PORTS: usize = 64;

    /// Truncates the strings and lists in a node's report, so that a node cannot bloat the state.
    #[must_use]
    pub fn truncated(&self) -> Self {
        let container = self.container.as_ref();
        let listening = self.listening.iter().copied();
        Self {
            message: truncated_text(&self.message),
            err: truncated_text(&self.err),
            container: container.map(|container| ContainerStatus {
                id: truncated_text(&container.id),
                ..container.clone()
            }),
            port_status: self.port_status.iter().take(MAX_PORTS).cloned().collect(),
            listening: listening.take(Self::MAX_LISTENING_PORTS).collect(),
            new_volumes: truncated_list(&self.new_volumes),
            ..*self
        }
    }
}

/// Keeps the leading names until they are as long as one text together.
fn truncated_list(names: &[String]) -> Vec<String> {
    let mut kept = Vec::new();
    let mut total = 0;
    for name in names {
        kept.push(truncated_text(name));
        total += name.len() + 1;
        if total >= MAX_TEXT {
            break;
        }
    }
    kept
}

fn truncated_text(text: &str) -> String {
    text.chars().take(MAX_TEXT).collect()
}

fn status(timestamp: Timestamp, state: TaskState, message: &str) -> TaskStatus {
    TaskStatus {
        timestamp,
        state,
        message: message.to_owned(),
        ..TaskStatus::default()
    }
}

/// The maximum number of characters in a reported string.
const MAX_TEXT: usize = 1024;
/// Maximum number of ports that a node reports for one task.
const MAX_PORTS: usize = 1024;
