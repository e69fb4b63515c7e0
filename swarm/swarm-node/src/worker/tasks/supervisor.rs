//! Drives [`LocalTasks`], which decides which tasks to start drivers for and which to remove.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use swarm_io::{Publisher, Spawner};
use swarm_state::{
    AssignedTask, Assignment, TaskId,
    object::TaskState,
    spec::SHUTDOWN_DELAY_LABEL,
    worker::{AssignmentSource, EarlierTasks, LocalTasks},
};
use tracing::Instrument;

use super::{Adopted, Tasks, driver::drive};

/// Starts a driver for each assigned task, until the worker stops.
pub(super) async fn run(
    tasks: Arc<Tasks>,
    spawner: Spawner,
    adopted: Adopted,
    is_current: Publisher<bool>,
) {
    let Adopted {
        saved,
        tasks: mut adopted,
        ..
    } = adopted;
    let mut assignments = tasks.cluster.assignment.subscribe();
    let mut shutdown = tasks.shutdown.subscribe();
    let ended = tasks.runtime.ended().await;
    let mut local = LocalTasks::new(EarlierTasks {
        adopted: adopted
            .iter()
            .map(|(id, task)| (*id, task.launch.name.clone()))
            .collect(),
        ended: ended.iter().filter_map(|id| id.parse().ok()).collect(),
    });
    let mut senders: BTreeMap<TaskId, Publisher<Option<Arc<AssignedTask>>>> = BTreeMap::new();
    let mut held_back = BTreeSet::new();
    let mut drivers = FuturesUnordered::new();

    // Handle the current assignment, which may be the saved one, without waiting for a change.
    assignments.mark_changed();
    loop {
        tokio::select! {
            () = assignments.changed() => {
                let assignment = assignments.latest();
                let Some(assignment) = assignment.filter(|assignment| tasks.network.config.owns(assignment)) else {
                    continue;
                };
                let source = match &saved {
                    Some(saved) if Arc::ptr_eq(saved, &assignment) => AssignmentSource::Saved,
                    _ => AssignmentSource::Leader,
                };

                let mut new = BTreeSet::new();
                tasks.reports.change_statuses(|statuses| {
                    new = local.set_assignment(&assignment, source, statuses);
                });

                held_back = local.held_back(&assignment);
                for (id, sender) in &senders {
                    send_if_changed(sender, desired(&tasks, &assignment, &held_back, *id).as_deref());
                }
                is_current.set(source == AssignmentSource::Leader);

                for id in new {
                    let task = desired(&tasks, &assignment, &held_back, id).map(Cow::into_owned);
                    let sender = Publisher::new(task.map(Arc::new));
                    let assigned = sender.subscribe();
                    senders.insert(id, sender);
                    let driver = drive(Arc::clone(&tasks), id, assigned, adopted.remove(&id));
                    let span = tracing::debug_span!("task", %id);
                    drivers.push(spawner.spawn("task driver", driver.instrument(span)));
                }
            }
            () = shutdown.changed() => assignments.mark_changed(),
            Some(finished) = drivers.next() => {
                if let Some(id) = finished {
                    senders.remove(&id);
                    local.handle_finished(id);
                    tasks.cluster.task_cleanup.notify_one();
                }
                if !held_back.is_empty() {
                    assignments.mark_changed();
                }
            }
        }

        while let Some(id) = local.poll_removal() {
            tasks.runtime.remove(id.as_str()).await;
        }
    }
}

/// The task as it was assigned, except that it waits for its predecessor, and stops once the host is shutting down.
fn desired<'a>(
    tasks: &Tasks,
    assignment: &'a Assignment,
    held_back: &BTreeSet<TaskId>,
    id: TaskId,
) -> Option<Cow<'a, AssignedTask>> {
    let mut assigned = Cow::Borrowed(assignment.task(id)?);
    if held_back.contains(&id) {
        assigned.to_mut().task.desired_state = TaskState::Ready;
    }

    let shutdown = tasks.shutdown.get();
    if assigned.task.should_run()
        && shutdown.is_some_and(|shutdown| shutdown.must_stop(&assigned.task))
    {
        assigned.to_mut().task.desired_state = TaskState::Shutdown;
    }

    // The host will not wait for proxies, and the task needs the remaining time to save its data.
    if shutdown.is_some() {
        assigned
            .to_mut()
            .service_labels
            .remove(SHUTDOWN_DELAY_LABEL);
    }
    Some(assigned)
}

fn send_if_changed(sender: &Publisher<Option<Arc<AssignedTask>>>, next: Option<&AssignedTask>) {
    if sender.get().as_deref() != next {
        sender.set(next.cloned().map(Arc::new));
    }
}
