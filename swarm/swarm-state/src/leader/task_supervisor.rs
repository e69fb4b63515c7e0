//! The life of one task on its node, as a state machine without I/O: what to do next, how long to
//! wait, and what to report and publish.
//!
//! ```text
//!   prepare ─▶ wait for the desired state ─▶ start ─▶ open published ports ─▶ run ─▶ drain ─▶ stop
//!                                                             adopted tasks ───▲
//! ```
//!
//! The driver calls [`TaskSupervisor::poll_output`] after each input and at
//! [`TaskSupervisor::poll_timeout`], and handles the outputs in their order. From
//! [`TaskInput::Started`] or the adoption on, it also watches the program, and passes its end as
//! [`TaskInput::Exited`].

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use crate::object::{ContainerStatus, Task, TaskState, TaskStatus};
use crate::spec::{NetworkTarget, Protocol, PublishMode};
use crate::{AssignedTask, NetworkId};

/// Brings one task to its desired state.
#[derive(Debug)]
pub struct TaskSupervisor {
    /// The last version in which the task should run. The managers remove the networks of a task
    /// that has ended, but its endpoints must still be withdrawn from them.
    assigned: Option<AssignedTask>,
    desired_state: TaskState,
    node: NodeNetwork,
    stage: Stage,
    /// The end of the stage, if it has a timeout.
    deadline: Option<Instant>,
    container: Option<ContainerStatus>,
    /// Whether other nodes may send connections to the published ports.
    serves_ports: bool,
    has_exited: bool,
    outputs: VecDeque<TaskOutput>,
}

/// What the runtime knows about a task when its supervisor begins.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum TaskHistory {
    /// The task never ran on this node, or its record was lost in a power failure.
    Unknown,
    /// An earlier daemon has left its program running.
    Adopted(ContainerStatus),
    /// Its program has ended under an earlier daemon, with this exit code.
    Exited(i32),
}

/// What a supervisor needs to know about the network of its node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct NodeNetwork {
    /// Whether the gossip agent runs. No endpoint can be published before.
    pub has_gossip: bool,
    /// The ingress network, if there is one.
    pub ingress: Option<NetworkId>,
}

/// The result of a [`TaskAction`], or the end of the program.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum TaskInput {
    /// Answers [`TaskAction::Prepare`]; an error has the reason.
    Prepared(Result<(), String>),
    /// Answers [`TaskAction::Start`]; an error has the reason.
    Started(Result<ContainerStatus, String>),
    /// Answers [`TaskAction::AwaitListening`].
    Listening,
    /// Answers [`TaskAction::Await`].
    Reached(TaskCondition),
    /// Answers [`TaskAction::Stop`] with the exit code.
    Stopped(i32),
    /// The program has ended with this exit code.
    Exited(i32),
}

/// What the driver of a [`TaskSupervisor`] has to do.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum TaskOutput {
    /// Begin this action, and abandon the previous one if it has not finished.
    Action(TaskAction),
    /// Report this status to the leader, with the present time as its timestamp.
    Report(TaskStatus),
    /// Publish the task's endpoints in the gossip.
    Publish {
        /// The phase of the endpoints.
        phase: EndpointPhase,
        /// Some or all of the task's networks.
        networks: Vec<NetworkId>,
    },
    /// Remove the task's sandbox, and then report this final status. It is the last output.
    Finish(TaskStatus),
}

/// Something that takes time. The driver answers with a [`TaskInput`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum TaskAction {
    /// Check that the task can run, create its sandbox, and connect the sandbox to its networks.
    Prepare,
    /// Start the task's DNS server and its program.
    Start,
    /// Wait until the program listens on these TCP ports.
    AwaitListening(BTreeSet<u16>),
    /// Wait until the condition holds.
    Await(TaskCondition),
    /// End the program.
    Stop {
        /// The first signal.
        signal: String,
        /// Time from the first signal to SIGKILL.
        grace: Duration,
    },
}

