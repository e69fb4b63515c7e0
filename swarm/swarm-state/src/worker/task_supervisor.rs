//! A state machine without I/O for the lifecycle of one task on its node. It decides what to do next,
//! how long to wait, and what to report and publish.
//!
//! ```text
//!   prepare ─▶ wait for the desired state ─▶ start ─▶ become healthy ─▶ listen ─▶ run ─▶ drain ─▶ stop
//!                                            adopted tasks ───▲────────────▲───────▲
//! ```
//!
//! It uses an [`EndpointSupervisor`] in the same way as the owner of an attachment does.
//!
//! The driver calls [`TaskSupervisor::poll_output`] after each input and at
//! [`TaskSupervisor::poll_timeout`], and handles the outputs in order. Once the task is started or
//! adopted, the driver also watches its process, and reports its exit as [`TaskInput::Exited`] and its
//! ports as [`TaskInput::Listening`]. It runs the task's health check, if any, and reports each change
//! of the result.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use super::endpoint_supervisor::{
    Condition, EndpointOutput, EndpointPhase, EndpointSupervisor, Endpoints, NetworkConditions,
};
use super::readiness::{Listeners, describe};
use crate::object::{ContainerStatus, ExitCause, Task, TaskExit, TaskPort, TaskState, TaskStatus};
use crate::spec::shutdown_delay;
use crate::{AssignedTask, NetworkId};

/// Brings one task to its desired state.
#[derive(Debug)]
pub struct TaskSupervisor {
    /// The last version of the task in which it should run. Later versions are ignored, because the managers
    /// remove the networks of a task that has ended, and its endpoints must still be withdrawn from them.
    assigned: Option<AssignedTask>,
    desired_state: TaskState,
    /// Whether the task has ever been missing from an assignment.
    was_unassigned: bool,
    stage: Stage,
    interrupted_attempts: u32,
    endpoints: EndpointSupervisor,
    container: Option<ContainerStatus>,
    listeners: Listeners,
    /// Set when the task begins to wait for its program to listen.
    port_wait: Option<PortWait>,
    last_report: Option<TaskStatus>,
    /// Why the task is stopped although it should run.
    unhealthy: Option<String>,
    /// From the latest assignment, so that it also applies in the update that adds the label.
    shutdown_delay: Duration,
    /// When the shutdown delay began, for as long as it holds back the stop signal.
    delayed_since: Option<Instant>,
    outputs: VecDeque<TaskOutput>,
}

#[derive(Clone, Copy, Debug)]
struct PortWait {
    since: Instant,
    deadline: Option<Instant>,
}

/// What the runtime knows about a task when its supervisor begins.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum TaskHistory {
    /// The task never ran on this node, or its record was lost in a power failure.
    Unknown,
    /// A previous daemon began to start the task, but its program has certainly not run.
    NeverRan,
    /// A previous daemon left the task running.
    Adopted(ContainerStatus),
    /// Like `Adopted`, but the task has a health check and has not been reported as running yet.
    AdoptedUnchecked(ContainerStatus),
    /// The task exited under a previous daemon.
    Exited(TaskExit),
}

/// The result of a [`TaskAction`], or an event from the task's process.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum TaskInput {
    /// Answers [`TaskAction::Prepare`]; an error has the reason.
    Prepared(Result<(), String>),
    /// Answers [`TaskAction::Start`]; an error has the reason.
    Started(Result<ContainerStatus, String>),
    /// Answers [`TaskAction::Start`] for a task with a health check. Until it is healthy, the task
    /// receives no connections and updates wait for it.
    StartedUnchecked(ContainerStatus),
    /// Answers [`TaskAction::Prepare`] or [`TaskAction::Start`] if the attempt came to nothing, for this
    /// reason, through no fault of the task. Its program has not run.
    Interrupted(String),
    /// The health check has succeeded.
    Healthy,
    /// The health check has failed too often, for this reason.
    Unhealthy(String),
    /// The program now listens on these ports, at addresses that other hosts can reach.
    Listening(BTreeSet<TaskPort>),
    /// Answers [`TaskAction::Await`].
    Reached(Condition),
    /// Answers [`TaskAction::Stop`].
    Stopped(TaskExit),
    /// The process is gone, and [`Exited`](Self::Exited) will follow once the runtime knows how.
    ProcessEnded,
    /// The process has exited.
    Exited(TaskExit),
}

