//! A second host with the disk of a node. It is a worker without gossip, so only the leader can
//! tell it from the original. It shares the links of the original.

use std::net::IpAddr;
use std::time::Instant;

use super::World;
use crate::NodeIndex;
use crate::check::Violation;
use crate::message::Message;
use crate::worker::{Worker, WorkerOutput};

#[derive(Debug)]
pub(super) struct ClonedNode {
    original: NodeIndex,
    worker: Worker,
    /// Whether the original has a session for as long as the clone runs.
    must_be_refused: bool,
}

impl World {
    /// Starts a copy of a running node at another address. `must_be_refused`: no other fault
    /// follows, so the clone must never get an assignment.
    pub fn start_clone(&mut self, original: NodeIndex, must_be_refused: bool) {
        let Some(worker) = self.node(original).worker() else {
            return;
        };
        let mut disk = worker.copy_disk(CLONE_IP);
        disk.managers = self.manager_addresses();
        self.note(format!("a clone of {original} starts"));

        let time = self.time_of(original);
        let mut worker = Worker::new(original, disk, &self.config, time, CLONE_SEED);
        while worker.poll_output().is_some() {} // the saved assignment
        self.clone = Some(ClonedNode {
            original,
            worker,
            must_be_refused,
        });
    }

    /// Whether a clone runs that was not refused yet.
    pub const fn has_clone(&self) -> bool {
        self.clone.is_some()
    }

    pub(super) fn poll_clone_timeout(&self) -> Option<Instant> {
        self.clone.as_ref()?.worker.poll_timeout()
    }

    pub(super) fn handle_clone_timeout(&mut self) {
        let is_due = self.poll_clone_timeout().is_some_and(|at| at <= self.now);
        let time = self
            .clone
            .as_ref()
            .map(|clone| self.time_of(clone.original));
        if is_due && let (Some(clone), Some(time)) = (&mut self.clone, time) {
            clone.worker.handle_timeout(time);
            self.drain_clone();
        }
    }

    /// Returns the message unless it belongs to a session of the clone.
    pub(super) fn deliver_to_clone(&mut self, to: NodeIndex, message: Message) -> Option<Message> {
        let time = self.time_of(to);
        match (message, &mut self.clone) {
            (Message::FromLeader(frame), Some(clone))
                if clone.worker.has_session(frame.session) =>
            {
                clone.worker.handle_leader_message(time.now, time.at, frame);
                self.drain_clone();
                None
            }
            (message, _) => Some(message),
        }
    }

    fn drain_clone(&mut self) {
        while let Some(clone) = &mut self.clone
            && let Some(output) = clone.worker.poll_output()
        {
            let node = clone.original;
            match output {
                WorkerOutput::TaskListens { task } => self.states.handovers.task_listens(task),
                WorkerOutput::Dial(ip, session) => {
                    if self.reaches_manager(node, ip)
                        && let Some(clone) = &mut self.clone
                    {
                        clone.worker.handle_connected(self.now, session);
                    }
                }
                WorkerOutput::Send(..) | WorkerOutput::SendThrough(..) => {
                    self.handle_worker_output(node, output);
                }
                WorkerOutput::Assigned if clone.must_be_refused => {
                    self.check(Err(Violation::CloneAdmitted { node }));
                }
                WorkerOutput::Refused | WorkerOutput::Removed => {
                    self.note(format!("the clone of {node} is refused"));
                    self.clone = None;
                }
                WorkerOutput::Assigned
                | WorkerOutput::Publish { .. }
                | WorkerOutput::TaskStarted { .. }
                | WorkerOutput::TaskEnded { .. }
                | WorkerOutput::Note(_)
                | WorkerOutput::Answered(..)
                | WorkerOutput::SessionFailed => {}
            }
        }
    }
}

const CLONE_IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 168, 98, 1));
/// Greater than the seeds of nodes, so that the sessions have other numbers.
const CLONE_SEED: u64 = 1 << 32;
