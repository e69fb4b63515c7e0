//! Shortens the downtime of a `stop-first` update by pulling the new image before the old task is
//! stopped.
//!
//! ```text
//!   create the successor, desired state `Ready` ─▶ its node pulls ─▶ stop the old task ─▶ start
//!                                                       └─ fails: the old task keeps running
//! ```

use crate::State;
use crate::object::{Service, Task, TaskState};
use crate::spec::{BuiltInImage, UpdateOrder};
use crate::table::Key;

/// Whether the service's updates pull first. If there is no image to pull, the old task is stopped
/// right away.
pub(super) fn pulls_first(state: &State, service: &Service) -> bool {
    let container = service.spec.task_template.container_spec.as_ref();
    let is_pulled =
        container.is_some_and(|container| BuiltInImage::parse(&container.image).is_none());

    state.has_container_engine()
        && is_pulled
        && service.update_config().order() == UpdateOrder::StopFirst
}

/// The old task that keeps running while this one pulls its image.
pub(super) fn predecessor<'s>(state: &'s State, task: &Task) -> Option<&'s Task> {
    let service = state.service(task.service_id)?;
    if task.desired_state != TaskState::Ready || !pulls_first(state, service) {
        return None;
    }

    let key = match task.node_id {
        Some(node) if service.spec.mode.is_global() => Key::Node(node),
        Some(_) | None => Key::Slot(service.id, task.slot),
    };
    state.tasks.find(&key).find(|other| {
        other.service_id == service.id
            && other.spec_version != task.spec_version
            && other.desired_state == TaskState::Running
            && !other.has_ended()
            && !state.is_absent(other)
    })
}

/// Whether it is time to stop this task's predecessor, because the task has its image or needs the
/// predecessor's address.
pub(super) fn is_predecessor_due(state: &State, task: &Task) -> bool {
    let lacks_address = task.status.state == TaskState::New && !task.status.err.is_empty();
    let can_start = task.status.state == TaskState::Ready && !state.is_suspected(task);
    (can_start || lacks_address) && predecessor(state, task).is_some()
}