/// What the driver of a [`TaskSupervisor`] has to do.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum TaskOutput {
    /// Begin this action, and abandon the previous one if it has not finished.
    Action(TaskAction),
    /// Report this status to the leader, stamped with the current time.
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

/// A long-running operation, which the driver answers with a [`TaskInput`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum TaskAction {
    /// Check that the task can run, and pull its image. Abandoned if the task is shut down in the
    /// meantime.
    Prepare,
    /// Create the task's sandbox, connect it to its networks, and start the program.
    Start,
    /// Wait until the condition holds.
    Await(Condition),
    /// Stop the process.
    Stop {
        /// The stop signal, or an empty string if the service does not specify one.
        signal: String,
        /// Time from the first signal to SIGKILL.
        grace: Duration,
    },
}

/// The stages in their order.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Stage {
    Preparing,
    Prepared,
    Starting,
    AwaitingHealth,
    /// Until the program listens, and its endpoints are published as ready.
    AwaitingPorts,
    /// Waiting for all nodes to use this task, because it is the first one or replaces another.
    AwaitingPeers,
    Running,
    /// Waiting for all nodes to stop sending new connections, before the stop signal is sent.
    Draining,
    Stopping,
    /// The process has exited without being stopped, and its exit status is not known yet.
    AwaitingExit,
    Ended,
}

impl TaskSupervisor {
    /// Begins to supervise a task. `assigned` is `None` if the assignment does not contain it.
    pub fn new(
        assigned: Option<AssignedTask>,
        now: Instant,
        history: TaskHistory,
        node: NetworkConditions,
    ) -> Self {
        let reported_state = assigned.as_ref().map(|assigned| assigned.task.status.state);
        let endpoints = endpoints(assigned.as_ref());

        // The published ports of a task that was already running are in use, so it skips the steps that open
        // them.
        let was_running = reported_state.is_none_or(|state| state >= TaskState::Running);
        let endpoints = if was_running && matches!(history, TaskHistory::Adopted(_)) {
            EndpointSupervisor::adopted(endpoints, node)
        } else {
            EndpointSupervisor::new(endpoints, node)
        };

        let mut listeners = Listeners::default();
        if let Some(assigned) = &assigned {
            listeners.ports.clone_from(&assigned.task.status.listening);
        }

        let mut supervisor = Self {
            desired_state: desired_state(assigned.as_ref()),
            was_unassigned: assigned.is_none(),
            shutdown_delay: delay_of(assigned.as_ref()),
            delayed_since: None,
            assigned,
            stage: Stage::Preparing,
            interrupted_attempts: 0,
            endpoints,
            container: None,
            listeners,
            port_wait: None,
            last_report: None,
            unhealthy: None,
            outputs: VecDeque::new(),
        };

        match (history, reported_state) {
            (TaskHistory::Adopted(container), _) => {
                supervisor.container = Some(container);
                if was_running {
                    supervisor.run(now);
                } else {
                    supervisor.await_ports(now);
                }
            }
            (TaskHistory::AdoptedUnchecked(container), _) => {
                supervisor.await_health(now, container)
            }
            (_, None) => supervisor.finish(status(TaskState::Shutdown, "shutdown")),
            (TaskHistory::Exited(exit), _) => supervisor.finish(exit_status(exit)),
            // The task was started before, but the runtime has no trace of it. A task runs at most once, so
            // fail it and leave the replacement to the managers.
            (TaskHistory::Unknown, Some(state)) if state >= TaskState::Starting => {
                let error = "the node restarted".to_owned();
                supervisor.finish(TaskStatus {
                    is_node_at_fault: true,
                    ..error_status(TaskState::Failed, "started", error)
                });
            }
            (TaskHistory::Unknown | TaskHistory::NeverRan, Some(_)) => {
                supervisor.report(status(TaskState::Preparing, "preparing"));
                supervisor.begin(Stage::Preparing, TaskAction::Prepare);
            }
        }
        supervisor
    }

