//! Which tasks of a node get a [`TaskSupervisor`](super::TaskSupervisor), and when the node forgets
//! an ended task.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::object::{Task, TaskState, TaskStatus};
use crate::{Assignment, TaskId};

/// Tracks a node's tasks for the lifetime of its daemon.
#[derive(Debug)]
pub struct LocalTasks {
    supervised: BTreeSet<TaskId>,
    /// What is left of the earlier daemon's tasks.
    earlier: EarlierTasks,
    /// The ended tasks whose logs are kept, the oldest first.
    ended: VecDeque<TaskId>,
}

/// The tasks that a starting daemon inherits from the previous one.
#[derive(Debug, Default)]
pub struct EarlierTasks {
    /// The tasks whose programs still run.
    pub adopted: BTreeSet<TaskId>,
    /// The ended tasks that the runtime still has, the oldest first.
    pub ended: Vec<TaskId>,
}

/// Where an assignment comes from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum AssignmentSource {
    /// Received from the leader by this daemon.
    Leader,
    /// Saved by a previous daemon. Because it may be outdated, it is never a reason to start a task, or
    /// to stop one that it does not list.
    Saved,
}

impl LocalTasks {
    /// Starts with the inherited tasks, none of which has a supervisor yet.
    pub const fn new(earlier: EarlierTasks) -> Self {
        Self {
            supervised: BTreeSet::new(),
            earlier,
            ended: VecDeque::new(),
        }
    }

    /// Returns the tasks for which the driver has to create a supervisor.
    ///
    /// `statuses` holds what the node reports. Finished tasks are dropped from it once they leave the
    /// assignment, which shows that the managers have received their final status.
    pub fn set_assignment(
        &mut self,
        assignment: &Assignment,
        source: AssignmentSource,
        statuses: &mut BTreeMap<TaskId, TaskStatus>,
    ) -> BTreeSet<TaskId> {
        statuses.retain(|id, status| {
            assignment.task(*id).is_some() || status.state <= TaskState::Running
        });

        // A task with a status but no supervisor has already finished. A task that looks new in a saved
        // assignment is skipped too: it may have run since, and its slot and address may have been
        // reused.
        let mut new: BTreeSet<TaskId> = assignment
            .tasks
            .iter()
            .map(|assigned| &assigned.task)
            .filter(|task| source == AssignmentSource::Leader || self.has_started(task))
            .map(|task| task.id)
            .filter(|id| !self.supervised.contains(id) && !statuses.contains_key(id))
            .collect();

        // Those that are still assigned get a supervisor, which reports their end first.
        let ended_earlier = self.earlier.ended.drain(..);
        self.ended
            .extend(ended_earlier.filter(|id| assignment.task(*id).is_none()));

        // An adopted task that is not assigned gets a supervisor too, which stops it. A saved
        // assignment does not decide this, because the task may be newer.
        if source == AssignmentSource::Leader {
            new.append(&mut self.earlier.adopted);
        }
        self.earlier.adopted.retain(|id| !new.contains(id));

        self.supervised.extend(&new);
        new
    }

    /// Records that a task's supervisor has finished.
    pub fn handle_finished(&mut self, task: TaskId) {
        self.supervised.remove(&task);
        self.ended.push_back(task);
    }

    /// An ended task that the runtime has to delete, with its log. Call it until it returns `None`.
    pub fn poll_removal(&mut self) -> Option<TaskId> {
        if self.ended.len() <= MAX_KEPT_LOGS {
            return None;
        }
        self.ended.pop_front()
    }

    fn has_started(&self, task: &Task) -> bool {
        task.status.state >= TaskState::Starting
            || self.earlier.adopted.contains(&task.id)
            || self.earlier.ended.contains(&task.id)
    }
}

/// Number of ended tasks whose logs are kept.
const MAX_KEPT_LOGS: usize = 32;
