//! Chooses which of a node's generic resources a task gets.

use std::collections::BTreeSet;

use crate::State;
use crate::object::{Node, Task, TaskState};
use crate::spec::GenericResource;

impl State {
    /// Returns `None` if too few named units are free. Counting the others is left to the scheduler.
    pub(super) fn select_generic_resources(
        &self,
        task: &Task,
        node: &Node,
    ) -> Option<Vec<GenericResource>> {
        let wanted = task.spec.reservations().generic_counts();
        if wanted.is_empty() {
            return Some(Vec::new());
        }

        // A task that waits for its predecessor to stop can take over that one's units.
        let mut inherited: BTreeSet<&GenericResource> = BTreeSet::new();
        let mut taken: BTreeSet<&GenericResource> = BTreeSet::new();
        for other in self.tasks_on(node.id).filter(|other| !other.has_ended()) {
            let is_same_slot = (other.service_id, other.slot) == (task.service_id, task.slot);
            if is_same_slot && task.desired_state == TaskState::Ready {
                inherited.extend(&other.generic_resources);
            } else {
                taken.extend(&other.generic_resources);
            }
        }

        let named = node.description.resources.named_units();
        let mut granted = Vec::new();
        for (kind, value) in wanted {
            let mut units: Vec<_> = named.iter().filter(|unit| unit.kind() == kind).collect();
            if units.is_empty() {
                granted.push(GenericResource::Discrete { kind, value });
                continue;
            }

            units.retain(|unit| !taken.contains(unit));
            units.sort_by_key(|unit| inherited.contains(unit));
            let chosen = units.get(..usize::try_from(value).ok()?)?;
            granted.extend(chosen.iter().copied().cloned());
        }
        Some(granted)
    }
}
