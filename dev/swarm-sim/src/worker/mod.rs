//! A worker: connects to the leader, runs the assigned tasks, reports their states and publishes
//! their endpoints.

mod attachments;
mod session;
mod tasks;

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use bytes::Bytes;
use overlay_gossip::Phase;
use rand::SeedableRng;
use rand::rngs::StdRng;
use swarm_state::object::{NetworkAttachment, TaskStatus};
use swarm_state::{Assignment, NetworkId, RequestError, TaskId};
use swarm_state::{
    leader::Move,
    worker::{AssignmentSource, EarlierTasks, LocalTasks, WorkerSession, attachments::CallId},
};

use crate::manager::Time;
use crate::message::{Frame, WorkerMessage};
use crate::{Config, Mutation, NodeIndex, Processes};
pub(crate) use attachments::AttachmentHost;
use attachments::Attachments;
use session::Connection;
pub(crate) use tasks::endpoint_value;
use tasks::{Process, SupervisedTask};

/// The content of a worker's disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkerDisk {
    assignment: Option<Assignment>,
    /// The exit codes of the processes that have ended.
    exit_codes: BTreeMap<TaskId, i32>,
    /// The running processes. They continue without the daemon; a power failure ends them.
    processes: BTreeMap<TaskId, Process>,
    pub(crate) attachments: AttachmentHost,
    /// How often the host got another address.
    pub(crate) address_changes: u8,
    /// `None`: the host has its first address.
    pub(crate) ip: Option<IpAddr>,
    pub(crate) moved: Option<Move>,
    /// Managers known before the first assignment.
    pub(crate) managers: Vec<SocketAddr>,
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
    pub(crate) saves_assignments: bool,
    session: WorkerSession,
    connection: Option<Connection>,
    sessions: u64,
    /// Whether the present session has brought an assignment.
    is_registered: bool,
    attachments: Attachments,
    /// Whether the node leaves the swarm. It opens no session and contacts no new peer any more.
    pub(crate) has_left: bool,
    /// The states that any leader has got, for [`Mutation::StatesNotRepeated`].
    reported: BTreeMap<TaskId, TaskStatus>,
    tasks: LocalTasks,
    supervised: BTreeMap<TaskId, SupervisedTask>,
    /// The states of tasks, until they are not assigned any more.
    statuses: BTreeMap<TaskId, TaskStatus>,
    /// The release sequence up to which the node uses no released address any more.
    release_seq: u64,
    out: VecDeque<WorkerOutput>,
}

#[derive(Debug)]
pub(crate) enum WorkerOutput {
    /// Answered by [`Worker::handle_connected`], unless the manager is out of reach.
    Dial(IpAddr, u64),
    /// A session has broken, or could not be opened.
    SessionFailed,
    Send(IpAddr, Frame<WorkerMessage>),
    /// The same to a manager that has to relay it.
    SendThrough(IpAddr, Frame<WorkerMessage>),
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
        networks: Vec<NetworkAttachment>,
    },
    /// The program of a task listens from now on.
    TaskListens {
        task: TaskId,
    },
    TaskEnded {
        task: TaskId,
    },
    /// A call for an attachment has ended.
    Answered(CallId, Result<(), RequestError>),
    /// The node was removed from the swarm.
    Removed,
    /// The leader takes this host for a clone.
    Refused,
    Note(String),
}

impl WorkerDisk {
    pub(crate) fn processes(&self) -> impl Iterator<Item = TaskId> {
        self.processes.keys().copied()
    }

    /// Whether a daemon that starts with this disk finds a trace of the task's program.
    pub(crate) fn has_run(&self, task: TaskId) -> bool {
        self.processes.contains_key(&task) || self.exit_codes.contains_key(&task)
    }

    /// Ends all processes.
    pub(crate) fn power_off(&mut self) {
        self.processes.clear();
        self.attachments.power_off();
    }
}

impl Worker {
    /// Starts a worker with the content of its disk.
    pub(crate) fn new(
        me: NodeIndex,
        mut disk: WorkerDisk,
        config: &Config,
        time: Time,
        seed: u64,
    ) -> Self {
        if config.mutation == Some(Mutation::TasksNotAdopted) {
            disk.processes.clear();
        }

        let session = WorkerSession::new(time.now, disk.managers.clone(), disk.assignment.as_ref());
        let mut worker = Self {
            me,
            ip: disk.ip.unwrap_or(me.ip()),
            processes: config.processes,
            mutation: config.mutation,
            rng: StdRng::seed_from_u64(seed),
            assignment: None,
            is_disk_full: false,
            saves_assignments: true,
            session,
            connection: None,
            sessions: seed << 16, // no number is used twice
            is_registered: false,
            attachments: Attachments::new(time.now, &disk.attachments),
            has_left: false,
            reported: BTreeMap::new(),
            tasks: LocalTasks::new(EarlierTasks::default()),
            supervised: BTreeMap::new(),
            statuses: BTreeMap::new(),
            release_seq: 0,
            out: VecDeque::new(),
            disk,
        };

        // A process that has ended while no daemon ran is not adopted.
        worker.reap_processes(time.now);
        worker.tasks = worker.disk.local_tasks();
        if let Some(saved) = worker.disk.assignment.clone() {
            worker.assign(time, saved, AssignmentSource::Saved);
        }
        worker
    }

    /// The content of the disk, and the processes that continue, after the end of the daemon.
    pub(crate) fn into_disk(mut self) -> WorkerDisk {
        if let Some(moved) = &mut self.disk.moved {
            moved.while_running = false;
        }
        self.disk
    }

    /// The disk of a clone with this address.
    pub(crate) fn copy_disk(&self, ip: IpAddr) -> WorkerDisk {
        WorkerDisk {
            processes: BTreeMap::new(),
            attachments: AttachmentHost::default(),
            ip: Some(ip),
            moved: Some(Move {
                from: self.ip,
                while_running: false,
            }),
            ..self.disk.clone()
        }
    }

    pub(crate) fn poll_output(&mut self) -> Option<WorkerOutput> {
        self.out.pop_front()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let mut session = self.dial_deadline().or(self.session.poll_timeout());
        if self.has_left {
            session = None;
        }
        let others = [self.next_task_event(), self.attachments.poll_timeout()];
        others.into_iter().chain([session]).flatten().min()
    }

    pub(crate) fn handle_timeout(&mut self, time: Time) {
        self.drive_tasks(time);
        self.maintain_session(time.now);
        self.drive_attachments(time.now);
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
        self.supervised
            .iter()
            .filter(|(_, task)| task.supervisor.is_running())
            .map(|(id, _)| *id)
    }

    /// All tasks with a process.
    pub(crate) fn processes(&self) -> impl Iterator<Item = TaskId> {
        self.disk.processes.keys().copied()
    }

    fn note(&mut self, text: String) {
        self.out.push_back(WorkerOutput::Note(text));
    }
}