/// A condition of the network for which a task waits.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TaskCondition {
    /// The node's endpoint tables have changed since the last [`TaskOutput::Publish`].
    TablesChanged,
    /// The task is not ready in the node's endpoint tables.
    NotReadyInTables,
    /// The data plane is enabled. A restarted daemon enables it when it has found its peers.
    DataPlaneEnabled,
    /// A new pass of the data plane has ended.
    DataPlaneSynced,
    /// The other nodes of the task's networks have confirmed that they send it no new connections,
    /// or their time is over.
    PeersConfirmed,
}

/// The phase of a task's endpoints in the gossip.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum EndpointPhase {
    /// The task is reachable at its address, but gets no connections of its service.
    Starting,
    /// The task gets connections.
    Ready,
    /// The task keeps its connections, but gets no new ones.
    Draining,
    /// The task has ended.
    Gone,
}

/// The stages in their order. Most are named after what they wait for.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Stage {
    Preparing,
    Prepared,
    Starting,

    // The program runs. Other nodes may use its published ports only when it listens and the rules
    // of this node are in place: earlier connections would be refused or lost.
    AwaitingListener,
    AwaitingIngressRecord,
    AwaitingIngressRules,
    Serving,

    // The task drains: no node may send it new connections when it gets its stop signal.
    AwaitingDataPlane,
    AwaitingPeers,
    AwaitingDrainRecord,
    AwaitingDrainRules,
    AwaitingLastConnections,

    Stopping,
    Ended,
}

impl TaskSupervisor {
    /// Begins to supervise a task. `assigned` is `None` if the assignment does not contain it.
    pub fn new(
        assigned: Option<AssignedTask>,
        now: Instant,
        history: TaskHistory,
        node: NodeNetwork,
    ) -> Self {
        let reported_state = assigned.as_ref().map(|assigned| assigned.task.status.state);
        let mut supervisor = Self {
            desired_state: desired_state(assigned.as_ref()),
            assigned,
            node,
            stage: Stage::Preparing,
            deadline: None,
            container: None,
            serves_ports: false,
            has_exited: false,
            outputs: VecDeque::new(),
        };

        match (history, reported_state) {
            (TaskHistory::Adopted(container), _) => {
                supervisor.serves_ports = true;
                supervisor.run(now, container);
            }
            (_, None) => supervisor.finish(status(TaskState::Shutdown, "shutdown")),
            (TaskHistory::Exited(code), _) => supervisor.finish(exit_status(code)),
            // A task runs at most once.
            (TaskHistory::Unknown, Some(state)) if state >= TaskState::Starting => {
                let error = "the node restarted".to_owned();
                supervisor.finish(error_status(TaskState::Failed, "started", error));
            }
            (TaskHistory::Unknown, Some(_)) => {
                supervisor.report(status(TaskState::Preparing, "preparing"));
                supervisor.begin(Stage::Preparing, TaskAction::Prepare);
            }
        }
        supervisor
    }

    /// Sets the task as the latest assignment has it; `None` if it was removed from there.
    pub fn set_assigned(&mut self, now: Instant, assigned: Option<AssignedTask>) {
        self.desired_state = desired_state(assigned.as_ref());
        if self.desired_state <= TaskState::Running && self.stage <= Stage::Serving {
            self.assigned = assigned;
        }

        self.follow_desired_state(now);
    }

    /// Sets the state of the node's network. Publishes a running task when the gossip has started.
    pub fn set_node_network(&mut self, node: NodeNetwork) {
        let gossip_has_started = node.has_gossip && !self.node.has_gossip;
        self.node = node;

        if gossip_has_started && self.is_running() {
            self.publish(EndpointPhase::Ready);
        }
    }

