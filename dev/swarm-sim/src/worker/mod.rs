//! A worker: connects to the leader, runs the assigned tasks, reports their states and publishes
//! their endpoints.

mod session;
mod task_run;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Instant;

use bytes::Bytes;
use overlay_gossip::Phase;
use rand::SeedableRng;
use rand::rngs::StdRng;
use swarm_state::leader::WorkerSession;
use swarm_state::object::{Attachment, TaskStatus};
use swarm_state::{Assignment, NetworkId, TaskId, Timestamp};

use crate::manager::Time;
use crate::message::{Frame, WorkerMessage};
use crate::{Config, Mutation, NodeIndex, Processes};
use session::Connection;
use task_run::TaskRun;

/// The content of a worker's disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkerDisk {
    assignment: Option<Assignment>,
    /// Tasks whose process was started. They are not started again.
    started: BTreeSet<TaskId>,
    /// Processes that continue without the daemon. A power failure ends them.
    processes: BTreeMap<TaskId, TaskRun>,
    /// How often the host got another address.
    pub(crate) address_changes: u8,
    /// Managers known before the first assignment.
    pub(crate) managers: Vec<NodeIndex>,
}

#[derive(Debug)]
pub(crate) struct Worker {
    me: NodeIndex,
    pub(crate) ip: IpAddr,
    disk: WorkerDisk,
    processes: Processes,
    mutation: Option<Mutation>,
    rng: StdRng,
    /// The last assignment. A full disk has an earlier one.
    assignment: Option<Assignment>,
    is_disk_full: bool,
    session: WorkerSession,
    connection: Option<Connection>,
    sessions: u64,
    /// Whether the node leaves the swarm. It opens no session and contacts no new peer any more.
    pub(crate) has_left: bool,
    /// The states that any leader has got, for [`Mutation::StatesNotRepeated`].
    reported: BTreeMap<TaskId, TaskStatus>,
    runs: BTreeMap<TaskId, TaskRun>,
    /// The states of tasks, until they are not assigned any more.
    statuses: BTreeMap<TaskId, TaskStatus>,
    /// The release sequence up to which the node uses no released address any more.
    release_seq: u64,
    out: VecDeque<WorkerOutput>,
}

#[derive(Debug)]
pub(crate) enum WorkerOutput {
    Send(NodeIndex, Frame<WorkerMessage>),
    /// There is a new assignment, which determines the peers and networks of the gossip.
    Assigned,
    Publish {
        network: NetworkId,
        task: TaskId,
        phase: Phase,
        value: Bytes,
    },
    TaskStarted {
        task: TaskId,
        networks: Vec<Attachment>,
    },
    TaskEnded {
        task: TaskId,
    },
    /// The node was removed from the swarm.
    Removed,
    Note(String),
}

impl WorkerDisk {
    /// Ends all processes.
    pub(crate) fn power_off(&mut self) {
        self.processes.clear();
    }
}

impl Worker {
    /// Starts a worker with the content of its disk.
    pub(crate) fn new(
        me: NodeIndex,
        disk: WorkerDisk,
        config: &Config,
        time: Time,
        seed: u64,
    ) -> Self {
        let Time { now, at } = time;
        let managers = disk
            .managers
            .iter()
            .filter_map(|manager| manager.manager_addr().parse().ok());
        let session = WorkerSession::new(now, managers.collect(), disk.assignment.as_ref());
        let mut worker = Self {
            me,
            ip: me.ip_after(disk.address_changes),
            processes: config.processes,
            mutation: config.mutation,
            rng: StdRng::seed_from_u64(seed),
            assignment: disk.assignment.clone(),
            is_disk_full: false,
            session,
            connection: None,
            sessions: seed << 16, // no number is used twice
            has_left: false,
            reported: BTreeMap::new(),
            runs: BTreeMap::new(),
            statuses: BTreeMap::new(),
            release_seq: 0,
            out: VecDeque::new(),
            disk,
        };
        if worker.disk.assignment.is_some() {
            worker.out.push_back(WorkerOutput::Assigned);
        }
        worker.adopt_processes(at);
        worker
    }

    /// The content of the disk, and the processes that continue, after the end of the daemon.
    pub(crate) fn into_disk(mut self) -> WorkerDisk {
        self.disk.processes = self.runs;
        self.disk.processes.retain(|_, run| run.has_process());
        self.disk
    }

    pub(crate) fn poll_output(&mut self) -> Option<WorkerOutput> {
        self.out.pop_front()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let runs = self.runs.values().filter_map(|task_run| task_run.due);
        runs.chain(self.session.poll_timeout().filter(|_| !self.has_left))
            .min()
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant, at: Timestamp) {
        self.handle_due_runs(now, at);
        self.maintain_session(now);
    }

    pub(crate) const fn assignment(&self) -> Option<&Assignment> {
        self.assignment.as_ref()
    }

    /// Whether the disk has no space. Then the node stores no assignment and starts no task.
    pub(crate) const fn set_disk_full(&mut self, is_full: bool) {
        self.is_disk_full = is_full;
    }

    /// Opens no session any more.
    pub(crate) const fn leave(&mut self) {
        self.has_left = true;
    }

    /// The tasks that are running.
    pub(crate) fn running(&self) -> impl Iterator<Item = TaskId> {
        self.runs
            .iter()
            .filter(|(_, task_run)| task_run.is_running())
            .map(|(id, _)| *id)
    }

    /// All tasks with a process.
    pub(crate) fn processes(&self) -> impl Iterator<Item = TaskId> {
        self.runs
            .iter()
            .filter(|(_, task_run)| task_run.has_process())
            .map(|(id, _)| *id)
    }

    fn note(&mut self, text: String) {
        self.out.push_back(WorkerOutput::Note(text));
    }
}
