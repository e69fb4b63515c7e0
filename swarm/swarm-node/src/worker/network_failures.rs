//! Shows failures of the data plane as the error of the running tasks that they affect.

use std::{convert::Infallible, future::pending, sync::Arc, time::Duration};

use swarm_state::{TaskId, object::TaskStatus};
use tokio::time::sleep;

use super::shared::Worker;
use crate::dataplane::SyncReport;

/// Reports the status `running` again whenever its error changes. The task keeps running: its
/// successor could be placed on the same node.
pub(super) async fn report_network_failures(
    worker: Arc<Worker>,
    id: TaskId,
    mut running: TaskStatus,
) -> Infallible {
    let mut reports = worker.data_plane.reports();
    while reports
        .wait_for(|report| error(&worker, id, report) != running.err)
        .await
        .is_ok()
    {
        sleep(MIN_FAILURE_DURATION).await;
        let err = error(&worker, id, &reports.borrow());
        if err != running.err {
            running.err = err;
            worker.reports.set_task_status(id, running.clone());
        }
    }
    pending().await
}

/// Empty if no failure affects the task.
fn error(worker: &Worker, id: TaskId, report: &SyncReport) -> String {
    if report.failures.is_empty() || !worker.sandboxes.contains(id) {
        return String::new();
    }
    let assignment = worker.cluster.assignment();
    let failure = assignment
        .as_ref()
        .and_then(|it| report.failure_affecting(&it.task(id)?.task));
    failure
        .map(|failure| format!("the network of the task is incomplete: {}", failure.reason))
        .unwrap_or_default()
}

/// Shorter failures are not written to the managers' log.
const MIN_FAILURE_DURATION: Duration = Duration::from_secs(1);