    /// Handles an input. Ignores the answer to an action that was abandoned.
    pub fn handle_input(&mut self, now: Instant, input: TaskInput) {
        match (self.stage, input) {
            (Stage::Preparing, TaskInput::Prepared(Ok(()))) => {
                self.stage = Stage::Prepared;
                self.report(status(TaskState::Ready, "prepared"));
                self.follow_desired_state(now);
            }
            (Stage::Preparing, TaskInput::Prepared(Err(error))) => {
                self.finish(error_status(TaskState::Rejected, "preparing", error));
            }
            (Stage::Starting, TaskInput::Started(Ok(container))) => self.run(now, container),
            (Stage::Starting, TaskInput::Started(Err(error))) => {
                self.finish(error_status(TaskState::Failed, "starting", error));
            }
            (Stage::AwaitingListener, TaskInput::Listening) => self.advance(now),
            (stage, TaskInput::Reached(condition)) if stage.condition() == Some(condition) => {
                self.advance(now);
            }
            (Stage::Stopping, TaskInput::Stopped(code)) => {
                self.finish_with_exit_code(status(TaskState::Shutdown, "shutdown"), code);
            }
            (_, TaskInput::Exited(code)) => self.handle_exit(code),
            _ => {}
        }
    }

    /// Ends a wait whose timeout has passed. Has no effect before [`Self::poll_timeout`].
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.deadline.is_some_and(|deadline| deadline <= now) {
            self.advance(now);
        }
    }

    /// The next thing to do. Call it until it returns `None`.
    pub fn poll_output(&mut self) -> Option<TaskOutput> {
        self.outputs.pop_front()
    }

    /// The time at which [`Self::handle_timeout`] must be called.
    pub const fn poll_timeout(&self) -> Option<Instant> {
        self.deadline
    }

    /// The task to which the outputs refer. `None` only for a task that never was in an assignment.
    pub const fn assigned(&self) -> Option<&AssignedTask> {
        self.assigned.as_ref()
    }

    /// Whether the program runs, and is not being drained or stopped.
    pub fn is_running(&self) -> bool {
        (Stage::AwaitingListener..=Stage::Serving).contains(&self.stage)
    }

    /// Starts or stops the task, if its stage allows it. A preparation and a start are never
    /// interrupted.
    fn follow_desired_state(&mut self, now: Instant) {
        let must_end = self.desired_state > TaskState::Running;

        if self.stage == Stage::Prepared {
            if must_end {
                self.finish(status(TaskState::Shutdown, "shutdown before the start"));
            } else if self.desired_state == TaskState::Running {
                self.report(status(TaskState::Starting, "starting"));
                self.publish(EndpointPhase::Starting);
                self.begin(Stage::Starting, TaskAction::Start);
            }
        } else if self.is_running() {
            if must_end {
                self.wait(now, Stage::AwaitingDataPlane);
            } else {
                self.publish(EndpointPhase::Ready);
            }
        }
    }

    /// Continues with a program that was started or adopted.
    fn run(&mut self, now: Instant, container: ContainerStatus) {
        self.container = Some(container);
        self.report(TaskStatus {
            container: self.container.clone(),
            ..status(TaskState::Running, "started")
        });

        match self.ingress_target_ports() {
            Some(ports) if !self.serves_ports => {
                self.begin(Stage::AwaitingListener, TaskAction::AwaitListening(ports));
            }
            Some(_) | None => {
                self.serves_ports = true;
                self.stage = Stage::Serving;
            }
        }
        self.follow_desired_state(now);
    }

    /// The TCP ports to which the routing mesh forwards; `None` if the task is not in the mesh.
    fn ingress_target_ports(&self) -> Option<BTreeSet<u16>> {
        let task = self.task()?;
        task.attachment(self.node.ingress?)?;
        if task.spec.networks.iter().any(NetworkTarget::is_host) {
            return None;
        }

        let ports = task
            .endpoint_spec
            .ports
            .iter()
            .filter(|port| port.mode() == PublishMode::Ingress && port.protocol() == Protocol::Tcp)
            .map(|port| port.target_port);
        Some(ports.collect())
    }

    /// Leaves a stage whose condition holds or whose timeout has passed.
    fn advance(&mut self, now: Instant) {
        match self.stage {
            Stage::AwaitingListener if self.node.has_gossip => {
                // With this record, only the task's own node writes rules for the published ports.
                self.outputs.push_back(TaskOutput::Publish {
                    phase: EndpointPhase::Starting,
                    networks: self.node.ingress.into_iter().collect(),
                });
                self.wait(now, Stage::AwaitingIngressRecord);
            }
            Stage::AwaitingIngressRecord => self.wait(now, Stage::AwaitingIngressRules),
            Stage::AwaitingListener | Stage::AwaitingIngressRules => {
                self.serves_ports = true;
                self.stage = Stage::Serving;
                self.publish(EndpointPhase::Ready);
            }

            Stage::AwaitingDataPlane => self.drain(now),
            Stage::AwaitingPeers => self.wait(now, Stage::AwaitingDrainRecord),
            Stage::AwaitingDrainRecord => self.wait(now, Stage::AwaitingDrainRules),
            Stage::AwaitingDrainRules => self.wait(now, Stage::AwaitingLastConnections),
            Stage::AwaitingLastConnections => self.stop(),

            Stage::Preparing
            | Stage::Prepared
            | Stage::Starting
            | Stage::Serving
            | Stage::Stopping
            | Stage::Ended => {}
        }
    }

    fn drain(&mut self, now: Instant) {
        self.publish(EndpointPhase::Draining);

        let has_networks = self.task().is_some_and(|task| !task.networks.is_empty());
        if has_networks && self.node.has_gossip && !self.has_exited {
            self.wait(now, Stage::AwaitingPeers);
        } else {
            self.stop();
        }
    }

    fn handle_exit(&mut self, code: i32) {
        self.has_exited = true;

        // A program that ends while it drains has no connections to wait for. It still counts as
        // stopped, not as failed.
        let is_draining =
            (Stage::AwaitingPeers..=Stage::AwaitingLastConnections).contains(&self.stage);
        if is_draining {
            self.stop();
        } else if self.is_running() {
            self.finish_with_exit_code(exit_status(code), code);
        }
    }

    fn stop(&mut self) {
        let spec = self
            .task()
            .and_then(|task| task.spec.container_spec.as_ref());
        let signal = match spec {
            Some(spec) if !spec.stop_signal.is_empty() => spec.stop_signal.clone(),
            Some(_) | None => DEFAULT_STOP_SIGNAL.to_owned(),
        };
        let grace = spec
            .and_then(|spec| u64::try_from(spec.stop_grace_period?.0).ok())
            .map_or(DEFAULT_STOP_GRACE, Duration::from_nanos);

        self.begin(Stage::Stopping, TaskAction::Stop { signal, grace });
    }

    fn finish_with_exit_code(&mut self, mut status: TaskStatus, exit_code: i32) {
        status.container = self.container.take().map(|container| ContainerStatus {
            exit_code,
            ..container
        });
        self.finish(status);
    }

    fn finish(&mut self, status: TaskStatus) {
        if self.stage >= Stage::Starting {
            self.publish(EndpointPhase::Gone);
        }

        self.stage = Stage::Ended;
        self.deadline = None;
        self.outputs.push_back(TaskOutput::Finish(status));
    }

    fn begin(&mut self, stage: Stage, action: TaskAction) {
        self.stage = stage;
        self.deadline = None;
        self.outputs.push_back(TaskOutput::Action(action));
    }

    /// Enters a stage that ends with its condition or its timeout.
    fn wait(&mut self, now: Instant, stage: Stage) {
        self.stage = stage;
        self.deadline = stage.timeout().map(|timeout| now + timeout);

        if let Some(condition) = stage.condition() {
            let action = TaskAction::Await(condition);
            self.outputs.push_back(TaskOutput::Action(action));
        }
    }

    fn report(&mut self, status: TaskStatus) {
        self.outputs.push_back(TaskOutput::Report(status));
    }

    /// Publishes the endpoints; that of the ingress network only if the ports may be used.
    fn publish(&mut self, phase: EndpointPhase) {
        let Some(task) = self.task() else {
            return;
        };

        let includes_ingress = self.serves_ports || phase == EndpointPhase::Gone;
        let networks: Vec<NetworkId> = task
            .networks
            .iter()
            .map(|attachment| attachment.network_id)
            .filter(|network| includes_ingress || Some(*network) != self.node.ingress)
            .collect();

        if self.node.has_gossip && !networks.is_empty() {
            self.outputs
                .push_back(TaskOutput::Publish { phase, networks });
        }
    }

    fn task(&self) -> Option<&Task> {
        self.assigned.as_ref().map(|assigned| &assigned.task)
    }
}

