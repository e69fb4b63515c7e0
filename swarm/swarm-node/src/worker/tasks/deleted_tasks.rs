//! Removes exited containers once the managers have deleted their tasks.
//!
//! An exited container still pins its volumes and image. Assignments don't list finished tasks, so the worker
//! has to poll the leader.

use std::{sync::Arc, time::Duration};

use swarm_runtime::TaskRuntime;
use swarm_state::TaskId;
use tokio::time::sleep;

use crate::{
    rpc::session::{MAX_TASKS_PER_REQUEST, Request, Response},
    worker::leader_requests::LeaderRequests,
};

/// Runs until the worker stops.
pub(super) async fn run(runtime: Arc<dyn TaskRuntime>, leader: LeaderRequests) {
    loop {
        // Without an engine there is nothing to do: an exited process leaves only a log, which newer ones
        // eventually replace.
        if runtime.engine().is_none() {
            runtime.engine_changed(None).await;
        }
        sleep(INTERVAL).await;

        let names = runtime.ended().await;
        let ended: Vec<TaskId> = names.iter().filter_map(|id| id.parse().ok()).collect();
        for tasks in ended.chunks(MAX_TASKS_PER_REQUEST) {
            let session = leader.session().await;
            let request = Request::FindDeletedTasks(tasks.to_vec());
            if let Some(Ok(Response::Tasks(deleted))) = session.ask(request).await {
                for task in deleted {
                    runtime.remove(task.as_str()).await;
                }
            }
        }
    }
}

const INTERVAL: Duration = Duration::from_secs(2);
