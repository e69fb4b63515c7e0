//! Determines the error shown for a running task: a data plane failure or, failing that, sockets that clients
//! cannot reach.

use std::{future::pending, sync::Arc, time::Duration};

use swarm_io::Subscriber;
use swarm_state::{
    TaskId,
    object::{TaskState, TaskStatus},
};
use tokio::time::sleep;

use super::Tasks;

/// Re-reports the `running` status whenever its error changes. The task is not failed, because a replacement
/// could land on the same node or bind the same sockets.
pub(super) async fn report_errors(tasks: Arc<Tasks>, id: TaskId, mut running: TaskStatus) -> ! {
    // A task in the host's network does not depend on the data plane.
    if tasks.network.netns(id).is_none() {
        pending::<!>().await;
    }

    let mut reports = Subscriber::from(tasks.network.data_plane.reports());
    let mut unreachable = tasks.unreachable.clone();

    // As in Docker's API, a status without an error has an empty text.
    let error_text = || error(&tasks, id).unwrap_or_default();
    loop {
        if error_text() != running.err {
            sleep(MIN_FAILURE_DURATION).await;

            let err = error_text();
            if err != running.err {
                running.err = err;
                tasks.reports.set_task_status(id, running.clone());
            }
        }

        tokio::select! {
            () = reports.changed() => {}
            () = unreachable.changed() => {}
        }
    }
}

/// Tells the managers if the process is gone and its exit status is slow to follow. The task has not ended,
/// but they can replace it if the status would make no difference.
pub(super) async fn report_overdue_exit(tasks: Arc<Tasks>, id: TaskId) -> ! {
    tasks.runtime.wait_for_process(id.as_str()).await;
    sleep(USUAL_EXIT_DELAY).await;

    if let Some(assignment) = tasks.cluster.assignment()
        && let Some(assigned) = assignment.task(id)
    {
        let reported = tasks.reports.statuses().get(&id).cloned();
        let mut status = reported.unwrap_or_else(|| assigned.task.status.clone());
        status.state = status.state.max(TaskState::Starting);
        status.err = "the process has ended, but the container engine has not said how".to_owned();
        status.is_node_at_fault = true;
        tasks.reports.set_task_status(id, status);
    }
    pending().await
}

fn error(tasks: &Tasks, id: TaskId) -> Option<String> {
    // A failure of the whole host affects at least the task's published ports or its traffic to
    // other networks.
    let report = tasks.network.report();
    if let Some(failure) = report
        .workload_failure(id.as_str())
        .or(report.host_failure())
    {
        return Some(format!(
            "the network of the task is incomplete: {}",
            failure.reason
        ));
    }

    let unreachable = tasks.unreachable.get();
    unreachable.get(&id).map(ToString::to_string)
}

/// How long a busy engine may take to record an exit.
const USUAL_EXIT_DELAY: Duration = Duration::from_secs(10);
/// Debounces errors, so that brief failures don't reach the Raft log.
const MIN_FAILURE_DURATION: Duration = Duration::from_secs(1);
