//! Decides which of a node's tasks need a [`TaskSupervisor`](super::TaskSupervisor), and when a finished task is
//! deleted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::object::{Task, TaskState, TaskStatus};
use crate::{Assignment, TaskId};

/// Tracks a node's tasks for the lifetime of its daemon.
#[derive(Debug)]
pub struct LocalTasks {
    /// The tasks that have a supervisor, with their [names](Task::name).
    supervised: BTreeMap<TaskId, String>,
    /// The previous daemon's tasks that have not been dealt with yet.
    earlier: EarlierTasks,
    /// The finished tasks whose logs are kept, oldest first.
    ended: VecDeque<TaskId>,
}

/// The tasks that a starting daemon inherits from the previous one.
#[derive(Debug, Default)]
pub struct EarlierTasks {
    /// The tasks that may still be running, with their [names](Task::name).
    pub adopted: BTreeMap<TaskId, String>,
    /// The finished tasks that the runtime has not deleted yet, oldest first.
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
            supervised: BTreeMap::new(),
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
            .filter(|id| !self.supervised.contains_key(id) && !statuses.contains_key(id))
            .collect();

        // Queue the tasks that finished under the previous daemon for deletion. Any that are still assigned first need
        // a supervisor to report their exit, and are queued when it finishes.
        let ended_earlier = self.earlier.ended.drain(..);
        self.ended
            .extend(ended_earlier.filter(|id| assignment.task(*id).is_none()));

        // An adopted task that is no longer assigned needs a supervisor too, in order to stop it. Only the leader's
        // assignment can decide that, because the task may be newer than a saved one.
        if source == AssignmentSource::Leader {
            new.extend(self.earlier.adopted.keys());
        }

        for &id in &new {
            let adopted = self.earlier.adopted.remove(&id);
            let assigned = assignment
                .task(id)
                .map(|assigned| assigned.task.name.clone());
            self.supervised
                .insert(id, assigned.or(adopted).unwrap_or_default());
        }
        new
    }

    /// The tasks that must not start yet, because an earlier task of their slot may still run on this node.
    ///
    /// The managers cannot ensure this: their wait is limited, and does not cover a task that they have deleted.
    pub fn held_back(&self, assignment: &Assignment) -> BTreeSet<TaskId> {
        let mut stopping = BTreeSet::new();
        for (id, name) in &self.supervised {
            let task = assignment.task(*id).map(|assigned| &assigned.task);
            if task.is_none_or(|task| !task.should_run() && !task.is_exit_overdue()) {
                stopping.insert(name);
            }
        }

        assignment
            .tasks
            .iter()
            .filter(|assigned| !assigned.rollout.may_overlap)
            .map(|assigned| &assigned.task)
            .filter(|task| task.should_run() && task.status.state < TaskState::Running)
            .filter(|task| stopping.contains(&task.name))
            .map(|task| task.id)
            .collect()
    }

    /// Records that a task's supervisor has finished.
    pub fn handle_finished(&mut self, task: TaskId) {
        self.supervised.remove(&task);
        self.ended.push_back(task);
    }

    /// Returns a finished task that the runtime should delete along with its log. Call this until it returns `None`.
    pub fn poll_removal(&mut self) -> Option<TaskId> {
        if self.ended.len() <= MAX_KEPT_LOGS {
            return None;
        }
        self.ended.pop_front()
    }

    fn has_started(&self, task: &Task) -> bool {
        task.status.state >= TaskState::Starting
            || self.earlier.adopted.contains_key(&task.id)
            || self.earlier.ended.contains(&task.id)
    }
}

/// How many finished tasks keep their logs.
const MAX_KEPT_LOGS: usize = 32;