impl Stage {
    const fn condition(self) -> Option<TaskCondition> {
        match self {
            Self::AwaitingIngressRecord => Some(TaskCondition::TablesChanged),
            Self::AwaitingDataPlane => Some(TaskCondition::DataPlaneEnabled),
            Self::AwaitingPeers => Some(TaskCondition::PeersConfirmed),
            Self::AwaitingDrainRecord => Some(TaskCondition::NotReadyInTables),
            Self::AwaitingIngressRules | Self::AwaitingDrainRules => {
                Some(TaskCondition::DataPlaneSynced)
            }
            Self::Preparing
            | Self::Prepared
            | Self::Starting
            | Self::AwaitingListener
            | Self::Serving
            | Self::AwaitingLastConnections
            | Self::Stopping
            | Self::Ended => None,
        }
    }

    const fn timeout(self) -> Option<Duration> {
        match self {
            Self::AwaitingIngressRecord | Self::AwaitingDrainRecord => Some(OWN_RECORD_TIMEOUT),
            Self::AwaitingDataPlane => Some(DATA_PLANE_TIMEOUT),
            Self::AwaitingLastConnections => Some(DRAIN_TIME),
            Self::Preparing
            | Self::Prepared
            | Self::Starting
            | Self::AwaitingListener
            | Self::AwaitingIngressRules
            | Self::Serving
            | Self::AwaitingPeers
            | Self::AwaitingDrainRules
            | Self::Stopping
            | Self::Ended => None,
        }
    }
}

