//! Drives one task's [`TaskSupervisor`], connecting it to the runtime, the data plane and gossip.

use std::{collections::BTreeSet, future::pending, sync::Arc, time::Duration};

use swarm_diagnosis::checks::listening::PortWatcher;
use swarm_io::Subscriber;
use swarm_state::{
    AssignedTask, TaskId,
    object::{ContainerStatus, TaskExit, TaskPort, TaskState, TaskStatus},
    spec::PortConfig,
    worker::{TaskAction, TaskHistory, TaskInput, TaskOutput, TaskSupervisor},
};
use tokio::time::sleep;

use super::{
    Tasks,
    errors::{report_errors, report_overdue_exit},
    health::{HealthChange, HealthMonitor, HealthStatus},
    name_resolution::{follow_host_servers, queries_host_servers},
    start::{self, Prepared, StartError},
};
use crate::{
    clock,
    runtime::{AdoptedTask, ImageHold, LaunchSpec, RunningTask},
    worker::network::endpoint_io::{EndpointIo, PeerWait, Pending, complete, until},
};

/// Drives the supervisor of one task until the task has ended. If the daemon stops earlier, the
/// task keeps running.
pub(super) async fn drive(
    tasks: Arc<Tasks>,
    id: TaskId,
    mut assigned: Subscriber<Option<Arc<AssignedTask>>>,
    mut adopted: Option<AdoptedTask>,
) -> TaskId {
    let mut gossip = tasks.cluster.gossip.subscribe();

    let history = find_history(&tasks, id, &mut adopted).await;
    let task = assigned.latest().map(Arc::unwrap_or_clone);
    let mut driver = Driver::new(tasks, id, task, adopted, history);

    loop {
        while let Some(output) = driver.supervisor.poll_output() {
            match output {
                TaskOutput::Action(action) => driver.begin(action),
                TaskOutput::Report(status) => driver.report(status),
                TaskOutput::Publish { phase, networks } => {
                    let container = driver
                        .supervisor
                        .container()
                        .map(|container| container.id.as_str());
                    driver.endpoint.publish(phase, &networks, container);
                }
                TaskOutput::Finish(status) => {
                    // Detach before reporting the final state, because the managers then release the task's
                    // addresses.
                    driver.tasks.network.detach(id).await;
                    driver.tasks.health.finish(id);
                    driver.report(status);
                    return id;
                }
            }
        }

        let is_running = driver.supervisor.is_running();
        let event = tokio::select! {
            ports = changed_ports(&mut driver.ports, !is_running) => {
                Event::Input(TaskInput::Listening(ports))
            }
            event = complete(&mut driver.action) => event,
            exit = complete(&mut driver.exit) => Event::Input(TaskInput::Exited(exit)),
            () = complete(&mut driver.process_end) => Event::ProcessEnded,
            never = complete(&mut driver.overdue_exit) => match never {},
            event = complete(&mut driver.health) => event,
            () = until(driver.supervisor.poll_timeout()) => Event::Timeout,
            () = assigned.changed() => {
                Event::Assigned(assigned.latest().map(Arc::unwrap_or_clone).map(Box::new))
            }
            () = gossip.changed(), if !driver.has_gossip => Event::NodeNetwork,
            never = complete(&mut driver.dns_updates) => match never {},
            never = complete(&mut driver.errors), if is_running => {
                match never {}
            }
        };
        driver.handle(event);
    }
}

/// Finds out what became of the task under a previous daemon, however long the runtime takes to know.
async fn find_history(
    tasks: &Arc<Tasks>,
    id: TaskId,
    adopted: &mut Option<AdoptedTask>,
) -> TaskHistory {
    if let Some(adopted) = adopted {
        if adopted.running.is_none() {
            adopted.running = tokio::select! {
                running = tasks.runtime.wait_for_start(id.as_str()) => running,
                never = report_overdue_exit(Arc::clone(tasks), id) => match never {},
            };
        }
        if let Some(running) = &adopted.running {
            return TaskHistory::Adopted(container_status(running));
        }
    }

    match tasks.runtime.past_exit(id.as_str()).await {
        // An exit does not count if our own shutdown of the host caused it.
        Some(exit) if !tasks.was_interrupted(id).await => TaskHistory::Exited(exit),
        None if adopted.is_some() => {
            tasks.network.detach(id).await;

            // A saved assignment is never a reason to start a task.
            let mut is_current = tasks.is_current.subscribe();
            is_current.wait_until(|is_current| *is_current).await;
            TaskHistory::NeverRan
        }
        Some(_) | None => TaskHistory::Unknown,
    }
}

