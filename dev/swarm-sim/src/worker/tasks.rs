//! Drives the real [`LocalTasks`] and [`TaskSupervisor`]s with simulated processes, which take time
//! and can fail.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use overlay_gossip::Phase;
use rand::RngExt;
use swarm_state::object::{
    ContainerStatus, NetworkAttachment, Task, TaskExit, TaskPort, TaskState, TaskStatus,
};
use swarm_state::worker::{
    AssignmentSource, Condition, EarlierTasks, EndpointPhase, LocalTasks, NetworkConditions,
    TaskAction, TaskHistory, TaskInput, TaskOutput, TaskSupervisor,
};
use swarm_state::{Assignment, NetworkId, TaskId};

use super::{Worker, WorkerDisk, WorkerOutput};
use crate::Mutation;
use crate::manager::Time;

/// A task that the daemon supervises.
#[derive(Debug)]
pub(super) struct SupervisedTask {
    pub(super) supervisor: TaskSupervisor,
    /// The answer to the supervisor's action, and when it arrives.
    answer: Option<(Instant, TaskInput)>,
    /// Whether the supervisor was told that the program listens.
    knows_port: bool,
}

/// The program of a task. It continues without the daemon.
#[derive(Clone, Debug)]
pub(super) struct Process {
    networks: Vec<NetworkAttachment>,
    /// When it will listen; `None`: it does.
    listens_at: Option<Instant>,
    /// When and how it will end, if that is decided.
    exit: Option<Exit>,
}

#[derive(Clone, Copy, Debug)]
struct Exit {
    at: Instant,
    code: i32,
}

impl WorkerDisk {
    /// The tasks of a daemon that starts with this disk.
    pub(super) fn local_tasks(&self) -> LocalTasks {
        LocalTasks::new(EarlierTasks {
            adopted: self
                .processes
                .keys()
                .map(|id| (*id, String::new()))
                .collect(),
            ended: self.exit_codes.keys().copied().collect(),
        })
    }
}

impl Worker {
    /// Whether a process or a sandbox has this address.
    pub(crate) fn uses(&self, network: NetworkId, addr: IpAddr) -> bool {
        let of_processes = self
            .disk
            .processes
            .values()
            .flat_map(|process| &process.networks);
        let of_sandboxes = self
            .supervised
            .keys()
            .filter_map(|id| self.task(*id))
            .flat_map(|task| &task.networks);
        let interfaces = self.disk.attachments.interfaces.values();

        of_processes
            .chain(of_sandboxes)
            .chain(interfaces.map(|interface| &interface.network))
            .filter(|attachment| attachment.network_id == network)
            .flat_map(|attachment| &attachment.addresses)
            .any(|net| net.addr() == addr)
    }

    /// Replaces the assignment.
    pub(super) fn assign(&mut self, time: Time, assignment: Assignment, source: AssignmentSource) {
        if !self.is_disk_full && self.saves_assignments {
            self.disk.assignment = Some(assignment.clone());
        }

        // This starts the gossip, before any task is published.
        self.out.push_back(WorkerOutput::Assigned);
        if assignment.is_for(self.ip) {
            self.supervise(time, &assignment, source);
        }

        self.assignment = Some(assignment);
        self.assign_attachments(time.now);
        self.drive_tasks(time);
    }

    /// The tasks that have to stop, although the saved assignment lets them run.
    pub(crate) fn unsaved_stops(&self) -> Vec<TaskId> {
        let must_run = |assignment: Option<&Assignment>, id| {
            let assigned = assignment.and_then(|assignment| assignment.task(id));
            assigned.is_some_and(|assigned| assigned.task.desired_state <= TaskState::Running)
        };

        self.processes()
            .filter(|id| must_run(self.disk.assignment.as_ref(), *id))
            .filter(|id| !must_run(self.assignment(), *id))
            .collect()
    }

    /// The tasks whose start has begun.
    pub(crate) fn started(&self) -> impl Iterator<Item = TaskId> {
        self.statuses
            .iter()
            .filter(|(_, status)| status.state >= TaskState::Starting)
            .map(|(id, _)| *id)
    }

    /// Passes an assignment to the supervisors, and creates those of new tasks.
    fn supervise(&mut self, time: Time, assignment: &Assignment, source: AssignmentSource) {
        let ingress = assignment.networks.iter().find(|network| network.ingress);
        let node = NetworkConditions {
            has_gossip: true,
            ingress: ingress.map(|network| network.id),
        };

        for (id, task) in &mut self.supervised {
            task.supervisor.set_node_network(node);
            let assigned = assignment.task(*id);
            if assigned.is_none() || assigned != task.supervisor.assigned() {
                task.supervisor.set_assigned(time.now, assigned.cloned());
            }
        }

        for id in self
            .tasks
            .set_assignment(assignment, source, &mut self.statuses)
        {
            let assigned = assignment.task(id).cloned();
            let task = SupervisedTask {
                supervisor: TaskSupervisor::new(assigned, time.now, self.history(id), node),
                answer: None,
                knows_port: false,
            };
            self.supervised.insert(id, task);
        }
    }

