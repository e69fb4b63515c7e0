//! Tells a program that is meant to exit, such as a cron job, from a server that exits by mistake.
//!
//! Both can end with the exit code 0 right after their start, so only their history shows the difference. That is
//! decided when a task is created, because its predecessor may have been deleted by the time it ends.

use std::time::Duration;

use crate::State;
use crate::object::{Task, TaskState};
use crate::spec::RestartCondition;
use crate::table::Key;

impl State {
    /// The value of [`Task::may_complete`] for a task that is about to be added.
    pub(super) fn may_complete(&self, new: &Task) -> bool {
        let policy = new.spec.restart_policy();
        if policy.condition() == RestartCondition::Any && policy.delay().duration() < MIN_PERIOD {
            return false;
        }

        let slot = match new.node_id {
            Some(node) => Key::Node(node),
            None => Key::Slot(new.service_id, new.slot),
        };
        let predecessor = self
            .tasks
            .find(&slot)
            .filter(|task| task.service_id == new.service_id)
            .max_by_key(|task| (task.spec_version, task.meta.created_at));

        // A new slot, as on a node that has just joined, goes by another one.
        predecessor
            .or_else(|| self.tasks_of(new.service_id).next())
            .is_none_or(|predecessor| self.suggests_one_shot(predecessor, new))
    }

    fn suggests_one_shot(&self, predecessor: &Task, new: &Task) -> bool {
        // A task that has failed, or never ran, only passes on what was known before it.
        if predecessor.may_complete {
            return !has_served(predecessor);
        }

        // A cron job that was once triggered while it still ran looks like a server, until it succeeds again. But
        // if another version has served, this is the retry of a broken update.
        let is_same_version = |task: &Task| task.spec.container_spec == new.spec.container_spec;
        predecessor.status.state == TaskState::Complete
            && is_same_version(predecessor)
            && self
                .tasks_of(new.service_id)
                .filter(|task| has_served(task))
                .all(is_same_version)
    }
}

/// Whether the task is running, or ran until it was stopped.
fn has_served(task: &Task) -> bool {
    task.running_since.is_some() && !task.has_ended_by_itself()
}

/// A program that is always restarted, but only after this long, runs periodically instead of serving.
const MIN_PERIOD: Duration = Duration::from_secs(30);