/// The I/O of one task.
struct Driver {
    tasks: Arc<Tasks>,
    id: TaskId,
    supervisor: TaskSupervisor,
    /// Whether the supervisor has been told that gossip is running.
    has_gossip: bool,
    endpoint: EndpointIo,
    /// Held only between preparing and starting the task, as it contains the task's secrets.
    launch: Option<Box<LaunchSpec>>,
    /// A remark from the runtime, shown as the task's status message.
    note: Option<String>,
    new_volumes: Vec<String>,
    /// From the first time that the task is prepared until it has started.
    image_hold: Option<ImageHold>,
    host_ports: Vec<PortConfig>,
    action: Option<Pending<Event>>,
    exit: Option<Pending<TaskExit>>,
    process_end: Option<Pending<()>>,
    overdue_exit: Option<Pending<!>>,
    /// The next change of the task's health.
    health: Option<Pending<Event>>,
    ports: Option<PortWatcher>,
    errors: Option<Pending<!>>,
    dns_updates: Option<Pending<!>>,
    /// The last report.
    status: TaskStatus,
}

enum Event {
    Input(TaskInput),
    Prepared(Box<Prepared>),
    Started(Box<LaunchSpec>, RunningTask),
    Healthy(Box<HealthMonitor>),
    Assigned(Option<Box<AssignedTask>>),
    ProcessEnded,
    NodeNetwork,
    Timeout,
}

impl Driver {
    fn new(
        tasks: Arc<Tasks>,
        id: TaskId,
        assigned: Option<AssignedTask>,
        adopted: Option<AdoptedTask>,
        mut history: TaskHistory,
    ) -> Self {
        // A task with a health check is reported as running only once it is healthy, so its last known state
        // tells whether an adopted task has passed its check.
        let state = assigned.as_ref().map(|assigned| assigned.task.status.state);
        let was_healthy = state.is_none_or(|state| state >= TaskState::Running);

        // Only the daemon that started the task could see which volumes were new.
        let new_volumes = assigned
            .as_ref()
            .map(|assigned| assigned.task.status.new_volumes.clone())
            .unwrap_or_default();

        let has_check = adopted
            .as_ref()
            .is_some_and(|task| task.launch.health_check.is_some());
        if has_check
            && !was_healthy
            && let TaskHistory::Adopted(container) = history
        {
            history = TaskHistory::AdoptedUnchecked(container);
        }
        let endpoint = EndpointIo::new(&tasks.cluster, &tasks.network, id, PeerWait::Limited);
        let node = endpoint.node_network();

        let mut driver = Self {
            id,
            supervisor: TaskSupervisor::new(assigned, clock::instant(), history, node),
            has_gossip: node.has_gossip,
            endpoint,
            launch: None,
            note: None,
            new_volumes,
            image_hold: None,
            host_ports: Vec::new(),
            action: None,
            exit: None,
            process_end: None,
            overdue_exit: None,
            health: None,
            ports: None,
            errors: None,
            dns_updates: None,
            status: TaskStatus::default(),
            tasks,
        };

        if let Some(adopted) = adopted
            && let Some(running) = &adopted.running
        {
            driver.note = adopted
                .launch_error
                .map(|error| format!("adopted without its health check: {error}"));
            driver.watch_program(&adopted.launch, running, was_healthy);
        }
        driver
    }

    fn handle(&mut self, event: Event) {
        let now = clock::instant();
        let node = self.endpoint.node_network();
        self.has_gossip = node.has_gossip;
        self.supervisor.set_node_network(node);

        let input = match event {
            Event::Input(input) => input,
            Event::Prepared(prepared) => {
                self.launch = Some(Box::new(prepared.launch));
                self.note = prepared.note;
                self.new_volumes = prepared.new_volumes;
                self.image_hold.get_or_insert(prepared.image_hold);
                TaskInput::Prepared(Ok(()))
            }
            Event::Started(launch, running) => {
                self.image_hold = None;
                self.watch_program(&launch, &running, false);
                if self.health.is_some() {
                    TaskInput::StartedUnchecked(container_status(&running))
                } else {
                    TaskInput::Started(Ok(container_status(&running)))
                }
            }
            Event::Healthy(monitor) => {
                self.watch_health(monitor);
                TaskInput::Healthy
            }
            Event::ProcessEnded => {
                self.health = None;
                let report = report_overdue_exit(Arc::clone(&self.tasks), self.id);
                self.overdue_exit = Some(Box::pin(report));
                TaskInput::ProcessEnded
            }
            Event::Assigned(assigned) => {
                return self
                    .supervisor
                    .set_assigned(now, assigned.map(|assigned| *assigned));
            }
            Event::Timeout => return self.supervisor.handle_timeout(now),
            Event::NodeNetwork => return,
        };
        self.supervisor.handle_input(now, input);
    }

