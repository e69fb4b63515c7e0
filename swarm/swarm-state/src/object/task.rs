//! A task: one run of a service's program.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use ipnet::IpNet;
use overlay_core::MacAddr;
use serde::{Deserialize, Serialize};

use super::Meta;
use crate::spec::{
    EndpointSpec, GenericResource, Labels, NodeDescription, Placeholders, PortConfig, Protocol,
    RestartCondition, ServiceMode, TaskSpec, is_default, keywords,
};
use crate::{NetworkId, NodeId, ServiceId, TaskId, Timestamp};

/// One run of a service's program. A task is never restarted: a new task replaces it in its slot.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Task {
    /// The task's id.
    pub id: TaskId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The task's service, which may have been removed since.
    pub service_id: ServiceId,
    /// `web.1`, or `web.<node id>` for global services.
    pub name: String,
    /// The replica number, starting at 1, or at 0 for jobs. Always 0 for global services.
    pub slot: u64,
    /// The task's node. Tasks of global services have one from the beginning.
    pub node_id: Option<NodeId>,
    /// The service's task template at the time the task was created.
    pub spec: Arc<TaskSpec>,
    /// The service's endpoint when it was created.
    pub endpoint_spec: Arc<EndpointSpec>,
    /// The service's `spec_version` when it was created.
    pub spec_version: u64,
    /// The iteration of its job; `None` if the service is not a job.
    pub job_iteration: Option<u64>,
    /// The task's observed status.
    pub status: TaskStatus,
    /// The task's desired state.
    pub desired_state: TaskState,
    /// The earliest time at which the task may start, which implements the restart delay.
    pub not_before: Timestamp,
    /// The ports that the task is expected to listen on. They are inherited from previous tasks, and
    /// replaced by the task's own once it is running.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub expected_ports: BTreeSet<TaskPort>,
    /// Set if another task of the service was running without an expected port when this one was
    /// created, which suggests that this one may be a standby that never listens.
    #[serde(default, skip_serializing_if = "is_default")]
    pub may_be_standby: bool,
    /// Whether exiting with 0 is a success however soon it happens, going by the task's predecessor.
    #[serde(default, skip_serializing_if = "is_default")]
    pub may_complete: bool,
    /// The task's host name, if the specification has a template for it. The managers fill the template
    /// when they assign the task, so that DNS and the task agree even if labels change later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filled_hostname: Option<String>,
    /// The generic resources that the task was given on its node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub generic_resources: Vec<GenericResource>,
    /// When the managers learned that the task was running.
    pub running_since: Option<Timestamp>,
    /// When the managers learned that the task had ended.
    pub ended_at: Option<Timestamp>,
    /// The task's addresses, until it ends.
    pub networks: Vec<NetworkAttachment>,
    /// Set if one of those addresses came from `task-addresses`, even if the label is gone by now.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_fixed_address: bool,
    /// The addresses that a finished task had, kept to make logs easier to interpret. They may have been reassigned
    /// since.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_networks: Vec<NetworkAttachment>,
}

impl Task {
    /// Whether the task keeps data in a mount, or in a volume that its image declares.
    pub(crate) fn holds_data(&self) -> bool {
        self.spec.holds_data() || !self.status.new_volumes.is_empty()
    }

    /// Whether the task's restart condition is `none`, so that only an update may run its program again.
    pub(crate) fn runs_once(&self) -> bool {
        self.spec.restart_policy().condition() == RestartCondition::None
    }

    /// Whether the task's node has reported that it started the program.
    pub(crate) fn was_started(&self) -> bool {
        self.running_since.is_some()
            || self.status.container.is_some()
            || self.status.state == TaskState::Starting
    }

    /// Whether the task failed because of its host or container engine, through no fault of its own.
    pub fn was_failed_by_node(&self) -> bool {
        self.status.state == TaskState::Failed && self.status.is_node_at_fault
    }

    /// Whether the task's process is gone, but its container engine has not said how it exited.
    pub(crate) fn is_exit_overdue(&self) -> bool {
        self.status.is_node_at_fault && !self.has_ended()
    }

    /// The task's slot within a service of this mode.
    pub(crate) fn task_slot(&self, mode: &ServiceMode) -> TaskSlot {
        match self.node_id {
            Some(node) if mode.is_global() => TaskSlot::Node(node),
            Some(_) | None => TaskSlot::Replica(self.slot),
        }
    }

