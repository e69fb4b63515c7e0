//! Which tasks of a node get a [`TaskSupervisor`](super::TaskSupervisor), and when the node forgets
//! an ended task.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::object::{TaskState, TaskStatus};
use crate::{Assignment, TaskId};

/// The tasks of one node, from the start of its daemon.
#[derive(Debug)]
pub struct LocalTasks {
    supervised: BTreeSet<TaskId>,
    /// What is left of the earlier daemon's tasks.
    earlier: EarlierTasks,
    /// The ended tasks whose logs are kept, the oldest first.
    ended: VecDeque<TaskId>,
}

/// What a daemon finds at its start.
#[derive(Debug, Default)]
pub struct EarlierTasks {
    /// The tasks whose programs still run.
    pub adopted: BTreeSet<TaskId>,
    /// The ended tasks that the runtime still has, the oldest first.
    pub ended: Vec<TaskId>,
    /// Whether the first assignment will be one that an earlier daemon has saved.
    pub has_saved_assignment: bool,
}

impl LocalTasks {
    /// The tasks of a daemon that has no supervisor yet.
    pub const fn new(earlier: EarlierTasks) -> Self {
        Self {
            supervised: BTreeSet::new(),
            earlier,
            ended: VecDeque::new(),
        }
    }

    /// Returns the tasks for which the driver has to create a supervisor.
    ///
    /// `statuses` is what the node reports. The ended tasks that are not assigned any more are
    /// removed from it, because the managers know their end.
    pub fn set_assignment(
        &mut self,
        assignment: &Assignment,
        statuses: &mut BTreeMap<TaskId, TaskStatus>,
    ) -> BTreeSet<TaskId> {
        statuses.retain(|id, status| {
            assignment.task(*id).is_some() || status.state <= TaskState::Running
        });

        // Those that are still assigned get a supervisor, which reports their end first.
        let ended_earlier = self.earlier.ended.drain(..);
        self.ended
            .extend(ended_earlier.filter(|id| assignment.task(*id).is_none()));

        // A task that has a status but no supervisor has ended.
        let mut new: BTreeSet<TaskId> = assignment
            .tasks
            .iter()
            .map(|assigned| assigned.task.id)
            .filter(|id| !self.supervised.contains(id) && !statuses.contains_key(id))
            .collect();

        // An adopted task that is not assigned gets a supervisor too, which stops it. A saved
        // assignment does not decide this, because the task may be newer.
        if !self.earlier.has_saved_assignment {
            new.append(&mut self.earlier.adopted);
        }
        self.earlier.has_saved_assignment = false;
        self.earlier.adopted.retain(|id| !new.contains(id));

        self.supervised.extend(&new);
        new
    }

    /// The supervisor of this task has finished.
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
}

/// Number of ended tasks whose logs are kept.
const MAX_KEPT_LOGS: usize = 32;
