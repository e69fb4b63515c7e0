//! Predicts which ports a new task will listen on. The specification doesn't tell us, since a service
//! need not publish its ports and may publish some that it never opens. So a task inherits the ports of
//! the tasks that ran before it.

use std::collections::BTreeSet;

use crate::State;
use crate::object::UNPUBLISHED_PORT_TIMEOUT;
use crate::object::{Service, Task, TaskPort, TaskState};
use crate::table::Key;

impl State {
    /// Sets the expected ports of a task that is not stored yet, and whether it may be a standby.
    pub(super) fn set_expected_ports(&self, service: &Service, new: &mut Task) {
        let sample = self.tasks_of(service.id).take(MAX_EXAMINED_TASKS);
        let running: Vec<&Task> = sample
            .filter(|task| task.status.state == TaskState::Running)
            .collect();
        let serving: Vec<&Task> = running
            .iter()
            .copied()
            .filter(|task| task.should_run())
            .collect();

        let listening = serving.iter().find(|task| !task.expected_ports.is_empty());
        let Some(model) = self.previous_in_slot(service, new).or(listening.copied()) else {
            return;
        };

        // In some services, only the active replica opens a port. A peer that has run without the port
        // for long enough proves that. A younger peer may just be slow, and an older version may never
        // have had the port, so those merely suggest it. Stopping peers count too, because an update
        // can replace all tasks at the same time.
        let mut common = model.expected_ports.clone();
        for peer in &running {
            let running_for = self.now.since(peer.running_since.unwrap_or(self.now));
            if running_for >= UNPUBLISHED_PORT_TIMEOUT && is_comparable(peer, model) {
                common.retain(|port| port.is_among(&peer.expected_ports));
            } else if !common
                .iter()
                .all(|port| port.is_among(&peer.expected_ports))
            {
                new.may_be_standby = true;
            }
        }
        let mut ports = inherit(common, model, new);

        // The new specification may listen on fewer ports. Once one of its tasks has settled, stop expecting the ports
        // that it never opened, so that only the first tasks of an update wait for them.
        let settled = serving
            .iter()
            .find(|task| task.spec_version == new.spec_version && self.has_opened_ports(task));
        if let Some(settled) = settled {
            ports.retain(|port| settled.expected_ports.contains(port));
        }

        new.expected_ports = ports;
    }

    /// Whether a running task has had the time to open its ports.
    fn has_opened_ports(&self, task: &Task) -> bool {
        // A task without ports may have been created long ago and only just started, as after a slow
        // pull.
        let since = match task.running_since {
            Some(running_since) if task.expected_ports.is_empty() => running_since,
            _ => task.meta.created_at,
        };
        self.now.since(since) >= UNPUBLISHED_PORT_TIMEOUT
    }

    /// Finds the predecessor in the same slot, or on the same node for a global service. A serving task is preferred,
    /// then the newest one.
    fn previous_in_slot(&self, service: &Service, new: &Task) -> Option<&Task> {
        let key = match new.node_id {
            Some(node) => Key::Node(node),
            None => Key::Slot(service.id, new.slot),
        };

        self.tasks
            .find(&key)
            .filter(|task| task.service_id == service.id && !task.expected_ports.is_empty())
            .max_by_key(|task| (task.is_serving(), task.meta.created_at, task.id))
    }
}

/// Whether a port that is closed on `task` is evidence about the successors of `model`. It is not if `task` runs an
/// older version, which may never have had that port.
fn is_comparable(task: &Task, model: &Task) -> bool {
    let is_older = task.spec_version < model.spec_version && task.spec != model.spec;
    !is_older && task.endpoint_spec == model.endpoint_spec
}

/// Maps the open ports of `model` to those expected of `new`, following any change of a published
/// port's target.
fn inherit(open: BTreeSet<TaskPort>, model: &Task, new: &Task) -> BTreeSet<TaskPort> {
    if model.endpoint_spec == new.endpoint_spec {
        return open;
    }

    let mut ports = open.clone();
    let mut answering = BTreeSet::new();
    for published in &model.endpoint_spec.ports {
        let target = TaskPort::target_of(published);
        if open.contains(&target) {
            ports.remove(&target);
            answering.insert((published.protocol(), published.published_port));
        }
    }

    // A published port that used to work is expected to keep working, even if its target has changed.
    for published in &new.endpoint_spec.ports {
        let target = TaskPort::target_of(published);
        let has_answered = published.published_port != 0
            && answering.contains(&(published.protocol(), published.published_port));
        if has_answered || open.contains(&target) {
            ports.insert(target);
        }
    }

    ports
}

/// Limits the cost of creating a task of a large service.
const MAX_EXAMINED_TASKS: usize = 100;
