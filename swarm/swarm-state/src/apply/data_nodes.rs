//! Remembers on which node each replica has its local volumes, so that its next task can return there.

use crate::object::{Node, Service, Task, TaskState};
use crate::table::Key;
use crate::{ClusterVersion, State, TaskId};

impl State {
    /// The node whose disk has the data that a new task needs.
    pub(crate) fn data_node(&self, task: &Task) -> Option<&Node> {
        // A task of a global service has its node from the beginning.
        if task.node_id.is_some() || !task.spec.has_local_data() {
            return None;
        }

        let node = match self.data_owner(task) {
            Some(owner) => owner.node_id?,
            None => *self.data_nodes.get(&task.service_id)?.get(&task.slot)?,
        };
        self.node(node)
    }

    /// Call this just before a task is told to stop.
    pub(super) fn record_data_node(&mut self, id: TaskId) {
        if !self.has_reached(ClusterVersion::V0_4) {
            return;
        }
        let Some(task) = self.task(id).filter(|task| task.spec.has_local_data()) else {
            return;
        };
        let (Some(service), Some(node)) = (self.service(task.service_id), task.node_id) else {
            return;
        };
        if service.spec.mode.is_global() || self.data_owner(task).is_none_or(|owner| owner.id != id)
        {
            return;
        }

        // An update that fails on another node must not keep the rollback from finding the real data.
        let is_failed_attempt = has_failed_at_once(service, task);
        let (service, slot) = (service.id, task.slot);
        let recorded = self.data_nodes.entry(service).or_default().entry(slot);
        if is_failed_attempt {
            recorded.or_insert(node);
        } else {
            recorded.insert_entry(node);
        }
    }

    /// Keeps the nodes of a service's data for a later service. Call this just before it is removed.
    pub(super) fn leave_data(&mut self, service: &Service) {
        let tasks: Vec<TaskId> = self.tasks_of(service.id).map(|task| task.id).collect();
        for task in tasks {
            self.record_data_node(task);
        }

        if let Some(nodes) = self.data_nodes.remove(&service.id) {
            self.left_data.insert(service.id, &service.spec, nodes);
        }
    }

    /// The task that uses the data of a task's slot. Any later one is only a candidate until that is stopped.
    fn data_owner(&self, task: &Task) -> Option<&Task> {
        self.tasks
            .find(&Key::Slot(task.service_id, task.slot))
            .filter(|other| {
                other.should_run() && other.was_started() && other.spec.has_local_data()
            })
            .min_by_key(|other| (other.meta.created_at, other.spec_version))
    }
}

fn has_failed_at_once(service: &Service, task: &Task) -> bool {
    let monitor = service.update_config().monitor().duration();
    match (task.running_since, task.ended_at) {
        (None, _) => true,
        (Some(start), Some(end)) => {
            task.status.state == TaskState::Failed && end.since(start) < monitor
        }
        (Some(_), None) => false,
    }
}