    /// Sets the task as the latest assignment has it; `None` if it was removed from there.
    pub fn set_assigned(&mut self, now: Instant, assigned: Option<AssignedTask>) {
        self.desired_state = desired_state(assigned.as_ref());
        self.was_unassigned |= assigned.is_none();
        self.shutdown_delay = delay_of(assigned.as_ref());

        // Once the task has to stop, keep its last version, which still lists the networks to drain it from.
        if self.desired_state <= TaskState::Running && self.stage <= Stage::Running {
            self.endpoints
                .set_endpoints(now, endpoints(assigned.as_ref()));
            self.assigned = assigned;
        }

        self.follow_desired_state(now);
    }

    /// Sets the state of the node's network. Publishes a running task when the gossip has started.
    pub fn set_node_network(&mut self, node: NetworkConditions) {
        self.endpoints.set_node_network(node);
        self.follow_endpoints();
    }

    /// Handles an input. Ignores the answer to an action that was abandoned.
    pub fn handle_input(&mut self, now: Instant, input: TaskInput) {
        match (self.stage, input) {
            // The results of preparing and starting the task.
            (Stage::Preparing, TaskInput::Prepared(Ok(()))) => {
                self.stage = Stage::Prepared;
                self.report(status(TaskState::Ready, "prepared"));
                self.follow_desired_state(now);
            }
            (Stage::Preparing, TaskInput::Prepared(Err(error))) => {
                self.finish(error_status(TaskState::Rejected, "preparing", error));
            }
            (Stage::Starting, TaskInput::Started(Ok(container))) => {
                self.container = Some(container);
                self.await_ports(now);
            }
            (Stage::Starting, TaskInput::Started(Err(error))) => {
                self.finish(error_status(TaskState::Failed, "starting", error));
            }
            (Stage::Starting, TaskInput::StartedUnchecked(container)) => {
                self.await_health(now, container);
            }
            (Stage::Preparing | Stage::Starting, TaskInput::Interrupted(reason)) => {
                self.try_again(now, reason);
            }

            // Events from the running program.
            (Stage::AwaitingHealth, TaskInput::Healthy) => self.await_ports(now),
            (stage, TaskInput::Listening(ports)) if stage.has_program() => {
                self.listeners.ports = ports;
                if stage == Stage::Running {
                    self.report_running();
                }
                self.follow_desired_state(now);
            }
            (stage, TaskInput::Unhealthy(reason)) if stage.has_program() => {
                self.unhealthy = Some(reason);
                self.follow_desired_state(now);
            }

            // The end of a wait for the network.
            (Stage::AwaitingPeers, TaskInput::Reached(Condition::PeersServe)) => self.run(now),
            (
                Stage::AwaitingPorts | Stage::Running | Stage::Draining,
                TaskInput::Reached(condition),
            ) => {
                self.endpoints.handle_reached(now, &condition);
                self.follow_desired_state(now);
            }

            // The end of the program.
            (Stage::Stopping, TaskInput::Stopped(exit)) => {
                self.finish_with_exit_code(self.stop_status(exit), exit.code);
            }
            (Stage::Draining, TaskInput::ProcessEnded) => self.stop(),
            (stage, TaskInput::ProcessEnded) if stage.has_program() => {
                self.stage = Stage::AwaitingExit;
                self.endpoints.withdraw();
                self.follow_endpoints();
            }
            (_, TaskInput::Exited(exit)) => self.handle_exit(exit),
            _ => {}
        }
    }

    /// Ends a wait whose timeout has passed. Has no effect before [`Self::poll_timeout`].
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.stage < Stage::Stopping {
            if self.delay_end().is_some_and(|end| end <= now) {
                self.delayed_since = None;
            }
            self.endpoints.handle_timeout(now);
            self.follow_endpoints();
        }