    fn begin(&mut self, action: TaskAction) {
        let tasks = Arc::clone(&self.tasks);
        let id = self.id;
        let assigned = self.supervisor.assigned().cloned();

        self.action = Some(match action {
            TaskAction::Prepare => Box::pin(async move {
                let assigned = assigned.expect("only assigned tasks are prepared");
                match start::prepare(&tasks, &assigned).await {
                    Ok(prepared) => Event::Prepared(Box::new(prepared)),
                    Err(StartError::Interrupted(reason)) => back_off(&tasks, id, reason).await,
                    Err(StartError::Failed(reason)) => {
                        Event::Input(TaskInput::Prepared(Err(reason)))
                    }
                }
            }),
            TaskAction::Start => {
                let mut launch = self.launch.take().expect("a task is prepared first");
                Box::pin(async move {
                    let assigned = assigned.expect("only assigned tasks are started");
                    match start::start(&tasks, &assigned, &mut launch).await {
                        Ok(running) => Event::Started(launch, running),
                        Err(StartError::Interrupted(reason)) => back_off(&tasks, id, reason).await,
                        Err(StartError::Failed(reason)) => {
                            Event::Input(TaskInput::Started(Err(reason)))
                        }
                    }
                })
            }
            TaskAction::Await(condition) => {
                let networks = self.supervisor.networks();
                let reached = self.endpoint.wait_for(condition, networks);
                Box::pin(async move { Event::Input(TaskInput::Reached(reached.await)) })
            }
            TaskAction::Stop { signal, grace } => {
                // A task that is shutting down is expected to fail its health check and close its ports.
                self.health = None;
                self.ports = None;

                let shutdown = tasks.shutdown.get();
                let grace = shutdown.map_or(grace, |shutdown| {
                    shutdown.remaining_grace(clock::instant(), grace)
                });
                Box::pin(async move {
                    let exit = tasks.runtime.stop(id.as_str(), &signal, grace).await;
                    Event::Input(TaskInput::Stopped(exit))
                })
            }
        });
    }

    fn report(&mut self, mut status: TaskStatus) {
        // Clients display this as the time the task entered its state, so keep it unless the state or error
        // changes.
        let is_new = (status.state, &status.err) != (self.status.state, &self.status.err);
        status.timestamp = if is_new {
            clock::now()
        } else {
            self.status.timestamp
        };

        if status.state == TaskState::Running {
            status.port_status.clone_from(&self.host_ports);
            status.new_volumes.clone_from(&self.new_volumes);
            if let Some(note) = &self.note {
                status.message.clone_from(note);
            }

            let tasks = Arc::clone(&self.tasks);
            let errors = report_errors(tasks, self.id, status.clone());
            self.errors = Some(Box::pin(errors));
        }

        let TaskStatus { state, err, .. } = &status;
        if is_new && err.is_empty() {
            tracing::info!(task = %self.id, ?state, "task state changed");
        } else if is_new {
            tracing::warn!(task = %self.id, ?state, error = err, "task state changed");
        }

        self.status.clone_from(&status);
        self.tasks.reports.set_task_status(self.id, status);
    }

    /// Starts watching a started or adopted task's exit, health and listening ports.
    fn watch_program(&mut self, launch: &LaunchSpec, running: &RunningTask, was_healthy: bool) {
        let id = self.id;
        let runtime = Arc::clone(&self.tasks.runtime);
        self.exit = Some(Box::pin(async move { runtime.wait(id.as_str()).await }));
        let runtime = Arc::clone(&self.tasks.runtime);
        self.process_end = Some(Box::pin(async move {
            runtime.wait_for_process(id.as_str()).await
        }));
        self.host_ports.clone_from(&launch.host_ports);
        self.ports = self.port_watcher();

        if queries_host_servers(launch) {
            let runtime = Arc::clone(&self.tasks.runtime);
            self.dns_updates = Some(Box::pin(follow_host_servers(runtime, id)));
        }

        if let Some(check) = launch.health_check.clone() {
            let status = if was_healthy {
                HealthStatus::Healthy
            } else {
                HealthStatus::Starting
            };
            let initial = HealthChange::new(launch, running, status);
            let monitor = HealthMonitor::new(Arc::clone(&self.tasks), id, check, initial);
            self.watch_health(Box::new(monitor));
        }
    }

    /// Returns `None` if nothing can connect to the task, or if a previous daemon has already found its ports.
    fn port_watcher(&self) -> Option<PortWatcher> {
        let task = &self.supervisor.assigned()?.task;
        let is_reachable = !task.networks.is_empty() || !task.endpoint_spec.ports.is_empty();
        if !is_reachable || !task.status.listening.is_empty() {
            return None;
        }

        Some(PortWatcher::new(self.tasks.network.netns(self.id)?))
    }

    fn watch_health(&mut self, mut monitor: Box<HealthMonitor>) {
        self.health = Some(Box::pin(async move {
            match monitor.next_change().await {
                Ok(()) => Event::Healthy(monitor),
                Err(reason) => Event::Input(TaskInput::Unhealthy(reason)),
            }
        }));
    }
}

/// Disconnects what an interrupted attempt has left, and pauses before the next one.
async fn back_off(tasks: &Tasks, id: TaskId, reason: String) -> Event {
    tasks.network.detach(id).await;
    sleep(ATTEMPT_INTERVAL).await;
    Event::Input(TaskInput::Interrupted(reason))
}

async fn changed_ports(watcher: &mut Option<PortWatcher>, is_awaited: bool) -> BTreeSet<TaskPort> {
    match watcher {
        Some(watcher) => watcher.changed(is_awaited).await,
        None => pending().await,
    }
}

fn container_status(running: &RunningTask) -> ContainerStatus {
    ContainerStatus {
        id: running.container_id.clone(),
        pid: running.pid,
        exit_code: 0,
    }
}

const ATTEMPT_INTERVAL: Duration = Duration::from_secs(1);
