//! With `start-first`, neither an update nor a drain stops a serving task before another task of its
//! slot really listens.

use std::collections::{BTreeMap, BTreeSet};

use swarm_state::object::{Service, Task, TaskState};
use swarm_state::spec::{NodeState, UpdateConfig, UpdateOrder};
use swarm_state::{Command, State, TaskId, Timestamp};

use super::Violation;

/// What the programs do, and what the managers know about it.
#[derive(Debug, Default)]
pub(crate) struct HandoverCheck {
    /// The tasks whose programs have begun to listen.
    listening: BTreeSet<TaskId>,
    /// The tasks whose port the managers know, and that should run.
    serving: BTreeMap<TaskId, Serving>,
}

#[derive(Clone, Copy, Debug)]
struct Serving {
    since: Timestamp,
    /// A plan is applied later than it is made, so it may have had a reason that is gone.
    was_excused: bool,
    was_drained: bool,
}

impl HandoverCheck {
    pub(crate) fn task_listens(&mut self, task: TaskId) {
        self.listening.insert(task);
    }

    /// Checks the state after a command.
    pub(super) fn check(&mut self, state: &State, command: &[u8]) -> Result<(), Violation> {
        self.serving.retain(|id, _| state.task(*id).is_some());

        for task in state.tasks().values() {
            let Some(service) = state.service(task.service_id) else {
                continue;
            };
            let is_running = task.status.state == TaskState::Running;

            if is_running && task.should_run() && !task.status.listening.is_empty() {
                let serving = self.serving.entry(task.id).or_insert(Serving {
                    since: task.meta.updated_at,
                    was_excused: false,
                    was_drained: false,
                });
                let node = task.node_id.and_then(|node| state.node(node));
                serving.was_drained |= node.is_some_and(|node| !node.is_schedulable());
                serving.was_excused |= is_excused(state, service, task, *serving);
            } else if let Some(serving) = self.serving.remove(&task.id)
                && is_running
                && task.desired_state == TaskState::Shutdown
                && !serving.was_excused
                && !is_excused(state, service, task, serving)
                && let Ok(command) = Command::from_json(command)
            {
                self.check_successor(state, task)?;
                if !serving.was_drained {
                    check_proven(state, service, task, state.time_at(command.at))?;
                }
            }
        }
        Ok(())
    }

    fn check_successor(&self, state: &State, task: &Task) -> Result<(), Violation> {
        if slot_mates(state, task)
            .any(|other| other.should_run() && self.listening.contains(&other.id))
        {
            return Ok(());
        }

        Err(Violation::StoppedEarly {
            task: task.id,
            reason: "no other task of its slot listens",
        })
    }
}

/// An update stops old tasks only after a newer one has run for the monitor time.
fn check_proven(
    state: &State,
    service: &Service,
    task: &Task,
    now: Timestamp,
) -> Result<(), Violation> {
    let is_newer = |other: &Task| other.spec.force_update > task.spec.force_update;
    let was_updated = slot_mates(state, task)
        .filter(|other| other.should_run())
        .all(is_newer);

    let monitor = update_config(service).monitor().duration();
    let is_proven = state
        .tasks_of(service.id)
        .filter(|other| is_newer(other))
        .filter_map(|other| other.running_since)
        .any(|since| now.since(since) >= monitor);

    if was_updated && !is_proven {
        return Err(Violation::StoppedEarly {
            task: task.id,
            reason: "no newer task has run for the monitor time",
        });
    }
    Ok(())
}

/// Whether the task may be stopped without a successor that listens.
fn is_excused(state: &State, service: &Service, task: &Task, serving: Serving) -> bool {
    let node = task.node_id.and_then(|node| state.node(node));
    let was_down = node.is_none_or(|node| {
        node.status.state == NodeState::Down || node.status.since >= serving.since
    });
    if was_down || update_config(service).order() == UpdateOrder::StopFirst {
        return true;
    }

    slot_mates(state, task)
        .filter(|other| other.should_run())
        .any(|other| {
            // It was created before anybody knew the port, or a drain cannot wait for it.
            let is_blind = other.meta.created_at <= serving.since;
            let is_hopeless = other.has_ended() || !other.status.err.is_empty();
            is_blind || (is_hopeless && serving.was_drained)
        })
}

fn slot_mates<'a>(state: &'a State, task: &'a Task) -> impl Iterator<Item = &'a Task> {
    let tasks = state.tasks_of(task.service_id);
    tasks.filter(|other| other.slot == task.slot && other.id != task.id)
}

fn update_config(service: &Service) -> UpdateConfig {
    service.spec.update_config.clone().unwrap_or_default()
}
