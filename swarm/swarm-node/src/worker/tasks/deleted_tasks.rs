//! Removes exited containers once the managers have deleted their tasks.
//!
//! An exited container still pins its volumes and image. Assignments don't list finished tasks, so the worker
//! has to ask the leader, which then tells it when to ask again.

use std::{sync::Arc, time::Duration};

use swarm_runtime::TaskRuntime;
use swarm_state::TaskId;
use tokio::time::sleep;

use super::Tasks;
use crate::{
    rpc::session::{MAX_TASKS_PER_REQUEST, Request, Response},
    worker::leader_requests::LeaderRequests,
};

/// Runs until the worker stops.
pub(super) async fn run(tasks: Arc<Tasks>, leader: LeaderRequests) {
    loop {
        sleep(BATCH_DELAY).await;
        let session_changed = leader.changed();

        // Without an engine there is nothing to do: an exited process leaves only a log, which newer ones
        // eventually replace.
        let engine = tasks.runtime.engine();
        if engine.is_some() {
            remove_deleted(&*tasks.runtime, &leader).await;
        }

        tokio::select! {
            () = tasks.cluster.task_cleanup.notified() => {}
            () = tasks.runtime.engine_changed(engine.as_ref()) => {}
            () = session_changed => {}
        }
    }
}

async fn remove_deleted(runtime: &dyn TaskRuntime, leader: &LeaderRequests) {
    let names = runtime.ended().await;
    let ended: Vec<TaskId> = names.iter().filter_map(|id| id.parse().ok()).collect();
    for tasks in ended.chunks(MAX_TASKS_PER_REQUEST) {
        let request = Request::FindDeletedTasks(tasks.to_vec());
        if let Ok(Response::Tasks(deleted)) = leader.read(request).await {
            for task in deleted {
                runtime.remove(task.as_str()).await;
            }
        }
    }
}

const BATCH_DELAY: Duration = Duration::from_secs(2);