        let deadline = self.port_wait.and_then(|wait| wait.deadline);
        if self.stage == Stage::AwaitingPorts
            && (self.endpoints.is_ready() || deadline.is_some_and(|deadline| deadline <= now))
        {
            self.follow_ports(now);
        }
    }

    /// The next thing to do. Call it until it returns `None`.
    pub fn poll_output(&mut self) -> Option<TaskOutput> {
        self.outputs.pop_front()
    }

    /// The time at which [`Self::handle_timeout`] must be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        if self.stage >= Stage::Stopping {
            return None;
        }

        let port_deadline = match self.port_wait {
            Some(wait) if self.stage == Stage::AwaitingPorts => wait.deadline,
            Some(_) | None => None,
        };
        let deadlines = [
            self.endpoints.poll_timeout(),
            port_deadline,
            self.delay_end(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// The task to which the outputs refer. `None` only for a task that never was in an assignment.
    pub const fn assigned(&self) -> Option<&AssignedTask> {
        self.assigned.as_ref()
    }

    /// The task's container, from its start until its end.
    pub const fn container(&self) -> Option<&ContainerStatus> {
        self.container.as_ref()
    }

    /// The networks of the task's endpoints.
    pub fn networks(&self) -> &[NetworkId] {
        self.endpoints.networks()
    }

    /// Whether the task is reported as running, and is not being drained or stopped.
    pub fn is_running(&self) -> bool {
        self.stage == Stage::Running
    }

    /// Starts or stops the task, if its stage allows it. A start is never interrupted.
    fn follow_desired_state(&mut self, now: Instant) {
        let must_end = self.desired_state > TaskState::Running || self.unhealthy.is_some();

        match (self.stage, must_end) {
            (Stage::Preparing | Stage::Prepared, true) => {
                self.finish(status(TaskState::Shutdown, "shutdown before the start"));
            }
            (Stage::Prepared, false) if self.desired_state == TaskState::Running => {
                self.report(status(TaskState::Starting, "starting"));
                self.endpoints.start();
                self.follow_endpoints();
                self.begin(Stage::Starting, TaskAction::Start);
            }
            // Until a task is in DNS no client can have found it, so there is nothing to drain.
            (Stage::AwaitingHealth, true) => self.stop(),
            (Stage::AwaitingPorts, false) => self.follow_ports(now),
            (Stage::AwaitingPorts, true) if !self.endpoints.is_discoverable() => self.stop(),
            (Stage::AwaitingPorts | Stage::AwaitingPeers | Stage::Running, true) => {
                // Proxies only know tasks that were reported as running, and have no use for an unhealthy one.
                let is_in_use = self.is_running() && self.unhealthy.is_none();
                if is_in_use && !self.shutdown_delay.is_zero() {
                    self.delayed_since = Some(now);
                }
                self.stage = Stage::Draining;
                self.endpoints.drain(now);
            }
            (Stage::Running, false) => {
                self.endpoints.serve(now);
                self.endpoints.open_published_ports(now);
            }
            _ => {}
        }

        self.follow_endpoints();
    }

    fn try_again(&mut self, now: Instant, reason: String) {
        // Some conflicts never resolve. Giving up is safe, because the program has not run.
        self.interrupted_attempts += 1;
        if self.interrupted_attempts == MAX_ATTEMPTS {
            return self.finish(error_status(TaskState::Rejected, "preparing", reason));
        }

        // This is not reported as an error, which would fail the service's update.
        let state = self.last_report.as_ref().map(|status| status.state);
        let message = format!("trying again: {reason}");
        self.report(status(state.unwrap_or_default(), &message));

        self.stage = Stage::Preparing;
        self.follow_desired_state(now);
        if self.stage == Stage::Preparing {
            self.begin(Stage::Preparing, TaskAction::Prepare);
        }
    }

    fn await_health(&mut self, now: Instant, container: ContainerStatus) {
        self.container = Some(container);
        self.report(TaskStatus {
            container: self.container.clone(),
            ..status(TaskState::Starting, "waiting for the health check")
        });

        self.stage = Stage::AwaitingHealth;
        self.listeners.has_health_check = true;
        self.endpoints.start();
        self.follow_desired_state(now);
    }

    /// Continues with a program that was started or adopted, and is healthy.
    fn await_ports(&mut self, now: Instant) {
        self.stage = Stage::AwaitingPorts;
        self.port_wait = Some(PortWait {
            since: now,
            deadline: None,
        });

        self.follow_desired_state(now);
    }

    /// Sends the task as much traffic as its open ports allow, and reports it as running once it is
    /// fully ready.
    fn follow_ports(&mut self, now: Instant) {
        let (Some(assigned), Some(wait)) = (&self.assigned, &mut self.port_wait) else {
            return;
        };
        let verdict = self.listeners.judge(assigned, wait.since, now);
        let is_first = !assigned.rollout.others_serve
            && !assigned.task.networks.is_empty()
            && assigned.task.slot <= CONFIRMED_SLOTS;
        let awaits_peers = is_first || assigned.rollout.replaces_others;
        wait.deadline = verdict.next_change;

        // A task that does not serve yet still gets its DNS names, because some programs resolve their own
        // service before they start listening.
        if verdict.may_serve {
            self.endpoints.serve(now);
        } else {
            self.endpoints.announce();
        }
        if verdict.may_serve_ports {
            self.endpoints.open_published_ports(now);
        }
        self.follow_endpoints();

        // Reporting the task as running lets the managers stop the one it replaces, and tells the
        // clients of a new service that its VIP works. In both cases, wait until all nodes use this task.
        if let Some(missing) = describe(&verdict.missing) {
            let message = format!("waiting for the program to listen on {missing}");
            let error = describe(&verdict.overdue).map(|ports| {
                format!(
                    "nothing listens on {ports}, which is published and was open in earlier tasks; if the program needs more time, raise --update-monitor; if it is a standby that need not listen, give it a health check"
                )
            });
            self.report(TaskStatus {
                container: self.container.clone(),
                ..error_status(TaskState::Starting, &message, error.unwrap_or_default())
            });
        } else if self.endpoints.is_ready() && awaits_peers {
            let action = TaskAction::Await(Condition::PeersServe);
            self.begin(Stage::AwaitingPeers, action);
        } else if self.endpoints.is_ready() {
            self.run(now);
        }
    }

    fn run(&mut self, now: Instant) {
        self.stage = Stage::Running;
        self.report_running();
        self.follow_desired_state(now);
    }

    fn report_running(&mut self) {
        let mut running = status(TaskState::Running, "started");
        running.container.clone_from(&self.container);

        if let Some(assigned) = &self.assigned {
            running.listening = self.listeners.to_report(assigned);
            if let Some(closed) = describe(&self.listeners.closed(assigned)) {
                running.message = format!("started, but nothing listens on {closed}");
            }
        }
        self.report(running);
    }

    /// Passes the outputs of the endpoints on, and stops the task when they are drained.
    fn follow_endpoints(&mut self) {
        while let Some(output) = self.endpoints.poll_output() {
            self.outputs.push_back(match output {
                // The node may have left the task's networks, and publishing any other phase would
                // rejoin them. Other nodes ignore the records of an unassigned task anyway.
                EndpointOutput::Publish { networks, .. } if self.was_unassigned => {
                    let phase = EndpointPhase::Gone;
                    TaskOutput::Publish { phase, networks }
                }
                EndpointOutput::Publish { phase, networks } => {
                    TaskOutput::Publish { phase, networks }
                }
                // `follow_ports` answers this.
                EndpointOutput::Await(Condition::Listening(_)) => continue,
                EndpointOutput::Await(condition) => {
                    TaskOutput::Action(TaskAction::Await(condition))
                }
            });
        }

        if self.stage == Stage::Draining
            && self.endpoints.is_drained()
            && self.delayed_since.is_none()
        {
            self.stop();
        }
    }

    fn delay_end(&self) -> Option<Instant> {
        Some(self.delayed_since? + self.shutdown_delay)
    }

    fn handle_exit(&mut self, exit: TaskExit) {
        // If the process exits during the drain, there is nothing left to wait for. It was meant to
        // stop, so this is not a failure.
        if self.stage == Stage::Draining {
            self.stop();
        } else if self.stage.has_program() || self.stage == Stage::AwaitingExit {
            self.finish_with_exit_code(exit_status(exit), exit.code);
        }
    }

    fn stop(&mut self) {
        let spec = self
            .task()
            .and_then(|task| task.spec.container_spec.as_ref());
        let signal = spec
            .map(|spec| spec.stop_signal.clone())
            .unwrap_or_default();
        let grace = spec
            .and_then(|spec| u64::try_from(spec.stop_grace_period?.0).ok())
            .map_or(DEFAULT_STOP_GRACE, Duration::from_nanos);

        self.begin(Stage::Stopping, TaskAction::Stop { signal, grace });
    }

    /// The final status of a task that this supervisor has stopped.
    fn stop_status(&self, exit: TaskExit) -> TaskStatus {
        let code = exit.code;
        if let Some(reason) = &self.unhealthy {
            let error = format!("task: unhealthy container: {reason}");
            return error_status(TaskState::Failed, "started", error);
        }

        let error = explain(exit.cause).map(|cause| format!("task: exit code {code}: {cause}"));
        error_status(TaskState::Shutdown, "shutdown", error.unwrap_or_default())
    }

    fn finish_with_exit_code(&mut self, mut status: TaskStatus, exit_code: i32) {
        status.container = self.container.take().map(|container| ContainerStatus {
            exit_code,
            ..container
        });
        self.finish(status);
    }

    fn finish(&mut self, status: TaskStatus) {
        if self.stage != Stage::AwaitingExit {
            self.endpoints.withdraw();
        }
        self.stage = Stage::Ended;
        self.follow_endpoints();

        self.outputs.push_back(TaskOutput::Finish(status));
    }

    fn begin(&mut self, stage: Stage, action: TaskAction) {
        self.stage = stage;
        self.outputs.push_back(TaskOutput::Action(action));
    }

    fn report(&mut self, status: TaskStatus) {
        if self.last_report.as_ref() != Some(&status) {
            self.last_report = Some(status.clone());
            self.outputs.push_back(TaskOutput::Report(status));
        }
    }

    fn task(&self) -> Option<&Task> {
        self.assigned.as_ref().map(|assigned| &assigned.task)
    }
}

impl Stage {
    /// Whether the program was started and should continue.
    fn has_program(self) -> bool {
        (Self::AwaitingHealth..=Self::Running).contains(&self)
    }
}

fn endpoints(assigned: Option<&AssignedTask>) -> Endpoints {
    assigned.map_or_else(Endpoints::default, |AssignedTask { task, .. }| {
        Endpoints::new(&task.networks, &task.endpoint_spec.ports)
    })
}

fn delay_of(assigned: Option<&AssignedTask>) -> Duration {
    assigned.map_or(Duration::ZERO, |assigned| {
        shutdown_delay(&assigned.service_labels)
    })
}

fn desired_state(assigned: Option<&AssignedTask>) -> TaskState {
    assigned.map_or(TaskState::Remove, |assigned| assigned.task.desired_state)
}

/// The final status of a task that exited without being stopped.
fn exit_status(TaskExit { code, cause }: TaskExit) -> TaskStatus {
    let error = match explain(cause) {
        None if code == 0 => return status(TaskState::Complete, "finished"),
        None => format!("task: non-zero exit ({code})"),
        Some(cause) if code == 0 => format!("task: {cause}"),
        Some(cause) => format!("task: non-zero exit ({code}): {cause}"),
    };
    TaskStatus {
        is_node_at_fault: cause == ExitCause::Engine,
        ..error_status(TaskState::Failed, "started", error)
    }
}

const fn explain(cause: ExitCause) -> Option<&'static str> {
    match cause {
        ExitCause::Program => None,
        ExitCause::OutOfMemory => Some("killed because it was out of memory; see --limit-memory"),
        ExitCause::StopTimeout => {
            Some("killed because it did not stop within its grace period; see --stop-grace-period")
        }
        ExitCause::Engine => Some("the container engine has stopped, or has lost the container"),
        ExitCause::User => {
            Some("the node has lost the container, because someone removed or restarted it")
        }
    }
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

/// Used if the service does not specify it, as in Docker.
const DEFAULT_STOP_GRACE: Duration = Duration::from_secs(10);
/// How often the node tries to prepare and start one task.
const MAX_ATTEMPTS: u32 = 60;
/// How many replicas of a new service wait for all nodes. A VIP needs only one backend, and if every task
/// asked every node, starting a large service would take quadratic work.
const CONFIRMED_SLOTS: u64 = 3;

#[cfg(test)]
mod tests;