    /// The next time at which something happens to a task.
    pub(super) fn next_task_event(&self) -> Option<Instant> {
        let timeouts = self
            .supervised
            .values()
            .filter_map(|task| task.supervisor.poll_timeout());
        let answers = self
            .supervised
            .values()
            .filter_map(|task| Some(task.answer.as_ref()?.0));
        let exits = self
            .disk
            .processes
            .values()
            .filter_map(|process| Some(process.exit?.at));
        let listeners = self
            .disk
            .processes
            .values()
            .filter_map(|process| process.listens_at);

        timeouts.chain(answers).chain(exits).chain(listeners).min()
    }

    /// Passes everything that is due to the supervisors, and handles their outputs.
    pub(super) fn drive_tasks(&mut self, time: Time) {
        let now = time.now;
        self.reap_processes(now);
        self.open_ports(now);

        let ids: Vec<TaskId> = self.supervised.keys().copied().collect();
        for id in ids {
            // The outputs of a new assignment come first: they can replace the action.
            self.handle_task_outputs(time, id);
            let Some(task) = self.supervised.get_mut(&id) else {
                continue;
            };

            if let Some((_, input)) = task.answer.take_if(|(due, _)| *due <= now) {
                task.supervisor.handle_input(now, input);
            }
            task.supervisor.handle_timeout(now);
            self.handle_task_outputs(time, id);
            self.watch_port(time, id);
        }

        while let Some(id) = self.tasks.poll_removal() {
            self.disk.exit_codes.remove(&id);
        }
    }

    /// Removes the processes that have ended, and records their exit codes.
    pub(super) fn reap_processes(&mut self, now: Instant) {
        self.disk.processes.retain(|id, process| {
            let Some(exit) = process.exit.filter(|exit| exit.at <= now) else {
                return true;
            };

            self.disk.exit_codes.insert(*id, exit.code);
            self.out.push_back(WorkerOutput::TaskEnded { task: *id });
            if let Some(task) = self.supervised.get_mut(id) {
                task.supervisor
                    .handle_input(now, TaskInput::Exited(TaskExit::new(exit.code)));
            }
            false
        });
    }

    fn open_ports(&mut self, now: Instant) {
        for (id, process) in &mut self.disk.processes {
            if process.listens_at.take_if(|at| *at <= now).is_some() {
                self.out.push_back(WorkerOutput::TaskListens { task: *id });
            }
        }
    }

    /// Tells the supervisor of a started task when its program listens.
    fn watch_port(&mut self, time: Time, id: TaskId) {
        let (Some(task), Some(process)) =
            (self.supervised.get_mut(&id), self.disk.processes.get(&id))
        else {
            return;
        };

        let is_starting = matches!(task.answer, Some((_, TaskInput::Started(_))));
        let listens =
            process.listens_at.is_none() || self.mutation == Some(Mutation::RunningTakenForReady);
        if listens && !is_starting && !task.knows_port {
            task.knows_port = true;
            let input = TaskInput::Listening([PORT].into());
            task.supervisor.handle_input(time.now, input);
            self.handle_task_outputs(time, id);
        }
    }

    fn history(&self, id: TaskId) -> TaskHistory {
        if self.disk.processes.contains_key(&id) {
            return TaskHistory::Adopted(ContainerStatus::default());
        }
        match self.disk.exit_codes.get(&id) {
            Some(code) => TaskHistory::Exited(TaskExit::new(*code)),
            None => TaskHistory::Unknown,
        }
    }

    fn handle_task_outputs(&mut self, time: Time, id: TaskId) {
        while let Some(task) = self.supervised.get_mut(&id)
            && let Some(output) = task.supervisor.poll_output()
        {
            match output {
                TaskOutput::Action(action) => {
                    let (delay, input) = self.perform(time.now, id, action);
                    if let Some(task) = self.supervised.get_mut(&id) {
                        task.answer = Some((time.now + delay, input));
                    }
                }
                TaskOutput::Report(status) => self.report(time, id, status),
                TaskOutput::Publish { phase, networks } => {
                    for phase in self.published_phases(phase) {
                        self.publish(id, *phase, &networks);
                    }
                }
                TaskOutput::Finish(status) => {
                    self.report(time, id, status);
                    self.supervised.remove(&id);
                    self.tasks.handle_finished(id);
                }
            }
        }
    }