    /// Whether the task's desired state is to run, now or later.
    pub fn should_run(&self) -> bool {
        self.desired_state <= TaskState::Running
    }

    /// Whether the task should run and has not ended.
    pub(crate) fn is_live(&self) -> bool {
        self.should_run() && !self.has_ended()
    }

    /// Whether the task is waiting to be scheduled. That includes global tasks, whose node is preset.
    pub(crate) fn is_unassigned(&self) -> bool {
        self.should_run() && self.status.state <= TaskState::Pending
    }

    /// Whether the task is running and is meant to keep running.
    pub(crate) fn is_serving(&self) -> bool {
        self.should_run() && self.status.state == TaskState::Running
    }

    /// Whether the task has failed to open a published port in time. Its node keeps waiting
    /// nonetheless.
    pub(crate) fn is_overdue(&self) -> bool {
        self.status.state == TaskState::Starting && !self.status.err.is_empty()
    }

    /// Whether the task exited or failed to start, as opposed to being stopped.
    pub(crate) fn has_ended_by_itself(&self) -> bool {
        matches!(
            self.status.state,
            TaskState::Failed | TaskState::Rejected | TaskState::Complete
        )
    }

    /// Whether the task has ended.
    pub fn has_ended(&self) -> bool {
        self.status.state > TaskState::Running
    }

    /// The name of its container: `web.1.<task id>`.
    pub fn container_name(&self) -> String {
        format!("{}.{}", self.name, self.id)
    }

    /// The host name used when the specification has none: the first 12 characters of the task's id.
    pub fn default_hostname(id: TaskId) -> String {
        id.as_str().chars().take(12).collect()
    }

    /// The host name in its specification, which may be a template; empty if there is none.
    pub(crate) fn specified_hostname(&self) -> &str {
        let container = self.spec.container_spec.as_ref();
        container.map_or("", |container| &container.hostname)
    }

    /// Calls `fill` with the values of the placeholders in its templates.
    pub fn with_placeholders<R>(
        &self,
        service_name: &str,
        service_labels: &Labels,
        node: &NodeDescription,
        fill: impl FnOnce(&Placeholders<'_>) -> R,
    ) -> R {
        let node_id = self.node_id.map(|id| id.to_string()).unwrap_or_default();

        // As in Docker, a task of a global service has the id of its node instead of a slot.
        let slot = if self.slot == 0 {
            node_id.clone()
        } else {
            self.slot.to_string()
        };

        fill(&Placeholders {
            service_id: self.service_id.as_str(),
            service_name,
            service_labels: Some(service_labels),
            node_id: &node_id,
            node_hostname: &node.hostname,
            node_architecture: &node.platform.architecture,
            node_os: &node.platform.os,
            task_id: self.id.as_str(),
            task_name: &self.container_name(),
            task_slot: &slot,
        })
    }

    /// The task's attachment to a network.
    pub fn attachment(&self, network: NetworkId) -> Option<&NetworkAttachment> {
        self.networks
            .iter()
            .find(|attachment| attachment.network_id == network)
    }
}

/// A slot within a service. One task of a slot should run, or two during an update that starts the
/// new task first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum TaskSlot {
    /// The number of a replica.
    Replica(u64),
    /// The node of a global service's task.
    Node(NodeId),
}

/// A task's status, as reported by its node.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct TaskStatus {
    /// Time of the last change.
    pub timestamp: Timestamp,
    /// The state.
    pub state: TaskState,
    /// An explanation for users.
    pub message: String,
    /// Why the task failed or is delayed. Empty otherwise.
    pub err: String,
    /// Whether the cause of a failure lies with the task's host or container engine. Before the task has
    /// ended, it means that the process is gone and the engine has not said how it exited.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_node_at_fault: bool,
    /// The task's container.
    pub container: Option<ContainerStatus>,
    /// The task's host-mode ports, with the numbers that its node assigned.
    #[serde(deserialize_with = "crate::spec::closed::ports")]
    pub port_status: Vec<PortConfig>,
    /// The ports on which its program listens, while it runs.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub listening: BTreeSet<TaskPort>,
    /// The volumes that were created for this task: named ones by name, and those that only its image
    /// declares by path. Known only while it is running.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub new_volumes: Vec<String>,
}

