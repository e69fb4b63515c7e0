//! What the session reports to the leader.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use swarm_io::{Publisher, Subscriber};
#[cfg(feature = "unstable")]
use swarm_state::{AssignedTask, Assignment, object::Task};
use swarm_state::{
    TaskId,
    object::{HostNetworks, TaskState, TaskStatus},
};
use tokio::{
    sync::{Mutex, Notify},
    time::timeout,
};

/// The node's reports. The session sends each change.
#[derive(Debug, Default)]
pub(super) struct ReportSenders {
    /// The statuses of local tasks, kept until the managers know that they have finished.
    tasks: Publisher<Arc<BTreeMap<TaskId, TaskStatus>>>,
    /// The networks that the host has its own routes to. `None` until they have been read.
    host_routes: Publisher<Option<HostNetworks>>,
    /// Held from the start of a read of the routes until its result is published.
    reading_routes: Mutex<()>,
    release_ack: Publisher<ReleaseAck>,
    pub(super) restart: RestartNotice,
    /// Whether the host is shutting down, which is part of the node's description.
    is_shutting_down: Publisher<bool>,
}

/// Up to where the node has acknowledged the release of addresses.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct ReleaseAck {
    /// The node no longer uses any address that was released up to this release sequence.
    pub(super) release_seq: u64,
    /// The managers' history that the sequence belongs to, counted from the worker's start. Managers that were
    /// rolled back use the same sequences again, for other addresses.
    history: u64,
}

/// Tells the leader that the daemon will start again, so that it does not replace the tasks.
#[derive(Debug, Default)]
pub(super) struct RestartNotice {
    requested: Notify,
    sent: Notify,
}

/// Bounds the wait for the notice, which is never sent if there is no session.
const RESTART_NOTICE_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a stopping worker waits for tasks that are starting. A batch of them can take several seconds on
/// a busy host.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The statuses of tasks.
impl ReportSenders {
    pub(super) fn statuses(&self) -> Arc<BTreeMap<TaskId, TaskStatus>> {
        self.tasks.get()
    }

    pub(super) fn watch_statuses(&self) -> Subscriber<Arc<BTreeMap<TaskId, TaskStatus>>> {
        self.tasks.subscribe()
    }

    #[cfg(feature = "unstable")]
    pub(super) fn set_task_status(&self, task: TaskId, status: TaskStatus) {
        self.tasks.update(|tasks| {
            Arc::make_mut(tasks).insert(task, status);
        });
    }

    /// Lets `change` add and remove statuses, and wakes the session only if it has done so.
    pub(super) fn change_statuses(&self, change: impl FnOnce(&mut BTreeMap<TaskId, TaskStatus>)) {
        self.tasks.update_if(|tasks| {
            let before = Arc::clone(tasks);
            change(Arc::make_mut(tasks));
            *tasks != before
        });
    }

    /// Returns the assigned tasks with their locally reported statuses, which can be newer than the assignment's.
    #[cfg(feature = "unstable")]
    pub(super) fn with_statuses(
        &self,
        assignment: &Assignment,
        is_wanted: impl Fn(&Task, &TaskStatus) -> bool,
    ) -> Vec<AssignedTask> {
        let reported = self.tasks.get();
        let mut tasks = Vec::new();
        for assigned in assignment.tasks.iter() {
            let task = &assigned.task;
            let status = reported.get(&task.id).unwrap_or(&task.status);
            if is_wanted(task, status) {
                let mut assigned = assigned.clone();
                assigned.task.status = status.clone();
                tasks.push(assigned);
            }
        }
        tasks
    }

    /// Waits for in-progress task starts. The next daemon would mark a task as failed if the runtime has no
    /// record of it yet.
    pub(super) async fn wait_for_starts(&self) {
        let have_started = self
            .tasks
            .wait_until(|tasks| !tasks.values().any(is_about_to_start));
        let _ = timeout(START_TIMEOUT, have_started).await;
    }
}

/// The state of the host.
impl ReportSenders {
    pub(super) fn host_routes(&self) -> Option<HostNetworks> {
        self.host_routes.get()
    }

    pub(super) fn watch_host_routes(&self) -> Subscriber<Option<HostNetworks>> {
        self.host_routes.subscribe()
    }

    /// Reports the routes that `read` returns. After `None` or an error, the report stays as it is.
    pub(super) async fn refresh_host_routes(
        &self,
        read: impl Future<Output = io::Result<Option<HostNetworks>>>,
    ) -> io::Result<()> {
        // Callers take turns, or a slow read could replace the result of one that began after it.
        let _reading = self.reading_routes.lock().await;
        if let Some(routes) = read.await? {
            self.host_routes.set_if_different(Some(routes));
        }
        Ok(())
    }

    pub(super) fn is_shutting_down(&self) -> bool {
        self.is_shutting_down.get()
    }

    pub(super) fn watch_shutdown(&self) -> Subscriber<bool> {
        self.is_shutting_down.subscribe()
    }

    /// Has the session tell the leader that the host is shutting down.
    #[cfg(feature = "unstable")]
    pub(super) fn announce_shutdown(&self) {
        self.is_shutting_down.set(true);
    }
}

/// The acknowledgement of released addresses.
impl ReportSenders {
    pub(super) fn release_ack(&self) -> ReleaseAck {
        self.release_ack.get()
    }

    pub(super) fn watch_release_ack(&self) -> Subscriber<ReleaseAck> {
        self.release_ack.subscribe()
    }

    /// Acknowledges the releases up to `release_seq`, unless the node has entered another history since the
    /// caller read `former`.
    pub(super) fn acknowledge_releases(&self, former: ReleaseAck, release_seq: u64) {
        self.release_ack.update_if(|ack| {
            let is_current = ack.history == former.history;
            if is_current {
                ack.release_seq = release_seq;
            }
            is_current
        });
    }

    /// Withdraws the acknowledgement, because it says nothing about the releases of another history. The first
    /// assignment of that history must have been published already.
    pub(super) fn note_new_history(&self) {
        self.release_ack.update(|ack| {
            ack.history += 1;
            ack.release_seq = 0;
        });
    }
}

fn is_about_to_start(status: &TaskStatus) -> bool {
    status.state == TaskState::Starting && status.container.is_none()
}

impl RestartNotice {
    /// Waits until the session has sent the notice.
    pub(super) async fn send(&self) {
        self.requested.notify_one();
        let _ = timeout(RESTART_NOTICE_TIMEOUT, self.sent.notified()).await;
    }

    pub(super) async fn requested(&self) {
        self.requested.notified().await;
    }

    pub(super) fn confirm(&self) {
        self.sent.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::yield_now;

    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_slow_read_of_the_routes_does_not_replace_a_later_one() {
        let reports = ReportSenders::default();
        let changed = HostNetworks {
            routed: vec!["10.9.0.0/16".parse().unwrap()],
            ..HostNetworks::default()
        };

        let slow = reports.refresh_host_routes(async {
            yield_now().await;
            Ok(Some(HostNetworks::default()))
        });
        let later = reports.refresh_host_routes(async { Ok(Some(changed.clone())) });
        let (slow, later) = tokio::join!(biased; slow, later);

        assert!(slow.is_ok() && later.is_ok());
        assert_eq!(reports.host_routes(), Some(changed));
    }
}