    /// Returns how long the action takes, and its result.
    fn perform(&mut self, now: Instant, id: TaskId, action: TaskAction) -> (Duration, TaskInput) {
        match action {
            TaskAction::Prepare => {
                let result = if self.rng.random_bool(self.processes.rejects) {
                    Err("the preparation has failed".to_owned())
                } else {
                    Ok(())
                };
                let delay = self.random_duration(self.processes.prepare);
                (delay, TaskInput::Prepared(result))
            }
            TaskAction::Start => {
                let delay = self.random_duration(self.processes.start);
                (delay, TaskInput::Started(self.spawn(now + delay, id)))
            }
            TaskAction::Await(condition) => {
                let asks_peers =
                    matches!(condition, Condition::PeersConfirmed | Condition::PeersServe);
                let longest = if asks_peers {
                    MAX_CONFIRMATION_DELAY
                } else {
                    MAX_LOCAL_DELAY
                };
                (self.random_duration(longest), TaskInput::Reached(condition))
            }
            TaskAction::Stop { grace, .. } => {
                let delay = self.random_duration(self.processes.stop).min(grace);
                if let Some(process) = self.disk.processes.get_mut(&id) {
                    process.exit = Some(Exit {
                        at: now + delay,
                        code: 0,
                    });
                }
                (delay, TaskInput::Stopped(TaskExit::new(0)))
            }
        }
    }

    /// Creates the process of a task, whose start will be complete at `started`.
    fn spawn(&mut self, started: Instant, id: TaskId) -> Result<ContainerStatus, String> {
        if self.is_disk_full {
            return Err("no space left on device".to_owned());
        }
        let networks = self.task(id).ok_or("unknown task")?.networks.clone();

        let mut exit = None;
        if self.rng.random_bool(self.processes.fails) {
            let at = started + self.random_duration(MAX_FAILING_LIFETIME);
            exit = Some(Exit { at, code: 1 });
        }

        self.out.push_back(WorkerOutput::TaskStarted {
            task: id,
            networks: networks.clone(),
        });
        let process = Process {
            networks,
            listens_at: Some(started + self.random_duration(self.processes.listen)),
            exit,
        };
        self.disk.processes.insert(id, process);
        Ok(ContainerStatus::default())
    }

    fn report(&mut self, time: Time, id: TaskId, mut status: TaskStatus) {
        if let Some(task) = self.task(id)
            && status.state >= TaskState::Running
        {
            let addresses: Vec<String> = task
                .networks
                .iter()
                .flat_map(|attachment| &attachment.addresses)
                .map(|net| net.addr().to_string())
                .collect();
            self.note(format!(
                "{}: {} is {} {}",
                self.me,
                task.name,
                status.state,
                addresses.join(" ")
            ));
        }

        status.timestamp = time.at;
        self.statuses.insert(id, status);
    }

    /// What the gossip gets for a phase: the same, unless there is a deliberate bug.
    fn published_phases(&self, phase: EndpointPhase) -> &'static [Phase] {
        match (phase, self.mutation) {
            (EndpointPhase::Starting | EndpointPhase::Discoverable, _) => &[Phase::Starting],
            (EndpointPhase::Ready, _) => &[Phase::Ready],
            (EndpointPhase::Draining, _) => &[Phase::Draining],
            (EndpointPhase::Gone, Some(Mutation::EndpointsNotWithdrawn)) => &[],
            (EndpointPhase::Gone, Some(Mutation::EndpointsReappear)) => {
                &[Phase::Gone, Phase::Ready]
            }
            (EndpointPhase::Gone, _) => &[Phase::Gone],
        }
    }

    fn publish(&mut self, id: TaskId, phase: Phase, networks: &[NetworkId]) {
        for network in networks {
            let Some(attachment) = self.task(id).and_then(|task| task.attachment(*network)) else {
                continue;
            };

            self.out.push_back(WorkerOutput::Publish {
                network: *network,
                task: id,
                phase,
                value: Bytes::from(endpoint_value(attachment)),
            });
        }
    }

    fn task(&self, id: TaskId) -> Option<&Task> {
        let assigned = self.supervised.get(&id)?.supervisor.assigned()?;
        Some(&assigned.task)
    }

    fn random_duration(&mut self, longest: Duration) -> Duration {
        longest.mul_f64(self.rng.random_range(0.1..=1.0))
    }
}

/// The value of an endpoint's record: its addresses, separated by spaces.
pub(crate) fn endpoint_value(attachment: &NetworkAttachment) -> String {
    let addresses: Vec<String> = attachment
        .addresses
        .iter()
        .map(ToString::to_string)
        .collect();
    addresses.join(" ")
}

/// All programs listen on it.
const PORT: TaskPort = TaskPort::tcp(8080);
/// The longest wait for the node's own tables or data plane.
const MAX_LOCAL_DELAY: Duration = Duration::from_millis(5);
/// The longest time in which the other nodes confirm the phase of a task.
const MAX_CONFIRMATION_DELAY: Duration = Duration::from_millis(200);
/// The longest life of a process that fails.
const MAX_FAILING_LIFETIME: Duration = Duration::from_secs(10);
