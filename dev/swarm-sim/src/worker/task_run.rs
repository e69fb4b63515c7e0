//! Simulated processes, which take time and can fail.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use overlay_gossip::Phase;
use rand::Rng;
use swarm_state::object::{Attachment, TaskState, TaskStatus};
use swarm_state::{AssignedTask, Assignment, NetworkId, TaskId, Timestamp};

use super::{Worker, WorkerOutput};
use crate::Mutation;

/// One run of a task.
#[derive(Clone, Debug)]
pub(super) struct TaskRun {
    name: String,
    networks: Vec<Attachment>,
    desired: TaskState,
    stage: Stage,
    pub(super) due: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Stage {
    Preparing,
    Ready,
    Starting,
    Running,
    Stopping,
}

impl TaskRun {
    pub(super) fn is_running(&self) -> bool {
        self.stage == Stage::Running
    }

    pub(super) fn has_process(&self) -> bool {
        self.stage >= Stage::Starting
    }
}

impl Worker {
    /// Continues with the processes that have survived the end of the last daemon.
    pub(super) fn adopt_processes(&mut self, at: Timestamp) {
        if self.mutation == Some(Mutation::TasksNotAdopted) {
            return;
        }
        self.runs = std::mem::take(&mut self.disk.processes);
        let adopted: Vec<(TaskId, Stage)> =
            self.runs.iter().map(|(id, run)| (*id, run.stage)).collect();
        for (id, stage) in adopted {
            let (state, phase) = match stage {
                Stage::Preparing | Stage::Ready | Stage::Starting => {
                    (TaskState::Starting, Phase::Starting)
                }
                Stage::Running => (TaskState::Running, Phase::Ready),
                Stage::Stopping => (TaskState::Running, Phase::Draining),
            };
            self.report(at, id, state, "adopted");
            self.publish(id, phase);
        }
    }

    /// Whether a process has this address.
    pub(crate) fn uses(&self, network: NetworkId, addr: IpAddr) -> bool {
        let attachments = self.runs.values().flat_map(|run| &run.networks);
        let mut in_network = attachments.filter(|attachment| attachment.network_id == network);
        in_network.any(|attachment| attachment.addresses.iter().any(|net| net.addr() == addr))
    }

    /// Replaces the assignment.
    pub(super) fn assign(&mut self, now: Instant, at: Timestamp, assignment: Assignment) {
        for assigned in &assignment.tasks {
            self.accept(now, at, assigned);
        }
        let assigned: BTreeSet<TaskId> = assignment
            .tasks
            .iter()
            .map(|assigned| assigned.task.id)
            .collect();
        let removed: Vec<TaskId> = self
            .runs
            .keys()
            .filter(|id| !assigned.contains(id))
            .copied()
            .collect();
        self.statuses
            .retain(|id, status| assigned.contains(id) || status.state <= TaskState::Running);
        for id in removed {
            self.set_desired(now, at, id, TaskState::Remove);
        }
        if !self.is_disk_full {
            self.disk.assignment = Some(assignment.clone());
        }
        self.assignment = Some(assignment);
        self.out.push_back(WorkerOutput::Assigned);
        self.maintain_session(now);
    }

    pub(super) fn handle_due_runs(&mut self, now: Instant, at: Timestamp) {
        let due = self
            .runs
            .iter()
            .filter(|(_, run)| run.due.is_some_and(|due| due <= now));
        let due: Vec<TaskId> = due.map(|(id, _)| *id).collect();
        for id in due {
            self.advance(now, at, id);
        }
    }

    fn accept(&mut self, now: Instant, at: Timestamp, assigned: &AssignedTask) {
        let task = &assigned.task;
        if self.runs.contains_key(&task.id) {
            self.set_desired(now, at, task.id, task.desired_state);
        } else if self.statuses.contains_key(&task.id) {
            // It has ended, and the leader will learn this.
        } else if self.disk.started.contains(&task.id) {
            self.note(format!("{}: {} was interrupted", self.me, task.name));
            self.report(at, task.id, TaskState::Failed, "the node was powered off");
        } else if task.desired_state > TaskState::Running {
            self.report(at, task.id, TaskState::Shutdown, "shutdown");
        } else {
            let due = now + self.random_duration(self.processes.prepare);
            let (name, networks) = (task.name.clone(), task.networks.clone());
            let run = TaskRun {
                name,
                networks,
                desired: task.desired_state,
                stage: Stage::Preparing,
                due: Some(due),
            };
            self.runs.insert(task.id, run);
            self.report(at, task.id, TaskState::Preparing, "preparing");
        }
    }