/// A port inside a task.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct TaskPort {
    /// The port's number.
    pub number: u16,
    /// The port's protocol.
    pub protocol: Protocol,
}

impl TaskPort {
    /// A TCP port.
    pub const fn tcp(number: u16) -> Self {
        Self {
            number,
            protocol: Protocol::Tcp,
        }
    }

    /// Whether the port is in or above Linux's default range of ephemeral ports.
    pub(crate) const fn is_ephemeral(self) -> bool {
        self.number >= 32768
    }

    /// Whether `ports` contains this port. Ephemeral ports differ from task to task, so any of them
    /// matches any other.
    pub(crate) fn is_among(self, ports: &BTreeSet<Self>) -> bool {
        if !self.is_ephemeral() {
            return ports.contains(&self);
        }

        ports
            .iter()
            .any(|port| port.protocol == self.protocol && port.is_ephemeral())
    }

    /// The port to which a published port forwards.
    pub(crate) fn target_of(published: &PortConfig) -> Self {
        Self {
            number: published.target_port,
            protocol: published.protocol(),
        }
    }
}

impl fmt::Display for TaskPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.protocol)
    }
}

/// How a task's process exited.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct TaskExit {
    /// The exit code or, as in shells, 128 plus the number of the signal that killed the process.
    pub code: i32,
    /// What caused the exit.
    pub cause: ExitCause,
}

impl TaskExit {
    /// A regular exit, either voluntary or in response to the stop signal.
    pub const fn new(code: i32) -> Self {
        Self {
            code,
            cause: ExitCause::Program,
        }
    }

    /// Says why the task ended.
    #[must_use]
    pub const fn with_cause(self, cause: ExitCause) -> Self {
        Self { cause, ..self }
    }
}

/// The container of a task.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct ContainerStatus {
    /// 64 hexadecimal digits.
    pub id: String,
    /// The PID of the container's main process, or 0 if there is none.
    pub pid: u32,
    /// The exit code of its program.
    pub exit_code: i32,
}

/// The addresses of a task or attachment in one network. Ingress addresses are only reserved, and never
/// appear on an interface.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct NetworkAttachment {
    /// The network.
    pub network_id: NetworkId,
    /// One address per IP version.
    pub addresses: Vec<IpNet>,
    /// Normally `02:42` followed by the IPv4 address. An attachment can request its own, and in a
    /// network with `allow-from` the generated one also depends on who holds the address.
    pub mac: MacAddr,
    /// Additional DNS names in this network.
    pub aliases: Vec<String>,
}

keywords! {
    /// What caused a task's process to exit.
    #[non_exhaustive]
    ExitCause {
        /// The program itself, or a signal.
        Program = "program",
        /// The OOM killer, because the task exceeded its memory limit or the node ran out of memory.
        OutOfMemory = "out-of-memory",
        /// SIGKILL, because the task did not stop within its grace period.
        StopTimeout = "stop-timeout",
        /// The container engine has stopped, or has lost the container.
        Engine = "engine",
        /// Someone has removed or restarted its container through the engine.
        User = "user",
    }

    /// The state of a task. Tasks only ever move forward through these states.
    TaskState {
        /// Created, without addresses.
        New = "new",
        /// Has its addresses, and is waiting for a node.
        Pending = "pending",
        /// Assigned to a node.
        Assigned = "assigned",
        /// Never used, but part of Docker's API.
        Accepted = "accepted",
        /// Being prepared by its node.
        Preparing = "preparing",
        /// Prepared; starts when its desired state is `Running`.
        Ready = "ready",
        /// Started, but not yet healthy or listening.
        Starting = "starting",
        /// Running and receiving connections.
        Running = "running",
        /// Exited with status 0.
        Complete = "complete",
        /// Stopped, as desired.
        Shutdown = "shutdown",
        /// Exited with an error, failed to start, or was lost when its node restarted.
        Failed = "failed",
        /// Could not be prepared.
        Rejected = "rejected",
        /// Only used as a desired state: delete the task once it has stopped.
        Remove = "remove",
        /// Its node was removed, or has been down for too long.
        Orphaned = "orphaned",
    }
}
