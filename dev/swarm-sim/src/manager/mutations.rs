//! Deliberate bugs in the state, in its snapshots and in plans.

use serde_json::Value;
use swarm_state::object::{Task, TaskState};
use swarm_state::{PlanStep, State};

use crate::Mutation;

/// Applies a mutation that concerns the state.
pub(super) fn apply_mutation(state: &mut State, mutation: Mutation) {
    let broken = if mutation == Mutation::TaskStateDecreases {
        edit(state, |image| {
            let running =
                tasks(image).find(|task| task.pointer("/status/state") == Some(&"running".into()));
            if let Some(found) = running.and_then(|task| task.pointer_mut("/status/state")) {
                *found = "accepted".into();
            }
        })
    } else if mutation == Mutation::DuplicateAddress {
        edit(state, |image| {
            let mut live = tasks(image).filter(|task| task.pointer("/networks/0").is_some());
            if let (Some(one), Some(two)) = (live.next(), live.next())
                && let (Some(taken), Some(place)) = (one.get("networks"), two.get_mut("networks"))
            {
                *place = taken.clone();
            }
        })
    } else {
        None // it concerns other parts
    };
    if let Some(broken) = broken {
        *state = broken;
    }
}

/// Applies a mutation that concerns the order in which tasks are replaced.
pub(super) fn stop_tasks_early(state: &State, steps: &mut Vec<PlanStep>, mutation: Mutation) {
    for task in state.tasks().values().filter(|task| serves(task)) {
        let node = task.node_id.and_then(|node| state.node(node));
        let is_drained = node.is_some_and(|node| !node.is_schedulable());
        let has_successor = state
            .tasks_of(task.service_id)
            .filter(|task| serves(task))
            .any(|other| other.slot == task.slot && other.spec_version > task.spec_version);

        if (mutation == Mutation::DrainStopsFirst && is_drained)
            || (mutation == Mutation::MonitorTimeIgnored && has_successor)
        {
            steps.push(PlanStep::SetDesired {
                task: task.id,
                state: TaskState::Shutdown,
            });
        }
    }
}

fn serves(task: &Task) -> bool {
    task.should_run() && task.status.state == TaskState::Running
}

/// The content of a snapshot.
pub(super) fn snapshot(state: &State, mutation: Option<Mutation>) -> Vec<u8> {
    let broken = if mutation == Some(Mutation::SnapshotsIncomplete) {
        edit(state, |image| {
            if let Some(configs) = image.get_mut("configs").and_then(Value::as_object_mut) {
                let last = configs.keys().next_back().cloned();
                last.and_then(|last| configs.remove(&last));
            }
        })
    } else {
        None
    };
    broken.as_ref().unwrap_or(state).to_json()
}

/// The tasks in a snapshot, which are stored in groups.
fn tasks(image: &mut Value) -> impl Iterator<Item = &mut Value> {
    let groups = image
        .get_mut("tasks")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten();
    groups
        .filter_map(|group| group.get_mut("tasks")?.as_array_mut())
        .flatten()
}

fn edit(state: &State, change: impl FnOnce(&mut Value)) -> Option<State> {
    let mut image: Value = serde_json::from_slice(&state.to_json()).ok()?;
    change(&mut image);
    State::from_json(&serde_json::to_vec(&image).ok()?).ok()
}
