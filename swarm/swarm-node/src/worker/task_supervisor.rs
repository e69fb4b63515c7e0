//! Connects [`LocalTasks`] and [`TaskSupervisor`], which decide about the tasks of this node, with
//! the runtime, the data plane and the gossip.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
};

use overlay_dataplane::NetNs;
use swarm_state::{
    AssignedTask, TaskId,
    leader::{
        EarlierTasks, LocalTasks, TaskAction, TaskHistory, TaskInput, TaskOutput, TaskSupervisor,
    },
    object::{ContainerStatus, TaskState, TaskStatus},
};
use tokio::{sync::watch, task::JoinSet};

use super::{
    endpoint_io::{EndpointIo, Pending, complete, connect, until},
    launch_spec::{add_own_name, launch_spec},
    network::LocalWorkload,
    network_failures::report_network_failures,
    shared::Worker,
};
use crate::{
    clock,
    runtime::{AdoptedTask, LaunchSpec, RunningTask},
    unsupported_option,
};

/// Finds the tasks that an earlier daemon left running. Must be called before the first pass of the
/// data plane, which would otherwise remove their interfaces.
pub(super) fn adopt(worker: &Worker) -> BTreeMap<TaskId, AdoptedTask> {
    let mut adopted = BTreeMap::new();
    for found in worker.runtime.adopt() {
        let Ok(task) = found.launch.task.parse() else {
            continue;
        };

        if !found.launch.host_network
            && let Err(error) = worker
                .network
                .attach(task, LocalWorkload::task(Arc::clone(&found.netns)))
        {
            tracing::warn!(%task, %error, "cannot connect an adopted task");
        }

        tracing::info!(%task, pid = found.running.pid, "adopted a running task");
        adopted.insert(task, found);
    }

    adopted
}

/// Starts a supervisor for each assigned task, until the worker stops.
pub(super) async fn run(worker: Arc<Worker>, mut adopted: BTreeMap<TaskId, AdoptedTask>) {
    let mut assignments = worker.cluster.assignment.subscribe();
    let ended = worker.runtime.ended();
    let mut tasks = LocalTasks::new(EarlierTasks {
        adopted: adopted.keys().copied().collect(),
        ended: ended.iter().filter_map(|id| id.parse().ok()).collect(),
        has_saved_assignment: assignments.borrow().is_some(),
    });
    let mut senders: BTreeMap<TaskId, watch::Sender<Option<AssignedTask>>> = BTreeMap::new();
    let mut drivers = JoinSet::new();

    assignments.mark_changed();
    loop {
        tokio::select! {
            changed = assignments.changed() => {
                if changed.is_err() {
                    return;
                }
                let Some(assignment) = assignments.borrow_and_update().clone() else {
                    continue;
                };

                for (id, sender) in &senders {
                    send_if_changed(sender, assignment.task(*id));
                }

                let mut new = BTreeSet::new();
                worker.reports.tasks.send_if_modified(|statuses| {
                    let before = statuses.len();
                    new = tasks.set_assignment(&assignment, statuses);
                    statuses.len() != before
                });
                for id in new {
                    let (sender, assigned) = watch::channel(assignment.task(id).cloned());
                    senders.insert(id, sender);
                    drivers.spawn(drive(Arc::clone(&worker), id, assigned, adopted.remove(&id)));
                }
            }
            Some(joined) = drivers.join_next() => {
                if let Ok(id) = joined {
                    senders.remove(&id);
                    tasks.handle_finished(id);
                }
            }
        }

        while let Some(id) = tasks.poll_removal() {
            worker.runtime.remove(id.as_str());
        }
    }
}

fn send_if_changed(sender: &watch::Sender<Option<AssignedTask>>, next: Option<&AssignedTask>) {
    if sender.borrow().as_ref() != next {
        sender.send_replace(next.cloned());
    }
}

/// Drives the supervisor of one task until the task has ended. If the daemon stops earlier, the
/// task keeps running.
async fn drive(
    worker: Arc<Worker>,
    id: TaskId,
    mut assigned: watch::Receiver<Option<AssignedTask>>,
    adopted: Option<AdoptedTask>,
) -> TaskId {
    let mut gossip = worker.cluster.gossip.subscribe();
    let mut driver = Driver::new(worker, id, assigned.borrow_and_update().clone(), adopted);

    loop {
        while let Some(output) = driver.supervisor.poll_output() {
            match output {
                TaskOutput::Action(action) => driver.begin(action),
                TaskOutput::Report(status) => driver.report(status),
                TaskOutput::Publish { phase, networks } => {
                    driver.endpoint.publish(phase, &networks)
                }
                TaskOutput::Finish(status) => {
                    driver.worker.network.detach(id);
                    driver.report(status);
                    return id;
                }
            }
        }

        let event = tokio::select! {
            event = complete(&mut driver.action) => event,
            code = complete(&mut driver.exit) => Event::Input(TaskInput::Exited(code)),
            () = until(driver.supervisor.poll_timeout()) => Event::Timeout,
            Ok(()) = assigned.changed() => {
                Event::Assigned(assigned.borrow_and_update().clone().map(Box::new))
            }
            Ok(()) = gossip.changed(), if !driver.has_gossip => Event::NodeNetwork,
            never = complete(&mut driver.network_failures), if driver.supervisor.is_running() => {
                match never {}
            }
        };
        driver.handle(event);
    }
}

/// The I/O of one task.
struct Driver {
    worker: Arc<Worker>,
    id: TaskId,
    supervisor: TaskSupervisor,
    /// Whether the supervisor knows that the gossip agent runs.
    has_gossip: bool,
    endpoint: EndpointIo,
    prepared: Option<Prepared>,
    action: Option<Pending<Event>>,
    /// The exit code of the running program.
    exit: Option<Pending<i32>>,
    network_failures: Option<Pending<Infallible>>,
}