fn desired_state(assigned: Option<&AssignedTask>) -> TaskState {
    assigned.map_or(TaskState::Remove, |assigned| assigned.task.desired_state)
}

/// The final status of a task whose program has ended by itself.
fn exit_status(code: i32) -> TaskStatus {
    if code == 0 {
        return status(TaskState::Complete, "finished");
    }

    let error = format!("task: non-zero exit ({code})");
    error_status(TaskState::Failed, "started", error)
}

fn status(state: TaskState, message: &str) -> TaskStatus {
    error_status(state, message, String::new())
}

fn error_status(state: TaskState, message: &str, err: String) -> TaskStatus {
    TaskStatus {
        state,
        message: message.to_owned(),
        err,
        ..TaskStatus::default()
    }
}

/// Used if the service does not specify them, as in Docker.
const DEFAULT_STOP_SIGNAL: &str = "SIGTERM";
const DEFAULT_STOP_GRACE: Duration = Duration::from_secs(10);
/// Time for the last connections of a draining task, from the change of the rules of all nodes to
/// its stop signal.
const DRAIN_TIME: Duration = Duration::from_millis(300);
/// Time for a restarted daemon to find the nodes that have to confirm a draining task. It enables
/// its data plane then.
const DATA_PLANE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for a record of this node to appear in its own tables.
const OWN_RECORD_TIMEOUT: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests;