    fn set_desired(&mut self, now: Instant, at: Timestamp, id: TaskId, desired: TaskState) {
        let Some(run) = self.runs.get_mut(&id) else {
            return;
        };
        run.desired = run.desired.max(desired);
        match run.stage {
            Stage::Preparing | Stage::Ready if run.desired > TaskState::Running => {
                self.end(at, id, TaskState::Shutdown);
            }
            Stage::Ready if run.desired == TaskState::Running => self.start(now, at, id),
            Stage::Starting | Stage::Running if run.desired > TaskState::Running => {
                run.stage = Stage::Stopping;
                let stop = DRAIN_TIME + self.random_duration(self.processes.stop);
                self.set_due(id, Some(now + stop));
                self.publish(id, Phase::Draining);
            }
            Stage::Preparing
            | Stage::Ready
            | Stage::Starting
            | Stage::Running
            | Stage::Stopping => {}
        }
    }

    fn advance(&mut self, now: Instant, at: Timestamp, id: TaskId) {
        let Some(run) = self.runs.get_mut(&id) else {
            return;
        };
        run.due = None;
        match run.stage {
            Stage::Preparing if self.rng.random_bool(self.processes.rejects) => {
                self.end(at, id, TaskState::Rejected);
            }
            Stage::Preparing => {
                run.stage = Stage::Ready;
                let desired = run.desired;
                self.report(at, id, TaskState::Ready, "prepared");
                self.set_desired(now, at, id, desired);
            }
            Stage::Starting => {
                run.stage = Stage::Running;
                let fails = self.rng.random_bool(self.processes.fails);
                let lifetime = self.random_duration(Duration::from_secs(10));
                self.set_due(id, fails.then(|| now + lifetime));
                self.report(at, id, TaskState::Running, "started");
                self.publish(id, Phase::Ready);
            }
            Stage::Running => self.end(at, id, TaskState::Failed),
            Stage::Stopping => self.end(at, id, TaskState::Shutdown),
            Stage::Ready => {}
        }
    }

    fn start(&mut self, now: Instant, at: Timestamp, id: TaskId) {
        if self.is_disk_full {
            return self.end(at, id, TaskState::Rejected);
        }
        let begins = now + self.random_duration(self.processes.start);
        let Some(run) = self.runs.get_mut(&id) else {
            return;
        };
        run.stage = Stage::Starting;
        run.due = Some(begins);
        let networks = run.networks.clone();
        self.disk.started.insert(id);
        self.out
            .push_back(WorkerOutput::TaskStarted { task: id, networks });
        self.report(at, id, TaskState::Starting, "starting");
        self.publish(id, Phase::Starting);
    }

    fn end(&mut self, at: Timestamp, id: TaskId, state: TaskState) {
        let had_process = self.runs.get(&id).is_some_and(TaskRun::has_process);
        if had_process {
            if self.mutation != Some(Mutation::EndpointsNotWithdrawn) {
                self.publish(id, Phase::Gone);
            }
            if self.mutation == Some(Mutation::EndpointsReappear) {
                self.publish(id, Phase::Ready);
            }
            self.out.push_back(WorkerOutput::TaskEnded { task: id });
        }
        self.report(at, id, state, state.as_str());
        self.runs.remove(&id);
    }

    fn report(&mut self, at: Timestamp, id: TaskId, state: TaskState, message: &str) {
        if let Some(run) = self.runs.get(&id).filter(|_| state >= TaskState::Running) {
            let addresses = run
                .networks
                .iter()
                .flat_map(|attachment| &attachment.addresses);
            let addresses: Vec<String> = addresses.map(|net| net.addr().to_string()).collect();
            self.note(format!(
                "{}: {} is {state} {}",
                self.me,
                run.name,
                addresses.join(" ")
            ));
        }
        let status = TaskStatus {
            timestamp: at,
            state,
            message: message.to_owned(),
            ..TaskStatus::default()
        };
        self.statuses.insert(id, status);
    }

    fn publish(&mut self, id: TaskId, phase: Phase) {
        let Some(run) = self.runs.get(&id) else {
            return;
        };
        for attachment in &run.networks {
            let addresses: Vec<String> = attachment
                .addresses
                .iter()
                .map(ToString::to_string)
                .collect();
            let (network, value) = (attachment.network_id, Bytes::from(addresses.join(" ")));
            self.out.push_back(WorkerOutput::Publish {
                network,
                task: id,
                phase,
                value,
            });
        }
    }

    fn set_due(&mut self, id: TaskId, due: Option<Instant>) {
        if let Some(run) = self.runs.get_mut(&id) {
            run.due = due;
        }
    }

    fn random_duration(&mut self, most: Duration) -> Duration {
        most.mul_f64(self.rng.random_range(0.1..=1.0))
    }
}

/// Time between the withdrawal of an endpoint and the stop of its process.
const DRAIN_TIME: Duration = Duration::from_millis(400);