enum Event {
    Input(TaskInput),
    Prepared(Box<Prepared>),
    Assigned(Option<Box<AssignedTask>>),
    NodeNetwork,
    Timeout,
}

/// What the runtime needs to start a task.
struct Prepared {
    launch: LaunchSpec,
    netns: Arc<NetNs>,
}

impl Driver {
    fn new(
        worker: Arc<Worker>,
        id: TaskId,
        assigned: Option<AssignedTask>,
        adopted: Option<AdoptedTask>,
    ) -> Self {
        let history = if let Some(adopted) = &adopted {
            TaskHistory::Adopted(container_status(&adopted.running))
        } else if let Some(exit) = worker.runtime.past_exit(id.as_str()) {
            TaskHistory::Exited(exit.code)
        } else {
            TaskHistory::Unknown
        };
        let endpoint = EndpointIo::new(Arc::clone(&worker), id);
        let node = endpoint.node_network();

        Self {
            id,
            supervisor: TaskSupervisor::new(assigned, clock::instant(), history, node),
            has_gossip: node.has_gossip,
            endpoint,
            prepared: None,
            action: None,
            exit: None,
            network_failures: None,
            worker,
        }
    }

    fn handle(&mut self, event: Event) {
        let now = clock::instant();
        let node = self.endpoint.node_network();
        self.has_gossip = node.has_gossip;
        self.supervisor.set_node_network(node);

        match event {
            Event::Input(input) => self.supervisor.handle_input(now, input),
            Event::Prepared(prepared) => {
                self.prepared = Some(*prepared);
                self.supervisor
                    .handle_input(now, TaskInput::Prepared(Ok(())));
            }
            Event::Assigned(assigned) => {
                self.supervisor
                    .set_assigned(now, assigned.map(|assigned| *assigned));
            }
            Event::Timeout => self.supervisor.handle_timeout(now),
            Event::NodeNetwork => {}
        }
    }

    fn begin(&mut self, action: TaskAction) {
        let worker = Arc::clone(&self.worker);
        let id = self.id;
        let assigned = self.supervisor.assigned().cloned();

        self.action = Some(match action {
            TaskAction::Prepare => Box::pin(async move {
                let assigned = assigned.expect("only assigned tasks are prepared");
                match prepare(&worker, &assigned).await {
                    Ok(prepared) => Event::Prepared(Box::new(prepared)),
                    Err(reason) => Event::Input(TaskInput::Prepared(Err(reason))),
                }
            }),
            TaskAction::Start => self.start(),
            TaskAction::Await(condition) => {
                let networks = self.supervisor.networks();
                let reached = self.endpoint.wait_for(condition.clone(), networks);
                Box::pin(async move {
                    reached.await;
                    Event::Input(TaskInput::Reached(condition))
                })
            }
            TaskAction::Stop { signal, grace } => Box::pin(async move {
                let exit = worker.runtime.stop(id.as_str(), &signal, grace).await;
                Event::Input(TaskInput::Stopped(exit.code))
            }),
        });
    }

    fn start(&mut self) -> Pending<Event> {
        let Prepared { launch, netns } = self.prepared.take().expect("a task is prepared first");

        let runtime = Arc::clone(&self.worker.runtime);
        Box::pin(async move {
            let started = match runtime.start(&launch, &netns).await {
                Ok(running) => Ok(container_status(&running)),
                Err(error) => Err(error.to_string()),
            };
            Event::Input(TaskInput::Started(started))
        })
    }

    fn report(&mut self, mut status: TaskStatus) {
        status.timestamp = clock::now();
        if status.state == TaskState::Running {
            self.watch_program(status.clone());
        }

        let TaskStatus { state, err, .. } = &status;
        if err.is_empty() {
            tracing::info!(task = %self.id, ?state, "task state changed");
        } else {
            tracing::warn!(task = %self.id, ?state, error = err, "task state changed");
        }
        self.worker.reports.set_task_status(self.id, status);
    }

    fn watch_program(&mut self, running: TaskStatus) {
        let id = self.id;
        let runtime = Arc::clone(&self.worker.runtime);
        self.exit = Some(Box::pin(
            async move { runtime.wait(id.as_str()).await.code },
        ));

        let failures = report_network_failures(Arc::clone(&self.worker), id, running);
        self.network_failures = Some(Box::pin(failures));
    }
}

/// Creates the task's namespace and connects it. An error is the reason why the task is rejected.
async fn prepare(worker: &Worker, assigned: &AssignedTask) -> Result<Prepared, String> {
    if let Some(reason) = unsupported_option(&assigned.task.spec) {
        return Err(reason);
    }
    let mut launch = launch_spec(worker, assigned);
    worker
        .runtime
        .check(&launch)
        .map_err(|error| error.to_string())?;

    let netns = if launch.host_network {
        NetNs::current()
    } else {
        NetNs::create()
    };
    let netns = Arc::new(netns.map_err(|error| format!("network namespace: {error}"))?);
    if launch.host_network {
        add_own_name(&mut launch, worker, assigned);
        return Ok(Prepared { launch, netns });
    }

    let workload = LocalWorkload::task(Arc::clone(&netns));
    connect(worker, assigned.task.id, workload)
        .await
        .map_err(|error| error.message)?;

    add_own_name(&mut launch, worker, assigned);
    Ok(Prepared { launch, netns })
}

fn container_status(running: &RunningTask) -> ContainerStatus {
    ContainerStatus {
        id: running.container_id.clone(),
        pid: running.pid,
        exit_code: 0,
    }
}
