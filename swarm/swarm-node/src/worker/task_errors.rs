//! Shows failures of the data plane as the error of the running tasks that they affect.

use std::{convert::Infallible, future::pending, sync::Arc, time::Duration};

use overlay_dataplane::Report;
use swarm_state::{TaskId, object::TaskStatus};
use tokio::time::sleep;

use super::shared::Worker;

/// Reports the status `running` again whenever its error changes. The task keeps running, because
/// its successor could be placed on the same node.
pub(super) async fn report_network_failures(
    worker: Arc<Worker>,
    id: TaskId,
    mut running: TaskStatus,
) -> Infallible {
    // A task in the host's network does not depend on the data plane.
    if worker.network.netns(id).is_none() {
        return pending().await;
    }

    let mut reports = worker.network.data_plane.reports();
    while reports
        .wait_for(|it| error(id, it) != running.err)
        .await
        .is_ok()
    {
        sleep(MIN_FAILURE_DURATION).await;

        let err = error(id, &reports.borrow());
        if err != running.err {
            running.err = err;
            worker.reports.set_task_status(id, running.clone());
        }
    }
    pending().await
}

/// Empty if no failure affects the task. One of the whole host affects at least its published ports
/// or its traffic to other networks.
fn error(id: TaskId, report: &Report) -> String {
    match report
        .workload_failure(id.as_str())
        .or(report.host_failure())
    {
        Some(failure) => format!("the network of the task is incomplete: {}", failure.reason),
        None => String::new(),
    }
}

/// Shorter failures are not written to the managers' log.
const MIN_FAILURE_DURATION: Duration = Duration::from_secs(1);
